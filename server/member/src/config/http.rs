//! The settings for plain HTTP on the client listeners: the JSON gateway, the status page, CORS and the host
//! whitelist.

use super::flags::merge::Values;

/// What the client listeners serve besides gRPC, and to whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpSettings {
    /// `--enable-grpc-gateway`.
    pub gateway: bool,
    /// `--enable-status-page`.
    pub(crate) status_page: bool,
    /// `--cors`.
    pub origins: AllowList,
    /// `--host-whitelist`.
    pub hosts: AllowList,
}

impl HttpSettings {
    pub(super) fn new(values: &Values) -> Self {
        Self {
            gateway: values.bool("enable-grpc-gateway"),
            status_page: values.bool("enable-status-page"),
            origins: AllowList::parse(&values.text("cors")),
            hosts: AllowList::parse(&values.text("host-whitelist")),
        }
    }
}

/// A set of names that are compared exactly, as in etcd. The default allows every name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowList {
    /// Empty: every name is allowed.
    names: Vec<String>,
}

impl AllowList {
    /// Parses a comma-separated list. One that is empty or contains `*` allows every name.
    pub fn parse(text: &str) -> Self {
        let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
        if names.clone().any(|name| name == "*") {
            return Self::default();
        }
        Self {
            names: names.map(str::to_owned).collect(),
        }
    }

    /// Whether every name is allowed.
    pub fn allows_all(&self) -> bool {
        self.names.is_empty()
    }

    /// Whether `name` is allowed.
    pub fn allows(&self, name: &str) -> bool {
        self.allows_all() || self.names.iter().any(|allowed| allowed == name)
    }
}

#[cfg(test)]
mod tests {
    use super::AllowList;

    #[test]
    fn an_empty_list_or_a_star_allows_every_name() {
        for text in ["", "*", "a,*", " , "] {
            assert!(AllowList::parse(text).allows("b"), "{text:?}");
        }
        let list = AllowList::parse("a, b");
        assert!(list.allows("a") && list.allows("b"));
        assert!(!list.allows("ab") && !list.allows("") && !list.allows("*"));
    }
}
