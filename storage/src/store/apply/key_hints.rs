//! [`KeyHints`]: the keys that the commands at hand will put, found in the index all at once.

use crate::command::{Command, TxnOp};
use crate::mvcc::index::{IndexRoot, Location};

/// Where keys were found, in the order in which they will be put. A hint: commands that are refused, or take their other branch,
/// do not ask for theirs, and what was found may be elsewhere by the time it is asked for.
#[derive(Debug, Default)]
pub(in crate::store) struct KeyHints {
    /// Each key is told from others by where its bytes are: all lie in one entry of the log, one behind the other.
    found: Vec<(usize, Option<Location>)>,
    /// How many are behind us.
    passed: usize,
}

impl KeyHints {
    /// Looks for the keys that these commands put.
    pub fn of<'c>(index: &IndexRoot, commands: impl Iterator<Item = &'c Command>) -> Self {
        let mut keys: Vec<&[u8]> = Vec::new();
        for command in commands {
            match command {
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
        Self {
            found: keys.iter().map(|key| address(key)).zip(found).collect(),
            passed: 0,
        }
    }

    /// Where this key was, if it was looked for. Those before it will not be asked for again.
    pub fn take(&mut self, key: &[u8]) -> Option<Location> {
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
        let meta = KeyMeta {
            create: 1,
            modified: Revision::new(1, 0),
            version: 1,
            lease: 0,
            bytes: 1,
            live: true,
        };
        let mut index = Index::new();
        for key in [b"a", b"b", b"d"] {
            index.insert(key, meta);
        }
        let commands: Vec<Command> = (0..4)
            .map(|at| {
                Command::Put(Put {
                    key: entry.slice(at..=at),
                    ..Put::default()
                })
            })
            .collect();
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
