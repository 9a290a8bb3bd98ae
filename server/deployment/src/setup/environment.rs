//! The settings that a new `cluster.env` and a member's `kelson.env` get.
//!
//! `cluster_env.rs` and `env_file.rs` have the syntax of those files.

use kelson_shared::config::urls::Url;

use super::directory::{Directory, MEMBER_SETTINGS};
use super::env_file::{self, Variables};
use super::names::MemberAddress;
use super::settings::{self, CONFIG_FILE, Files, UNIT_SETTINGS, Unit};

pub(crate) const INITIAL_CLUSTER: &str = "ETCD_INITIAL_CLUSTER";
pub(crate) const CLUSTER_STATE: &str = "ETCD_INITIAL_CLUSTER_STATE";
pub(crate) const CLUSTER_TOKEN: &str = "ETCD_INITIAL_CLUSTER_TOKEN";
pub(crate) const PEER_URLS: &str = "ETCD_INITIAL_ADVERTISE_PEER_URLS";
pub(super) const CLIENT_URLS: &str = "ETCD_ADVERTISE_CLIENT_URLS";

/// The variable whose words `kelson-move` has the unit pass as flags.
const FLAGS: &str = "FLAGS";

/// The settings that have a member's address, with the scheme and the port that `kelson init` gives each.
pub(crate) const URL_SETTINGS: [(&str, &str, &str); 5] = [
    ("ETCD_LISTEN_PEER_URLS", "https", "2380"),
    (PEER_URLS, "https", "2380"),
    ("ETCD_LISTEN_CLIENT_URLS", "https", "2379"),
    (CLIENT_URLS, "https", "2379"),
    ("ETCD_LISTEN_METRICS_URLS", "http", "2381"),
];

/// The line of `cluster.env` that finds the directory, wherever that was moved.
pub(super) const CLUSTER_DIR_LINE: &str =
    r#"CLUSTER_DIR=$(CDPATH='' cd -- "$(dirname -- "${BASH_SOURCE:-.}")" && pwd)"#;
/// The first line of `cluster.env`.
pub(super) const CLUSTER_ENV_TITLE: &str =
    "# The variables for working with this cluster. In this directory, load them with: . ./cluster.env";

/// The settings of `kelson.env` that are the same for all members of all clusters.
const COMMON: &str = "\
ETCD_DATA_DIR=/var/lib/kelson
ETCD_PEER_CERT_FILE=/etc/kelson/peer.crt
ETCD_PEER_KEY_FILE=/etc/kelson/peer.key
ETCD_PEER_TRUSTED_CA_FILE=/etc/kelson/peer-ca.crt
ETCD_PEER_CLIENT_CERT_AUTH=true
ETCD_CERT_FILE=/etc/kelson/server.crt
ETCD_KEY_FILE=/etc/kelson/server.key
ETCD_TRUSTED_CA_FILE=/etc/kelson/client-ca.crt
ETCD_CLIENT_CERT_AUTH=true
ETCD_CLIENT_CRL_FILE=/etc/kelson/client-ca.crl
ETCD_AUTO_COMPACTION_RETENTION=1h
ETCD_COMPACT_NEAR_QUOTA=true
ETCD_ENCRYPTION_KEY_FILE=/etc/kelson/data.keys
";

/// The settings that a further member does not take over from another: its role, and the steps of a recovery.
pub(super) const NOT_INHERITED: [&str; 9] = [
    "ETCD_WITNESS",
    "ETCD_REPLICA",
    "ETCD_LEADER_PRIORITY",
    "ETCD_LISTEN_CLIENT_HTTP_URLS",
    "ETCD_FORCE_NEW_CLUSTER",
    "ETCD_RESTORED",
    "ETCD_NEW_REVISION",
    "ETCD_KEEP_REVISION",
    "ETCD_SHADOW_DIR",
];

/// Returns the path of the `kelson.env` of the member `name`.
pub(crate) fn path_of(name: &str) -> String {
    format!("{name}/{MEMBER_SETTINGS}")
}

