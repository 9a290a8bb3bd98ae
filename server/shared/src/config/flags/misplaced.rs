//! Finds the keys of the configuration file that would restrict access, but stand where they have no effect.
//!
//! Other unknown keys are only logged, because etcd's own sample has some. Ignoring one of these would admit
//! clients or peers that the operator meant to keep out, and nothing else would show that.

use super::yaml::Node;

/// The end of a key's name, and the flags for clients and for peers that the key can stand for.
#[rustfmt::skip]
const OF_TLS: [(&str, [&str; 2]); 7] = [
    ("client-cert-auth", ["client-cert-auth", "peer-client-cert-auth"]),
    ("trusted-ca-file", ["trusted-ca-file", "peer-trusted-ca-file"]),
    // etcd 3.3 and older read this key.
    ("ca-file", ["trusted-ca-file", "peer-trusted-ca-file"]),
    ("crl-file", ["client-crl-file", "peer-crl-file"]),
    ("crlfile", ["client-crl-file", "peer-crl-file"]),
    ("allowed-cn", ["client-cert-allowed-cn", "peer-cert-allowed-cn"]),
    ("allowed-hostname", ["client-cert-allowed-hostname", "peer-cert-allowed-hostname"]),
];

/// What precedes those ends in the names of the flags.
const BEGINNINGS: [&str; 6] = ["", "cert-", "client-", "client-cert-", "peer-", "peer-cert-"];

/// The other flags without which more people can read or change the data.
const OTHERS: [&str; 4] =
    ["auth-root-password-file", "host-whitelist", "encryption-key-file", "encryption-key-command"];

/// A key that would restrict access if it stood elsewhere.
pub(super) struct Misplaced {
    /// As it stands in the file, after its sections.
    pub(super) key: String,
    /// The flags that it can stand for: two if nothing tells whether it is for clients or for peers.
    pub(super) flags: Vec<&'static str>,
}

/// Returns the flag that restricts access at least as much as `flag`. A CA bundle makes certificates
/// mandatory.
pub(super) fn substitute(flag: &str) -> &str {
    match flag {
        "client-cert-auth" => "trusted-ca-file",
        "peer-client-cert-auth" => "peer-trusted-ca-file",
        _ => flag,
    }
}

/// Returns such keys at or below the unknown `key`, whose value is `node`. A key that is empty or turned off
/// restricts nothing.
pub(super) fn find(key: &str, node: &Node) -> Vec<Misplaced> {
    let is_set = match node {
        Node::Null => false,
        Node::Scalar(scalar) => !["", "false"].contains(&&*scalar.text) && scalar.boolean() != Some(false),
        Node::List(items) => !items.is_empty(),
        Node::Map(entries) => {
            let below = entries.iter().map(|(name, node)| find(&format!("{key}.{name}"), node));
            return below.flatten().collect();
        }
    };
    let (key, flags) = (key.to_owned(), flags_of(key));
    Vec::from_iter((is_set && !flags.is_empty()).then_some(Misplaced { key, flags }))
}

fn flags_of(key: &str) -> Vec<&'static str> {
    let path = key.to_ascii_lowercase().replace('_', "-");
    let name = path.rsplit('.').next().unwrap_or_default();
    for (end, [client, peer]) in OF_TLS {
        if name.strip_suffix(end).is_some_and(|rest| BEGINNINGS.contains(&rest)) {
            // The word that is nearest to the end decides.
            let before = &path[..path.len() - end.len()];
            return match (before.rfind("client"), before.rfind("peer")) {
                (None, None) => vec![client, peer],
                (of_client, of_peer) if of_client > of_peer => vec![client],
                _ => vec![peer],
            };
        }
    }
    OTHERS.into_iter().filter(|flag| *flag == name).collect()
}
