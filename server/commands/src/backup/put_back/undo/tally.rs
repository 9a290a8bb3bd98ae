//! [`Tally`]: follows a history, and keeps a few numbers for each key that a selected change has touched.

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;

use kelson_shared::base::key_text::bounded;
use kelson_storage::key_value::KeyValue;

use super::super::cluster::Record;

/// Most authors that a message lists.
const AUTHORS_MAX: usize = 10;

/// One change of a key.
pub(crate) struct Change<'a> {
    /// The main revision.
    pub revision: u64,
    /// A deletion has version 0.
    pub kv: KeyValue<'a>,
    /// The name of the author, if the history has names.
    pub author: Option<&'a str>,
}

/// What has happened to one key since its first selected change.
pub(super) struct Touched {
    /// The revision of that change.
    pub first: u64,
    /// The revision of the last selected change, and the checksum of its value; `None` if it was a deletion.
    result: Option<(u64, u32)>,
    /// Describes the first change outside the selection.
    other_change: Option<Box<str>>,
}

impl Touched {
    /// Describes the change that makes the key a conflict, if there is one. The history can end before the
    /// present, so `record` is compared too.
    pub(super) fn conflict(&self, record: Option<&Record>) -> Option<String> {
        let present =
            record.map(|record| (record.mod_revision.cast_unsigned(), crc32fast::hash(&record.value)));
        match (&self.other_change, present) {
            (Some(change), _) => Some(change.to_string()),
            (None, _) if present == self.result => None,
            (None, Some((revision, _))) => Some(format!("changed at revision {revision}")),
            (None, None) => Some("deleted since".to_owned()),
        }
    }
}

/// The selected changes of one history. Its memory follows the number of their keys.
#[derive(Default)]
pub(crate) struct Tally {
    pub(super) keys: HashMap<Box<[u8]>, Touched>,
    changes: u64,
    /// The revisions of the first and the last selected change.
    revisions: Option<RangeInclusive<u64>>,
    /// Some authors whose changes only `--by` has left out.
    pub(super) other_authors: BTreeSet<String>,
}

impl Tally {
    /// Returns the number of selected changes.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the revisions of the first and the last selected change, if there is one.
    pub(crate) fn revisions(&self) -> Option<RangeInclusive<u64>> {
        self.revisions.clone()
    }

    /// Takes the next change, which is selected.
    pub(super) fn add(&mut self, change: &Change<'_>) {
        let Change { revision, kv, .. } = change;
        let result = (kv.version != 0).then(|| (*revision, crc32fast::hash(kv.value)));
        if let Some(touched) = self.keys.get_mut(kv.key) {
            touched.result = result;
        } else {
            let touched = Touched { first: *revision, result, other_change: None };
            self.keys.insert(kv.key.into(), touched);
        }
        self.changes += 1;
        self.revisions = Some(self.revisions.as_ref().map_or(*revision, |known| *known.start())..=*revision);
    }

    /// Takes the next change, which is not selected.
    pub(super) fn add_other(&mut self, change: &Change<'_>) {
        if let Some(touched) = self.keys.get_mut(change.kv.key) {
            touched.other_change.get_or_insert_with(|| {
                let verb = if change.kv.version == 0 { "deleted" } else { "changed" };
                let author = change.author.filter(|name| !name.is_empty());
                let by = author.map(|name| format!(" by {}", bounded(name))).unwrap_or_default();
                format!("{verb} at revision {}{by}", change.revision).into()
            });
        }
    }

    /// Records that `--by` has left out a change of `author`.
    pub(super) fn add_other_author(&mut self, author: &str) {
        if self.other_authors.len() < AUTHORS_MAX && !self.other_authors.contains(author) {
            self.other_authors.insert(author.to_owned());
        }
    }
}