/// Plans to set `variable` in the `kelson.env` of the member `name`. An empty `value` deletes the variable.
pub(crate) fn set(directory: &mut Directory, name: &str, variable: &str, value: &str) -> anyhow::Result<()> {
    let path = path_of(name);
    let text = with_setting(&directory.read_text(&path)?, variable, value)?;
    directory.replace(&path, text);
    Ok(())
}

/// Gives the variable `name` its `value` in the `kelson.env` among `files`, unless it has that already.
pub(crate) fn set_in(files: &mut Files, name: &str, value: Option<&str>) -> anyhow::Result<()> {
    if settings::variables_in(files).get(name).map(String::as_str) != value {
        let text = files.entry(MEMBER_SETTINGS.to_owned()).or_default();
        *text = with_setting(&String::from_utf8_lossy(text), name, value.unwrap_or_default())?.into();
    }
    Ok(())
}

/// Returns the `kelson.env` whose text is `text`, with `value` for `variable`. An empty `value` deletes the
/// variable. Its flag is deleted from `FLAGS`, because a member refuses a setting that is both.
pub(crate) fn with_setting(text: &str, variable: &str, value: &str) -> anyhow::Result<String> {
    let flag = variable.trim_start_matches("ETCD_").to_lowercase().replace('_', "-");
    let words = env_file::value(text, FLAGS).and_then(|flags| shlex::split(&flags)).unwrap_or_default();
    let (_, other_words) = settings::split_off_flag(&words, &flag);
    let mut assignments = Vec::new();
    if other_words != words {
        let quoted_words: Vec<_> = other_words.iter().map(|word| env_file::quote(word)).collect();
        let flags = quoted_words.join(" ");
        assignments.push((FLAGS, env_file::quoted(FLAGS, &flags)?));
    }
    if value.is_empty() {
        return Ok(env_file::without(&env_file::with(text, &assignments), &[variable]));
    }
    assignments.push((variable, env_file::quoted(variable, value)?));
    Ok(env_file::with(text, &assignments))
}

/// Returns a `kelson.env` for the member `name` that needs nothing of its machine's unit.
pub(super) fn self_contained(directory: &Directory, name: &str) -> anyhow::Result<String> {
    let text = directory.read_text(&path_of(name))?;
    let unit = Unit::read(directory, name)?;
    if unit.variables.is_empty() {
        return Ok(text);
    }
    let config_path = env_file::value(&text, CONFIG_FILE);
    let is_config_outside = config_path.is_some_and(|path| settings::delivered_path(path.as_ref()).is_none());
    let replaced_sources: &[&str] = if is_config_outside { &[FLAGS, CONFIG_FILE] } else { &[FLAGS] };
    let mut assignments = Vec::new();
    for (variable, value) in &unit.variables {
        if env_file::value(&text, variable).is_none() {
            assignments.push((variable.as_str(), env_file::quoted(variable, value)?));
        }
    }
    Ok(env_file::with(&env_file::without(&text, replaced_sources), &assignments))
}

/// Plans to move the settings that the member `name` had in its unit into its `kelson.env`, because its
/// machine was installed again and lacks them. Returns whether there are any.
pub(crate) fn inline_unit_settings(directory: &mut Directory, name: &str) -> anyhow::Result<bool> {
    let unit = Unit::read(directory, name)?;
    // kubeadm writes the manifest of a static pod again.
    let has_unit_settings = !unit.variables.is_empty() && !unit.is_static_pod();
    if has_unit_settings {
        directory.replace(&path_of(name), self_contained(directory, name)?);
        directory.put(&format!("{name}/{UNIT_SETTINGS}"), "");
    }
    Ok(has_unit_settings)
}

/// Returns the URLs that the variable `name` lists; none if it is unset or invalid.
pub(crate) fn urls(variables: &Variables, name: &str) -> Vec<Url> {
    variables.get(name).and_then(|list| Url::parse_list(list).ok()).unwrap_or_default()
}

