//! Finds all mistakes in a member's settings. Startup reports only the first, so this removes the setting
//! that causes each mistake, and loads the rest again.

use kelson_shared::config;
use kelson_shared::config::flags::Support;
use kelson_shared::config::{Config, Ending, flags};

/// Most mistakes that are reported.
const MISTAKES_MAX: usize = 32;

/// The settings without which the other checks would examine another member.
const ESSENTIAL: [&str; 4] = ["config-file", "data-dir", "name", "wal-dir"];

/// A flag with its value, or a variable.
#[derive(Clone)]
enum Item {
    Flag(Vec<String>),
    Variable(String, String),
}

impl Item {
    /// Returns the name of the flag that it stands for.
    fn name(&self) -> String {
        match self {
            Self::Flag(words) => {
                words[0].trim_start_matches('-').split('=').next().unwrap_or_default().to_owned()
            }
            Self::Variable(name, _) => as_flag(name.trim_start_matches("ETCD_")),
        }
    }
}

fn as_flag(text: &str) -> String {
    text.to_lowercase().replace('_', "-")
}

/// Returns the settings without the mistaken ones, and the mistakes. There are no settings if a mistake
/// cannot be traced to a setting that may be removed.
pub(super) fn check(arguments: &[String], environment: &[(String, String)]) -> (Option<Config>, Vec<String>) {
    let words = arguments
        .chunk_by(|flag, next| flag.starts_with('-') && !flag.contains('=') && !next.starts_with('-'));
    let variables =
        environment.iter().filter(|(name, _)| name.starts_with("ETCD_") || name.starts_with("KELSON_"));
    let variables = variables.map(|(name, value)| Item::Variable(name.clone(), value.clone()));
    let mut items: Vec<Item> = variables.chain(words.map(|words| Item::Flag(words.to_vec()))).collect();
    let mut mistakes = Vec::new();
    while mistakes.len() < MISTAKES_MAX {
        let mistake = match load(&items) {
            Ok(config) => return (Some(config), mistakes),
            Err(Mistake(message)) => message,
        };
        let without = |place: usize| [&items[..place], &items[place + 1..]].concat();
        let removable = || (0..items.len()).filter(|place| !ESSENTIAL.contains(&&*items[*place].name()));
        let is_named = |place: &usize| {
            as_flag(&mistake).contains(&items[*place].name())
                && !load(&without(*place)).is_err_and(|Mistake(next)| next == mistake)
        };
        let culprit =
            removable().find(is_named).or_else(|| removable().find(|place| load(&without(*place)).is_ok()));
        mistakes.push(mistake.clone());
        let Some(place) = culprit else { break };
        items = without(place);
        // One message names all flags that are not served, so the others would repeat it.
        items.retain(|item| {
            let flag = flags::find(&item.name()).filter(|flag| flag.standing == Support::NotServed);
            flag.is_none_or(|flag| !mistake.contains(&format!("--{}", flag.name)))
        });
    }
    (None, mistakes)
}

/// The message with which a member would refuse its settings.
struct Mistake(String);

fn load(items: &[Item]) -> Result<Config, Mistake> {
    let mut arguments = Vec::new();
    let mut environment = Vec::new();
    for item in items.iter().cloned() {
        match item {
            Item::Flag(words) => arguments.extend(words),
            Item::Variable(name, value) => environment.push((name, value)),
        }
    }
    match Config::load(&arguments, &environment, config::default_route_address) {
        Ok((config, _)) => Ok(config),
        Err(Ending::Syntax(cause) | Ending::Invalid(cause)) => Err(Mistake(cause)),
        Err(Ending::Shadowed { variable }) => Err(Mistake(format!("{variable} and its flag are both set"))),
        Err(Ending::Version | Ending::Help) => Err(Mistake("--version starts no member".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mistake_is_reported_and_the_rest_is_kept() {
        let line = "--no-such x --data-dir /d --heartbeat-interval=soon --proxy on --name=a";
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let environment = [("ETCD_SNAPSHOT_COUNT".to_owned(), "many".to_owned())];
        let (config, mistakes) = check(&arguments, &environment);
        let expected = ["no-such", "heartbeat-interval", "ETCD_SNAPSHOT_COUNT", "--proxy"];
        assert_eq!(mistakes.len(), expected.len(), "{mistakes:?}");
        assert!(mistakes.iter().zip(expected).all(|(mistake, name)| mistake.contains(name)), "{mistakes:?}");
        assert_eq!(config.unwrap().data_dir, std::path::Path::new("/d"));
    }

    #[test]
    fn a_demand_for_certificates_without_tls_is_reported_for_each_side() {
        let line = "--listen-client-urls=http://10.0.0.1:2379 --advertise-client-urls=http://10.0.0.1:2379 \
                    --listen-peer-urls=http://10.0.0.1:2380 --peer-client-cert-auth --client-cert-auth";
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let (config, mistakes) = check(&arguments, &[]);
        let flags: Vec<_> = mistakes.iter().filter_map(|mistake| mistake.split(' ').next()).collect();
        assert_eq!(flags, ["--client-cert-auth", "--peer-client-cert-auth"]);
        assert_eq!(config.unwrap().listen.peer[0].as_str(), "http://10.0.0.1:2380");
    }

    #[test]
    fn an_unreadable_file_leaves_no_settings() {
        let (config, mistakes) = check(&["--config-file=/no/such/file".to_owned()], &[]);
        assert!(config.is_none() && mistakes.len() == 1, "{mistakes:?}");
    }
}
