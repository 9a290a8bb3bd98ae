//! [`State`]: the replicated state in memory, and its encoding as checkpoint metadata.
//!
//! A "level" below is the cluster's [`FeatureLevel`]: the replicated number that says which commands and
//! formats every member understands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::Operations;
use super::apply::auth::LeaseWriters;
use super::apply::key_hints::KeyHints;
use super::hash::compactions::CompactionHashes;
use super::hash::rolling::RollingHash;
use super::index_file::Moment;
use super::leases::Leases;
use super::outcome::Event;
use super::sessions::Sessions;
use crate::archive::Timeline;
use crate::auth::Auth;
use crate::command::codec::DecodeError;
use crate::command::{AlarmKind, Command};
use crate::error::Fault;
use crate::feature_level::FeatureLevel;
use crate::history_id::HistoryId;
use crate::key_value::RecordArena;
use crate::member::MemberRecord;
use crate::mvcc::history::History;
use crate::mvcc::index::{Index, IndexRoot};
use crate::mvcc::live_changes::LiveChanges;
use crate::mvcc::overlay::Overlay;
use crate::mvcc::range::{Newest, Reading, Records, Span};
use crate::revision::{LogPosition, Revision};
use crate::sys::budget;
use crate::tables::{Meta, Row, Tables};

/// Everything that apply changes. At most one revision is in progress, and its changes are in `events`. Other
/// threads see a revision in progress only if a long command releases the state lock, and `settled_root` is
/// then set.
pub(super) struct State {
    pub applied: Option<LogPosition>,
    pub membership: Option<(Option<LogPosition>, Bytes)>,
    /// The current main revision; never decreases.
    pub revision: u64,
    /// The compact revision; at most `revision`, and never decreases.
    pub compacted: Option<u64>,
    /// The newest compaction whose dead rows are durably deleted, except for a few tombstones that the index
    /// file needs.
    pub compact_finished: Option<u64>,
    /// The revision before which those remaining tombstones are durably deleted too; at most
    /// `compact_finished`.
    pub fully_compacted: Option<u64>,

    pub index: Index,
    /// The index as of `revision`, set during a command that releases the lock before it ends. Readers must
    /// then use this root, and ignore the rows and links above `revision`. The leases have no such snapshot:
    /// a key is detached from its lease as soon as it is deleted.
    pub settled_root: Option<IndexRoot>,
    /// Index positions of the keys that the next commands put.
    pub key_hints: KeyHints,
    pub history: History,
    pub live_changes: LiveChanges,
    pub overlay: Overlay,
    pub tables: Arc<Tables>,
    pub arena: RecordArena,
    /// The changes of the revision in progress.
    pub events: Vec<Event>,

    pub leases: Leases,
    pub alarms: BTreeSet<(u64, AlarmKind)>,
    /// The members whose NOSPACE alarm was raised by their quota. Empty below level 3.
    pub quota_alarms: BTreeSet<u64>,
    pub members: BTreeMap<u64, MemberRecord>,
    pub removed_members: BTreeSet<u64>,
    pub cluster_version: Option<String>,
    pub feature_level: FeatureLevel,
    /// The revision of etcd's bump row: a row without a key that a restore with `--bump-revision` leaves. It
    /// is in no table, but counts in HashKV and in exports. It is at most `compacted`, and needs level 2.
    pub bump_row: Option<u64>,
    /// Users and roles. Anything but the default needs level 2.
    pub auth: Arc<Auth>,
    /// The archive's timeline. It needs level 3, and ends under a marker below that.
    pub timeline: Option<Timeline>,
    /// The random id of the cluster's lineage, which a restore replaces. It needs level 4, and imported data
    /// starts without one.
    pub history_id: Option<HistoryId>,
    pub lease_writers: LeaseWriters,
    pub sessions: Sessions,
    pub hash: RollingHash,
    pub compaction_hashes: CompactionHashes,
    /// Operation counts since the process started; not replicated.
    pub operations: Operations,
    /// Bytes of the keys and values that were put since the process started; not replicated.
    pub put_bytes: u64,

    /// The revision of the index file on disk.
    pub index_file: Option<u64>,
    /// Incremented whenever a snapshot replaces the state. Background work compares it after retaking the
    /// lock, to detect that its intermediate results belong to the old state.
    pub generation: u64,
}

impl State {
    /// Asserts that `at` directly follows the last applied entry.
    ///
    /// # Panics
    /// If it does not: the log has a gap, and continuing would make this member diverge.
    pub(crate) fn check_follows(&self, at: LogPosition) {
        match self.applied {
            Some(applied) => assert!(
                at.index == applied.index + 1 && at.term >= applied.term,
                "entry {at} does not follow {applied}"
            ),
            None => assert_eq!(at.index, 0, "the first entry is {at}"),
        }
    }

