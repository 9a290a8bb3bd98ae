//! [`Offer`]: the settings that a member gives to a peer which joins its cluster, and the
//! [`SettingsDirectory`] that they are read from and written to.
//!
//! `kubeadm join` gives a node only the flags of its manifest. Kelson's own settings are in a directory of
//! the static pod, so the node's member copies that directory from a peer before it joins.

use std::collections::BTreeMap;
use std::fmt;

use prost::Message;

/// Most bytes of all files of an [`Offer`] together. A revocation list can have several megabytes.
pub const FILE_BYTES_MAX: usize = 16 << 20;

/// The beginnings of the variables that may cross any peer connection: the quota, the limits and compaction.
/// None of them is a secret, names a file or an address, or runs a program.
const PUBLIC_PREFIXES: [&str; 4] = ["ETCD_QUOTA_", "ETCD_MAX_", "ETCD_COMPACT_", "ETCD_AUTO_COMPACTION_"];

/// One member's settings. It has no `Debug`, because it holds keys.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct Offer {
    /// The variables of its `kelson.env`, without those that describe only that member.
    #[prost(btree_map = "string, string", tag = "1")]
    pub variables: BTreeMap<String, String>,
    /// The other files of the directory.
    #[prost(message, repeated, tag = "2")]
    pub files: Vec<File>,
    /// Whether variables were left out, because one end of the connection is not authenticated.
    #[prost(bool, tag = "3")]
    pub is_partial: bool,
    /// Whether the member runs with these settings, and `kelson cluster` will not roll them back.
    #[prost(bool, tag = "4")]
    pub is_settled: bool,
    /// The number of lines in its `trust.log`. More lines mean newer settings.
    #[prost(uint64, tag = "5")]
    pub changes: u64,
}

/// One file of an [`Offer`].
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct File {
    /// The path below the directory.
    #[prost(string, tag = "1")]
    pub path: String,
    #[prost(bytes = "vec", tag = "2")]
    pub contents: Vec<u8>,
    #[prost(bool, tag = "3")]
    pub is_executable: bool,
}

impl Offer {
    /// Removes all that must not be sent to, or taken from, a peer that is not authenticated.
    pub fn restrict_to_public(&mut self) {
        let count = self.variables.len();
        self.variables.retain(|name, _| PUBLIC_PREFIXES.iter().any(|prefix| name.starts_with(prefix)));
        self.is_partial |= self.variables.len() < count;
        self.files.clear();
    }
}

/// The directory with a static pod's settings. All methods block on the disk, and no error quotes a secret.
pub trait SettingsDirectory: fmt::Debug + Send + Sync {
    /// Whether the directory has no settings for this member.
    fn is_empty(&self) -> bool;

    /// Returns this member's settings, or `None` if it has none. They are
    /// [restricted](Offer::restrict_to_public) unless `with_secrets` is true.
    fn offer(&self, with_secrets: bool) -> Result<Option<Offer>, String>;

    /// Writes `offer` into the directory, unless that has this member's own, current settings. Returns
    /// whether the process must start again, because it does not run with what the directory now has.
    fn accept(&self, offer: &Offer) -> Result<bool, String>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_quota_and_the_limits_are_public() {
        let public = ["ETCD_MAX_TXN_OPS", "ETCD_QUOTA_BACKEND_BYTES", "ETCD_QUOTA_PREFIX_BYTES"];
        let private =
            ["AWS_SECRET_ACCESS_KEY", "ETCD_ARCHIVE_URL", "ETCD_ENCRYPTION_KEY_COMMAND", "LD_PRELOAD"];
        for (names, is_partial) in [(public.to_vec(), false), ([&public[..], &private].concat(), true)] {
            let variables = names.iter().map(|name| ((*name).to_owned(), "1".to_owned())).collect();
            let mut offer = Offer { variables, files: vec![File::default()], ..Offer::default() };
            offer.restrict_to_public();
            assert_eq!(Vec::from_iter(offer.variables.keys()), public);
            assert_eq!((offer.is_partial, offer.files.len()), (is_partial, 0));
        }
    }
}
