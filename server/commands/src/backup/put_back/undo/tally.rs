//! [`Tally`]: follows a history, and keeps a few numbers for each key that a selected change has touched.

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;

use bytes::Bytes;
use kelson_shared::base::key_text::bounded;
use kelson_storage::archive::Cause;
use kelson_storage::key_value::KeyValue;

use super::super::cluster::Record;
use crate::backup::kubernetes::keys::Root;
use crate::backup::summary::{CHANGE_KINDS, Summary, kind_of};

/// Most authors that a message lists.
const AUTHORS_MAX: usize = 10;

/// The changes of one revision.
pub(crate) struct Commit<'a> {
    /// The main revision.
    pub revision: u64,
    /// A deletion has version 0.
    pub kvs: &'a [KeyValue<'a>],
    /// The name of the author, if the history has names.
    pub author: Option<&'a str>,
    /// The kind of request, if the history has it.
    pub cause: Option<Cause>,
}

/// Who has made all changes of a key since its first selected one.
#[derive(PartialEq, Eq)]
pub(super) enum Culprit {
    /// Deletions of a range with several keys.
    Ranges,
    /// One user with a name, apart from such deletions.
    User(Box<str>),
    /// Anybody, which includes the key's owner.
    Unknown,
}

/// What has happened to one key since its first selected change.
pub(super) struct Touched {
    /// The revision of that change.
    pub first: u64,
    /// The create revision and the version that it has given the key. Both are 0 if it was a deletion.
    pub first_version: (i64, i64),
    pub culprit: Culprit,
    /// Whether a change has attached the key to a lease.
    pub was_leased: bool,
    pub was_deleted_by_txn: bool,
    /// Whether the history lacks the kind of a request.
    pub lacks_cause: bool,
    /// The revision of the last change, and the checksum of its value; `None` if it was a deletion.
    result: Option<(u64, u32)>,
    /// Describes the first change outside the selection.
    other_change: Option<Box<str>>,
}

impl Touched {
    /// Whether the history ends with `record`, which the cluster has now.
    pub(super) fn ends_with(&self, record: Option<&Record>) -> bool {
        self.result
            == record.map(|record| (record.mod_revision.cast_unsigned(), crc32fast::hash(&record.value)))
    }

    /// Describes the change that makes the key a conflict, if there is one. The history can end before the
    /// present, so `record` is compared too.
    pub(super) fn conflict(&self, record: Option<&Record>) -> Option<String> {
        match (&self.other_change, record) {
            (Some(change), _) => Some(change.to_string()),
            (None, _) if self.ends_with(record) => None,
            (None, Some(record)) => Some(format!("changed at revision {}", record.mod_revision)),
            (None, None) => Some("deleted since".to_owned()),
        }
    }

    fn follow(&mut self, commit: &Commit<'_>, kv: &KeyValue<'_>) {
        self.result = (kv.version != 0).then(|| (commit.revision, crc32fast::hash(kv.value)));
        self.was_leased |= kv.lease != 0;
        self.was_deleted_by_txn |= kv.version == 0 && commit.cause == Some(Cause::Txn);
        self.lacks_cause |= commit.cause.is_none();
        let is_request = matches!(commit.cause, Some(Cause::Put | Cause::Delete | Cause::Txn));
        match (&self.culprit, commit.author.filter(|name| is_request && !name.is_empty())) {
            // The history does not tell a range with one key from that key alone.
            _ if commit.cause == Some(Cause::Delete) && commit.kvs.len() > 1 => {}
            (Culprit::Ranges, Some(name)) => self.culprit = Culprit::User(name.into()),
            (Culprit::User(known), Some(name)) if **known == *name => {}
            _ => self.culprit = Culprit::Unknown,
        }
    }
}

/// A revision with several changes that belong together, of which at least one is selected.
pub(super) struct Transaction {
    pub revision: u64,
    /// The keys of the selected changes.
    pub keys: Vec<Bytes>,
    /// A key whose change is not selected.
    pub unselected: Option<Bytes>,
    /// Whether it may have been the deletion of a range instead.
    pub may_be_range: bool,
}

/// The selected changes of one history. Its memory follows the number of their keys, and the size of their
/// transactions.
pub(crate) struct Tally {
    pub(super) keys: HashMap<Bytes, Touched>,
    pub(super) transactions: Vec<Transaction>,
    pub(super) summary: Summary,
    /// The revisions of the first and the last selected change.
    revisions: Option<RangeInclusive<u64>>,
    /// Some authors whose changes only `--by` has left out.
    pub(super) other_authors: BTreeSet<String>,
}

impl Tally {
    pub(super) fn new(root: &Root) -> Self {
        Self {
            keys: HashMap::new(),
            transactions: Vec::new(),
            summary: Summary::new(root, CHANGE_KINDS),
            revisions: None,
            other_authors: BTreeSet::new(),
        }
    }

    /// Returns the number of selected changes.
    pub(crate) fn changes(&self) -> u64 {
        self.summary.total()
    }

    /// Returns the revisions of the first and the last selected change, if there is one.
    pub(crate) fn revisions(&self) -> Option<RangeInclusive<u64>> {
        self.revisions.clone()
    }

    /// Takes the next revision, of whose keys `is_selected` chooses some.
    pub(super) fn add(&mut self, commit: &Commit<'_>, is_selected: impl Fn(&[u8]) -> bool) {
        let (mut keys, mut unselected) = (Vec::new(), None);
        for kv in commit.kvs {
            if is_selected(kv.key) {
                keys.push(self.add_selected(commit, kv));
            } else {
                unselected = unselected.or(Some(kv.key));
                self.add_other(commit, kv);
            }
        }
        if commit.kvs.len() > 1 && !keys.is_empty() && commit.cause.is_none_or(|cause| cause == Cause::Txn) {
            self.transactions.push(Transaction {
                revision: commit.revision,
                keys,
                unselected: unselected.map(Bytes::copy_from_slice),
                may_be_range: commit.cause.is_none() && commit.kvs.iter().all(|kv| kv.version == 0),
            });
        }
    }

    /// Returns the key, whose bytes the tally shares.
    fn add_selected(&mut self, commit: &Commit<'_>, kv: &KeyValue<'_>) -> Bytes {
        let revision = commit.revision;
        let key = self
            .keys
            .get_key_value(kv.key)
            .map_or_else(|| Bytes::copy_from_slice(kv.key), |(key, _)| key.clone());
        let touched = self.keys.entry(key.clone()).or_insert(Touched {
            first: revision,
            first_version: (kv.create_revision, kv.version),
            culprit: Culprit::Ranges,
            was_leased: false,
            was_deleted_by_txn: false,
            lacks_cause: false,
            result: None,
            other_change: None,
        });
        touched.follow(commit, kv);
        self.summary.add(kind_of(kv), kv.key, commit.author);
        self.revisions = Some(self.revisions.as_ref().map_or(revision, |known| *known.start())..=revision);
        key
    }

    fn add_other(&mut self, commit: &Commit<'_>, kv: &KeyValue<'_>) {
        if let Some(touched) = self.keys.get_mut(kv.key) {
            touched.follow(commit, kv);
            touched.other_change.get_or_insert_with(|| {
                let verb = if kv.version == 0 { "deleted" } else { "changed" };
                let author = commit.author.filter(|name| !name.is_empty());
                let by = author.map(|name| format!(" by {}", bounded(name))).unwrap_or_default();
                format!("{verb} at revision {}{by}", commit.revision).into()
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