/// Whether `url` leads each host to itself.
pub(crate) fn is_loopback(url: &Url) -> bool {
    url.bind_address().is_ok_and(|address| address.ip().is_loopback())
}

/// Returns the host of the first peer URL in `variables`.
pub(super) fn peer_host(variables: &Variables) -> Option<String> {
    Some(urls(variables, PEER_URLS).first()?.host().to_owned())
}

/// Returns the names and the peer URLs in the `ETCD_INITIAL_CLUSTER` of `variables`.
pub(crate) fn listed_peers(variables: &Variables) -> impl Iterator<Item = (&str, &str)> {
    let entries = variables.get(INITIAL_CLUSTER).into_iter().flat_map(|list| list.split(','));
    entries.filter_map(|entry| entry.trim().split_once('='))
}

/// Returns `cluster.env`.
pub(super) fn of_cluster(members: &[MemberAddress]) -> String {
    let addresses: Vec<_> =
        members.iter().zip(1..).map(|(member, number)| format!("M{number}={}", member.address)).collect();
    let pairs: Vec<_> = members.iter().map(|member| format!("{}={}", member.name, member.address)).collect();
    let endpoints: Vec<_> = members.iter().map(MemberAddress::client_url).collect();
    format!(
        r#"{CLUSTER_ENV_TITLE}
{addresses}
export MEMBERS="{pairs}"
export ETCDCTL_ENDPOINTS="{endpoints}"
{CLUSTER_DIR_LINE}
export ETCDCTL_CACERT="$CLUSTER_DIR/client-ca.crt" ETCDCTL_CERT="$CLUSTER_DIR/root.crt" ETCDCTL_KEY="$CLUSTER_DIR/root.key"
"#,
        addresses = addresses.join(" "),
        pairs = pairs.join(" "),
        endpoints = endpoints.join(","),
    )
}

/// Returns the `kelson.env` of a member that bootstraps the cluster of `members`.
pub(super) fn of_founder(member: &MemberAddress, members: &[MemberAddress], token: &str) -> String {
    let cluster: Vec<_> =
        members.iter().map(|founder| format!("{}={}", founder.name, founder.peer_url())).collect();
    let mut member_settings = vec![("ETCD_NAME", member.name.clone())];
    member_settings.extend(address_settings(member, &Variables::new()));
    member_settings.extend([(INITIAL_CLUSTER, cluster.join(",")), (CLUSTER_STATE, "new".to_owned())]);
    format!("{}{CLUSTER_TOKEN}={token}\n{COMMON}", env_file::with("", &member_settings))
}

/// Returns the `kelson.env` of a new `member` with the settings of another, whose file is `model` and whose
/// flattened settings are `variables`.
pub(super) fn of_joiner(
    member: &MemberAddress,
    model: &str,
    variables: &Variables,
) -> anyhow::Result<String> {
    let mut member_settings = vec![("ETCD_NAME", member.name.clone())];
    member_settings.extend(address_settings(member, variables));
    joining(env_file::without(model, &NOT_INHERITED), member_settings)
}

/// Returns the `kelson.env` of `member` at its new address. It keeps the role of its former file `former`,
/// whose flattened settings are `variables`.
pub(super) fn of_moved(
    member: &MemberAddress,
    former: &str,
    variables: &Variables,
) -> anyhow::Result<String> {
    let mut member_settings = address_settings(member, variables);
    member_settings.retain(|(name, _)| variables.contains_key(*name));
    joining(former.to_owned(), member_settings)
}

/// Returns the `kelson.env` whose text is `text`, with `member_settings`, for a member that never bootstraps.
fn joining(text: String, mut member_settings: Vec<(&str, String)>) -> anyhow::Result<String> {
    member_settings.push((CLUSTER_STATE, "existing".to_owned()));
    member_settings.iter().try_fold(text, |text, (name, value)| with_setting(&text, name, value))
}

