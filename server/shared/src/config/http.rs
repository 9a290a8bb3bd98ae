//! The settings for plain HTTP on the client listeners: the JSON gateway, the status page, CORS and the host
//! whitelist.

use super::diagnostics::Note;
use super::flags::merge::Values;
use super::urls::Url;

/// What the client listeners serve besides gRPC, and to whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpSettings {
    /// `--enable-grpc-gateway`.
    pub gateway: bool,
    /// `--enable-status-page`.
    pub status_page: bool,
    /// `--cors`.
    pub origins: AllowList,
    /// `--host-whitelist`.
    pub hosts: AllowList,
    /// The hosts of the advertised URLs. Browsers may use them while `hosts` is empty.
    pub advertised_hosts: Vec<String>,
}

impl HttpSettings {
    pub(super) fn new<'a>(
        values: &Values,
        advertised: impl Iterator<Item = &'a Url>,
        notes: &mut Vec<Note>,
    ) -> Self {
        let origins = AllowList::parse(&values.text("cors"));
        for entry in origins.names.iter().filter(|entry| !can_match_an_origin(entry)) {
            notes.push(Note::WithoutEffect {
                setting: format!("--cors={entry}"),
                reason: "an origin is a scheme, a host and an optional port, such as https://ui.example:8443, \
                         without a path or a wildcard",
            });
        }
        Self {
            gateway: values.bool("enable-grpc-gateway"),
            status_page: values.bool("enable-status-page"),
            origins,
            hosts: AllowList::parse(&values.text("host-whitelist")),
            advertised_hosts: advertised.map(|url| url.host().to_owned()).collect(),
        }
    }

    /// Returns the rules for web pages on the metrics listeners. As in etcd, `--host-whitelist` restricts no
    /// program there, so its names only add to those that browsers may use. Any origin may ask, because these
    /// listeners change nothing, and send no CORS headers.
    pub fn for_metrics(&self) -> Self {
        let mut settings = self.clone();
        settings.origins = AllowList::parse("*");
        if !settings.hosts.allows_all() {
            settings.advertised_hosts.append(&mut settings.hosts.names);
        }
        settings
    }
}

/// Whether `entry` of `--cors` can match the `Origin` of a request. A sandboxed page sends `null`.
fn can_match_an_origin(entry: &str) -> bool {
    match entry.split_once("://") {
        Some((_, authority)) => !authority.trim_end_matches('/').contains(['/', '*']),
        None => entry == "*" || entry == "null",
    }
}

/// A set of names, in which `*` stands for every name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowList {
    names: Vec<String>,
}

impl AllowList {
    /// Parses a comma-separated list.
    pub fn parse(text: &str) -> Self {
        let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
        Self { names: names.map(str::to_owned).collect() }
    }

    /// Whether the list has no entry.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Whether every name is allowed.
    pub fn allows_all(&self) -> bool {
        self.names.iter().any(|name| name == "*")
    }

    /// Whether the list allows every name, or has one that `matches`.
    pub fn allows(&self, matches: impl Fn(&str) -> bool) -> bool {
        self.allows_all() || self.names.iter().any(|name| matches(name))
    }
}

#[cfg(test)]
mod tests {
    use super::AllowList;

    #[test]
    fn only_a_star_allows_every_name() {
        let allows = |list, name| AllowList::parse(list).allows(|listed| listed == name);
        assert!(allows("*", "b") && allows("a,*", "b") && allows("a, b", "b"));
        for (list, name) in [("", "b"), (" , ", ""), ("a, b", "ab"), ("a, b", "*")] {
            assert!(!allows(list, name), "{list:?}");
        }
    }
}