    /// Returns the fault for a committed entry that cannot be decoded, because it is corrupt or from a later
    /// version.
    pub(crate) fn unreadable(&self, at: LogPosition, error: &DecodeError) -> Fault {
        Fault::Unusable {
            path: self.tables.path().to_owned(),
            what: format!("log entry {at} cannot be applied: {error}"),
        }
    }

    /// Returns the fault for a row that should exist but is missing.
    pub(crate) fn row_missing(&self, revision: Revision) -> Fault {
        row_missing(&self.tables, revision)
    }

    /// Sets the member list from a membership entry. Existing members keep their published attributes. From
    /// level 3 on, the same entry discards the token key if it removes a member, because that member's disk
    /// holds the key.
    pub(crate) fn set_members(&mut self, members: Vec<MemberRecord>) {
        let mut before = std::mem::take(&mut self.members);
        for mut member in members {
            let old = before.remove(&member.id);
            if let Some(old) = &old {
                member.name.clone_from(&old.name);
                member.client_urls.clone_from(&old.client_urls);
            }
            self.hash.replace_member(old.as_ref(), Some(&member));
            self.members.insert(member.id, member);
        }
        if !before.is_empty() && self.removal_retires_token_key() {
            self.retire_token_key();
        }
        for (id, gone) in before {
            self.hash.replace_member(Some(&gone), None);
            if self.removed_members.insert(id) {
                self.hash.add_removed_member(id);
            }
        }
        self.drop_sessions_of_removed();
    }

    /// Returns the index at `revision`, for a reader.
    pub(crate) fn visible_root(&self) -> IndexRoot {
        self.settled_root.clone().unwrap_or_else(|| self.index.root())
    }

    /// Looks up the keys that `commands` put, in one batch, and stores the hints.
    pub(crate) fn locate<'c>(&mut self, commands: impl Iterator<Item = &'c Command>) {
        self.key_hints = KeyHints::of(self.index.view(), commands);
    }

    /// Returns the state as reads inside apply see it, including the revision in progress.
    pub(crate) fn reading(&self) -> Reading<'_, Self> {
        Reading {
            root: self.index.view(),
            present: self.revision + u64::from(!self.events.is_empty()),
            records: self,
        }
    }

    /// Captures the content of an index file. The data is shared, not copied, so this takes microseconds at
    /// any size.
    pub(crate) fn moment(&self) -> Moment {
        Moment { revision: self.revision, root: self.index.root(), live_changes: self.live_changes.clone() }
    }

    /// Returns the checkpoint metadata: everything except rows and leases.
    pub(crate) fn meta(&self, compact_finished: Option<u64>) -> Meta {
        Meta {
            applied: self.applied,
            membership: self.membership.clone(),
            revision: self.revision,
            compact_scheduled: self.compacted,
            compact_finished,
            sessions: encode_extras(
                self.feature_level,
                &self.sessions,
                &self.hash,
                &self.quota_alarms,
                (self.timeline, self.history_id),
                self.bump_row,
                &self.auth,
            ),
            hash: self.hash.value(),
            members: self.members.values().cloned().collect(),
            removed_members: self.removed_members.iter().copied().collect(),
            alarms: self.alarms.iter().copied().collect(),
            cluster_version: self.cluster_version.clone(),
            log_end: 0,
        }
    }
}

impl Records for State {
    fn rows(&self, revisions: &[Revision]) -> Result<Vec<Option<Arc<Row>>>, Fault> {
        let row = |revision: &Revision| match self.overlay.get(*revision) {
            Some(row) => Ok(Some(Arc::clone(row))),
            None => Ok(self.tables.read(*revision)?.map(Arc::new)),
        };
        revisions.iter().map(row).collect()
    }

    fn at_or_below(&self, keys: &[Newest], main: u64) -> Vec<Option<Revision>> {
        let trace = |newest: &Newest| {
            let mut revision = newest.modified;
            // Shortcut for a key that was created after `main`: jump to the record that created it, instead
            // of following the link of every later put. The index has only the main revision of the creation,
            // so this works only if that revision has a single record.
            if newest.create > main && self.history.links(newest.create) == 1 {
                revision = Revision::new(newest.create, 0);
            }
            while revision.main > main {
                if !budget::step() {
                    return None;
                }
                revision = self.history.previous(revision)?;
            }
            Some(revision)
        };
        keys.iter().map(trace).collect()
    }

    fn count_change(&self, from: u64, to: u64, span: Span<'_>, changes_max: usize) -> Option<i64> {
        let Span::From(start, end) = span else {
            return None;
        };
        if self.live_changes.changes_since(from)? > changes_max {
            return None;
        }
        let since_from = self.live_changes.count_delta_since(from, start, end)?;
        let since_to = self.live_changes.count_delta_since(to, start, end)?;
        Some(since_from - since_to)
    }
}

