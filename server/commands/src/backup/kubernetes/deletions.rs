//! [`Deletions`]: selects the changes that `--deletions` lists.

use std::collections::HashSet;

use kelson_storage::key_value::KeyValue;

use super::value::Phase;

/// Follows a history, to find where the deletion of each key begins and ends. Kubernetes first marks an
/// object that has a finalizer, may then update it many times, and deletes its key last.
#[derive(Default)]
pub(crate) struct Deletions {
    /// The live keys whose objects are marked.
    marked: HashSet<Vec<u8>>,
    has_unreadable: bool,
}

impl Deletions {
    /// Takes the next change. Returns whether it deletes its key, or is the first that marks its object. It
    /// must also get the changes before those that are listed.
    pub(crate) fn observe(&mut self, kv: &KeyValue<'_>) -> bool {
        let phase = Phase::of(kv.value);
        // The value that a key is created with never marks it.
        self.has_unreadable |= phase == Phase::Unreadable && kv.version > 1;
        if phase == Phase::Terminating {
            return self.marked.insert(kv.key.to_vec());
        }
        self.marked.remove(kv.key);
        kv.version == 0
    }

    /// Discards the marks, because the next change does not continue the earlier ones.
    pub(crate) fn restart(&mut self) {
        self.marked.clear();
    }

    /// Returns the warning that the list may lack marks, if it may.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        self.has_unreadable.then_some(
            "warning: some values are encrypted or in CBOR, so the changes that mark those objects for deletion are not listed",
        )
    }
}