/// Returns the URLs of `member`. They have the schemes and the ports of those in `model`, and else those of
/// `kelson init`. Listeners on loopback stay, because local programs use them.
fn address_settings(member: &MemberAddress, model: &Variables) -> Vec<(&'static str, String)> {
    let is_local = |url: &Url| !url.is_tcp() || is_loopback(url);
    let model_host = peer_host(model);
    let mut member_settings = Vec::new();
    for (name, default_scheme, default_port) in URL_SETTINGS {
        let is_listener = name.starts_with("ETCD_LISTEN_");
        let host = if is_listener { member.address.for_listening() } else { member.address.to_string() };
        let (mut local_urls, public_urls): (Vec<_>, Vec<_>) = urls(model, name)
            .into_iter()
            .partition(|url| is_local(url) && Some(url.host()) != model_host.as_deref());
        // A witness advertises no client URL, but its listener shows the scheme and the port.
        let listeners = urls(model, &name.replace("ADVERTISE", "LISTEN"));
        let example =
            if is_listener { public_urls.first() } else { public_urls.first().or(listeners.first()) };
        let own_url = match example {
            Some(url) => Some(format!("{}://{host}:{}", url.scheme().name(), url.port())),
            None if is_listener && model.contains_key("ETCD_LISTEN_PEER_URLS") => None,
            None => Some(format!("{default_scheme}://{host}:{default_port}")),
        };
        // A wildcard takes the port on loopback too.
        let wildcard_port = if host == "0.0.0.0" { example.map(Url::port) } else { None };
        local_urls.retain(|url| is_listener && Some(url.port()) != wildcard_port);
        let list: Vec<_> = own_url.into_iter().chain(local_urls.iter().map(Url::to_string)).collect();
        member_settings.extend((!list.is_empty()).then(|| (name, list.join(","))));
    }
    member_settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_member_has_the_schemes_the_ports_and_the_local_listeners_of_its_model() {
        let model = "ETCD_LISTEN_PEER_URLS=http://10.0.0.1:7001\nETCD_INITIAL_ADVERTISE_PEER_URLS=http://10.0.0.1:7001\n\
                     ETCD_LISTEN_CLIENT_URLS=http://10.0.0.1:4001,http://127.0.0.1:4001\n";
        let variables = env_file::parse(model).unwrap();
        for (address, listeners) in
            [("10.0.0.4", "http://10.0.0.4:4001,http://127.0.0.1:4001"), ("db4", "http://0.0.0.0:4001")]
        {
            let member = MemberAddress::parse(&format!("m4={address}")).unwrap();
            let joiner = env_file::parse(&of_joiner(&member, model, &variables).unwrap()).unwrap();
            assert_eq!(joiner["ETCD_LISTEN_CLIENT_URLS"], listeners);
            assert_eq!(joiner[PEER_URLS], format!("http://{address}:7001"));
            assert_eq!(joiner[CLIENT_URLS], format!("http://{address}:4001"));
            assert!(!joiner.contains_key("ETCD_LISTEN_METRICS_URLS"));
        }
    }

    #[test]
    fn a_setting_takes_the_place_of_its_flag() {
        let text = with_setting(
            "FLAGS='--initial-cluster-state new --debug --name=\"a b\"'\n",
            CLUSTER_STATE,
            "existing",
        );
        let variables = env_file::parse(&text.unwrap()).unwrap();
        assert_eq!([&variables[FLAGS], &variables[CLUSTER_STATE]], ["--debug '--name=a b'", "existing"]);
    }

    #[test]
    fn an_edit_keeps_the_other_flags_whatever_characters_they_have() {
        let flags = ["--name=it's", r#"--auth-token=a"b\c"#];
        let words = flags.map(env_file::quote).join(" ") + " --log-level=info";
        let text = format!("FLAGS={}\n", env_file::quote(&words));
        let edited = with_setting(&text, "ETCD_LOG_LEVEL", "warn").unwrap();
        assert_eq!(shlex::split(&env_file::parse(&edited).unwrap()[FLAGS]).unwrap(), flags);
    }
}
