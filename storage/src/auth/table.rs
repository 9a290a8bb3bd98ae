//! [`Table`]: the users or the roles of an [`Auth`](super::Auth), with the sums that a change would otherwise
//! have to compute over all of them.
//!
//! A copy shares its entries with the original, so a change takes logarithmic time.

use std::fmt;

use rpds::RedBlackTreeMapSync;

use crate::instrument::work;

/// What an entry adds to its table. The sums wrap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sums {
    /// Bytes of its message in the stored form.
    pub record_bytes: u64,
    /// Bytes that it has in the stored list of revisions.
    pub revision_bytes: u64,
    /// Bytes of its names, hash and keys.
    pub content_bytes: u64,
    /// A checksum of all that is stored of it.
    pub checksum: u64,
}

impl Sums {
    fn combine(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            record_bytes: combine(self.record_bytes, other.record_bytes),
            revision_bytes: combine(self.revision_bytes, other.revision_bytes),
            content_bytes: combine(self.content_bytes, other.content_bytes),
            checksum: combine(self.checksum, other.checksum),
        }
    }
}

/// A user or a role.
pub(super) trait Entry {
    /// Returns what it adds to its table under `name`.
    fn sums(&self, name: &str) -> Sums;
}

/// Entries by name.
#[derive(PartialEq, Eq)]
pub(super) struct Table<T> {
    entries: RedBlackTreeMapSync<String, (T, Sums)>,
    sums: Sums,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { entries: RedBlackTreeMapSync::new_sync(), sums: Sums::default() }
    }
}

impl<T> Clone for Table<T> {
    fn clone(&self) -> Self {
        Self { entries: self.entries.clone(), sums: self.sums }
    }
}

impl<T: Entry> Table<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn sums(&self) -> Sums {
        self.sums
    }

    pub(super) fn get(&self, name: &str) -> Option<&T> {
        self.get_named(name).map(|(_, entry)| entry)
    }

    /// Returns an entry together with the table's own copy of its name.
    pub(super) fn get_named(&self, name: &str) -> Option<(&str, &T)> {
        work::step();
        let (name, (entry, _)) = self.entries.get_key_value(name)?;
        Some((name, entry))
    }

    /// Returns the entries in the byte order of their names.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.entries.iter().map(|(name, (entry, _))| (name.as_str(), entry))
    }

    /// Adds or replaces an entry.
    pub(super) fn set(&mut self, name: String, entry: T) {
        self.subtract(&name);
        let sums = entry.sums(&name);
        self.sums = self.sums.combine(sums, u64::wrapping_add);
        self.entries.insert_mut(name, (entry, sums));
    }

    /// Removes an entry, and returns whether there was one.
    pub(super) fn remove(&mut self, name: &str) -> bool {
        self.subtract(name);
        self.entries.remove_mut(name)
    }

    fn subtract(&mut self, name: &str) {
        if let Some((_, sums)) = self.entries.get(name) {
            self.sums = self.sums.combine(*sums, u64::wrapping_sub);
        }
    }
}

impl<T: Entry + fmt::Debug> fmt::Debug for Table<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}
