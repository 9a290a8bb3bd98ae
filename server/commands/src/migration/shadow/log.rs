//! [`Log`]: the entries of etcd's WAL that follow a copy, once that WAL has proved to be the one that was
//! copied.
//!
//! The proof is an [`Anchor`]: an entry that the copy has seen, and that the WAL must still have.

use std::path::Path;

use kelson_migration::shadow_dir::Anchor;
use kelson_proto::etcdserverpb as pb;
use kelson_storage::error::Fault;
use kelson_storage::etcd::wal::{Follower, Payload};
use kelson_storage::revision::LogPosition;

use super::outcome::Interruption;

/// How many entries before a new copy's last are searched for an anchor. A smaller number is tried if etcd
/// lacks them.
const LOOKBACKS: [u64; 3] = [0, 8, 256];

/// A position in etcd's WAL.
pub(super) struct Log<'a> {
    directory: &'a Path,
    wal: Follower,
    /// The indexes at which to start if the WAL lacks the present one. The last is tried first.
    fallbacks: Vec<u64>,
    /// The index of the copy's last entry.
    copied: u64,
    /// The index of the last entry that was read.
    read: u64,
    /// The copy's anchor, which the WAL must have.
    expected: Option<Anchor>,
    /// The newest anchor up to `copied` that the WAL has.
    found: Option<Anchor>,
}

impl<'a> Log<'a> {
    /// Opens the WAL in `directory` for a copy that reflects the entries up to index `copied`.
    pub(super) fn open(
        directory: &'a Path,
        copied: u64,
        anchor: Option<Anchor>,
    ) -> Result<Self, Interruption> {
        let lookbacks = LOOKBACKS.map(|entries| copied.saturating_sub(entries).max(1));
        let mut fallbacks =
            anchor.map_or_else(|| [&[copied + 1][..], &lookbacks].concat(), |anchor| vec![anchor.index]);
        let first = fallbacks.pop().expect("both have an index");
        Ok(Self {
            directory,
            wal: Follower::open(directory, first).map_err(Interruption::of_wal)?,
            fallbacks,
            copied,
            read: first.saturating_sub(1),
            expected: anchor,
            found: None,
        })
    }

    /// Whether all entries that the copy reflects have been read and checked.
    pub(super) fn is_checked(&self) -> bool {
        self.read >= self.copied
    }

    /// Returns the anchor of the copy as it was opened, once that is known.
    pub(super) fn anchor(&self) -> Option<Anchor> {
        if self.is_checked() { self.found } else { None }
    }

    /// Takes the commit index from etcd's `status`, because an idle etcd does not write it to the WAL.
    pub(super) fn update_commit_index(&mut self, status: &pb::StatusResponse) {
        self.wal.was_applied(status.raft_applied_index, status.raft_term);
    }

    /// Returns the next committed entry after the copy, or `None` if there is none yet.
    pub(super) fn next(&mut self) -> Result<Option<(LogPosition, Payload)>, Interruption> {
        loop {
            let entry = self.wal.next_entry();
            if matches!(entry, Err(Fault::Unusable { .. }))
                && let Some(first) = self.fallbacks.pop()
            {
                self.wal = Follower::open(self.directory, first).map_err(Interruption::of_wal)?;
                (self.read, self.found) = (first - 1, None);
                continue;
            }
            let Some((position, payload)) = entry.map_err(Interruption::of_wal)? else {
                return Ok(None);
            };
            self.read = position.index;
            if position.index > self.copied {
                self.fallbacks.clear();
                return Ok(Some((position, payload)));
            }
            if self.expected.is_some_and(|anchor| !anchor.admits(position, &payload)) {
                return Err(Interruption::Stale("etcd's log is not the one that was copied".to_owned()));
            }
            self.found = Anchor::of(position, &payload).or(self.found);
        }
    }
}

/// Whether the WAL in `directory` still has the entry `anchor`. A restore replaces the log under a running
/// shadow.
pub(super) fn has_anchor(directory: &Path, anchor: Anchor) -> bool {
    let entry = Follower::open(directory, anchor.index).and_then(|mut wal| match wal.next_entry()? {
        None => {
            wal.was_applied(anchor.index, anchor.term);
            wal.next_entry()
        }
        entry => Ok(entry),
    });
    matches!(entry, Ok(Some((position, payload))) if anchor.admits(position, &payload))
}