/// Returns the fault for a row that should exist but is missing.
pub(super) fn row_missing(tables: &Tables, revision: Revision) -> Fault {
    Fault::damaged(tables.path(), 0, format!("the row of revision {revision} is missing"))
}

/// Precedes the quota alarms in [`Meta::sessions`]. No bump row has this revision.
const QUOTA_ALARMS_TAG: [u8; 8] = [0xff; 8];

/// Precedes the timeline in [`Meta::sessions`]. No bump row has this revision.
const TIMELINE_TAG: [u8; 8] = (u64::MAX - 1).to_be_bytes();

/// Precedes the history id in [`Meta::sessions`]. No bump row has this revision.
const HISTORY_ID_TAG: [u8; 8] = (u64::MAX - 2).to_be_bytes();

/// Encodes the replicated state that has no field of its own in [`Meta`]. It is all stored in
/// [`Meta::sessions`], despite that field's name.
///
/// The layout is `feature level u8 | log part of the rolling hash u64 | sessions | [tag | count u32 | member
/// u64*] | [tag | timeline] | [tag | history id] | [bump row u64 | [auth]]`, big-endian. A bump row of 0
/// means that there is none.
pub(super) fn encode_extras(
    level: FeatureLevel,
    sessions: &Sessions,
    hash: &RollingHash,
    quota_alarms: &BTreeSet<u64>,
    (timeline, history_id): (Option<Timeline>, Option<HistoryId>),
    bump_row: Option<u64>,
    auth: &Auth,
) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u8(level as u8);
    bytes.put_u64(hash.log());
    sessions.encode(&mut bytes);
    if !quota_alarms.is_empty() {
        bytes.put_slice(&QUOTA_ALARMS_TAG);
        bytes.put_u32(quota_alarms.len() as u32);
        quota_alarms.iter().for_each(|member| bytes.put_u64(*member));
    }
    if let Some(timeline) = timeline {
        bytes.put_slice(&TIMELINE_TAG);
        timeline.encode(&mut bytes);
    }
    if let Some(history_id) = history_id {
        bytes.put_slice(&HISTORY_ID_TAG);
        history_id.encode(&mut bytes);
    }
    if bump_row.is_some() || !auth.encoded().is_empty() {
        bytes.put_u64(bump_row.unwrap_or(0));
        bytes.put_slice(auth.encoded());
    }
    bytes.freeze()
}

/// The content of [`Meta::sessions`].
#[derive(Default)]
pub(crate) struct Extras {
    pub(super) level: FeatureLevel,
    pub(super) sessions: Sessions,
    pub(super) hash: RollingHash,
    pub(crate) quota_alarms: BTreeSet<u64>,
    pub(crate) timeline: Option<Timeline>,
    pub(crate) history_id: Option<HistoryId>,
    pub(crate) bump_row: Option<u64>,
    pub(crate) auth: Auth,
}

impl Extras {
    /// Decodes the extras in `meta`, which was read from `tables`.
    pub(crate) fn of(meta: &Meta, tables: &Tables) -> Result<Self, Fault> {
        Self::decode(&meta.sessions).ok_or_else(|| {
            let what = "the command deduplication table or the users and roles cannot be decoded";
            Fault::damaged(tables.path(), 0, what)
        })
    }

    /// Decodes the output of [`encode_extras`]. Empty input is the state before the first checkpoint.
    fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }
        let mut extras = Self {
            level: FeatureLevel::of(bytes.try_get_u8().ok()?.into())?,
            hash: RollingHash::restore(bytes.try_get_u64().ok()?),
            sessions: Sessions::decode(&mut bytes)?,
            ..Self::default()
        };
        if let Some(rest) = bytes.strip_prefix(&QUOTA_ALARMS_TAG) {
            bytes = rest;
            for _ in 0..bytes.try_get_u32().ok()? {
                extras.quota_alarms.insert(bytes.try_get_u64().ok()?);
            }
        }
        if let Some(rest) = bytes.strip_prefix(&TIMELINE_TAG) {
            bytes = rest;
            extras.timeline = Some(Timeline::decode(&mut bytes)?);
        }
        if let Some(rest) = bytes.strip_prefix(&HISTORY_ID_TAG) {
            bytes = rest;
            extras.history_id = Some(HistoryId::decode(&mut bytes)?);
        }
        if !bytes.is_empty() {
            extras.bump_row = Some(bytes.try_get_u64().ok()?).filter(|revision| *revision != 0);
            extras.auth = Auth::decode(bytes)?;
        }
        Some(extras)
    }
}
