//! [`KeyHints`]: the index positions of the keys that the next commands will put, found in one batched
//! lookup.
//!
//! A lookup in a large index mostly waits for memory. Looking up the keys of several commands together
//! overlaps those waits, and each put then reuses its key's position.

use crate::command::{Command, TxnOp};
use crate::mvcc::index::{IndexRoot, Location};

/// Index positions of keys, in the order in which they will be put. They are only hints: a command that is
/// rejected or takes its failure branch does not use its own, and a key may have moved by the time its hint
/// is used.
#[derive(Debug, Default)]
pub(in crate::store) struct KeyHints {
    /// Each key's memory address and position. All keys are slices of one log entry, in order, so the address
    /// identifies a key without comparing its bytes.
    found: Vec<(usize, Option<Location>)>,
    /// The number of hints already used or skipped.
    passed: usize,
}

impl KeyHints {
    /// Looks up the keys that `commands` put.
    pub(crate) fn of<'c>(index: &IndexRoot, commands: impl Iterator<Item = &'c Command>) -> Self {
        let mut keys: Vec<&[u8]> = Vec::with_capacity(crate::store::COMMANDS_PER_LOCK);
        for command in commands {
            match command.inner() {
                Command::Put(put) => keys.push(&put.key),
                Command::Txn(txn) => {
                    let puts = txn.success.iter().filter_map(|op| match op {
                        TxnOp::Put(put) => Some(&put.key),
                        _ => None,
                    });
                    keys.extend(puts.map(|key| &key[..]));
                }
                _ => {}
            }
        }
        let found = index.locate(&keys).into_iter();
        Self { found: keys.iter().map(|key| address(key)).zip(found).collect(), passed: 0 }
    }

    /// Returns the hint for `key`, if there is one, and discards the hints before it.
    pub(crate) fn take(&mut self, key: &[u8]) -> Option<Location> {
        let key = address(key);
        while let Some((address, location)) = self.found.get(self.passed)
            && *address <= key
        {
            self.passed += 1;
            if *address == key {
                return *location;
            }
        }
        None
    }
}

fn address(key: &[u8]) -> usize {
    key.as_ptr().addr()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::Put;
    use crate::mvcc::index::{Index, KeyMeta};
    use crate::revision::Revision;

    /// Answers are the same without any hint, so that no other test would miss them.
    #[test]
    fn keys_are_found_though_those_before_them_were_not_asked_for() {
        let entry = Bytes::from_static(b"abcd");
        let meta =
            KeyMeta { create: 1, modified: Revision::new(1, 0), version: 1, lease: 0, bytes: 1, live: true };
        let mut index = Index::new();
        for key in [b"a", b"b", b"d"] {
            index.insert(key, meta);
        }
        let commands: Vec<Command> =
            (0..4).map(|at| Command::Put(Put { key: entry.slice(at..=at), ..Put::default() })).collect();
        let mut located = KeyHints::of(index.view(), commands.iter());
        let mut found = |at: usize| {
            let location = located.take(&entry[at..=at])?;
            index.view().get_at(location, &entry[at..=at])
        };
        assert_eq!(found(1), Some(Some(meta)), "the first was refused");
        assert_eq!(found(2), Some(None), "it is new");
        assert_eq!(found(3), Some(Some(meta)));
        assert_eq!(found(0), None, "it is behind us");
    }
}
