//! [`GroupIndex`]: finds the synced watchers that match a key.

use std::collections::{BTreeSet, HashMap};

use super::interval_tree::IntervalTree;
use super::range::WatchedRange;
use super::watchers::Slot;

/// Watchers indexed by key and by range. A lookup costs time for its matches, not for all watchers.
pub(crate) struct GroupIndex {
    /// Single-key watchers. The map is never iterated, so its order has no effect.
    keys: HashMap<Box<[u8]>, BTreeSet<Slot>>,
    ranges: IntervalTree,
}

impl GroupIndex {
    /// Creates an empty index.
    pub(crate) fn new() -> Self {
        Self { keys: HashMap::new(), ranges: IntervalTree::new() }
    }

    /// Adds a watcher of `range`.
    pub(crate) fn insert(&mut self, range: &WatchedRange, watcher: Slot) {
        match range {
            WatchedRange::Key(key) => {
                self.keys.entry(key.clone()).or_default().insert(watcher);
            }
            WatchedRange::Range(keys) => self.ranges.insert(&keys.start, keys.end.as_ref(), watcher),
        }
    }

    /// Removes a watcher of `range`, if it is there.
    pub(crate) fn remove(&mut self, range: &WatchedRange, watcher: Slot) {
        match range {
            WatchedRange::Key(key) => {
                if let Some(watchers) = self.keys.get_mut(key) {
                    watchers.remove(&watcher);
                    if watchers.is_empty() {
                        self.keys.remove(key);
                    }
                }
            }
            WatchedRange::Range(keys) => self.ranges.remove(&keys.start, keys.end.as_ref(), watcher),
        }
    }

    /// Replaces the contents of `found` with the watchers that match `key`, each once.
    pub(crate) fn matches(&self, key: &[u8], found: &mut Vec<Slot>) {
        found.clear();
        if let Some(watchers) = self.keys.get(key) {
            found.extend(watchers);
        }
        self.ranges.stab(key, &mut |watcher| found.push(watcher));
    }
}
