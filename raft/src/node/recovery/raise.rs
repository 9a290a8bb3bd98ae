//! Raises the revision after a recovery that may have lost writes, and compacts there.
//!
//! Clients may have seen the revisions of the lost writes. If the cluster used those again, a watch would
//! skip changes, and a compare could match a value that its client has never seen.
//!
//! The raise happens before consensus starts, and is no log entry, which an older release could not apply:
//!
//! 1. The member applies its whole log, and begins a copy of the database (`history_copy.rs`).
//! 2. One commit raises the revision, and moves the database to a position beyond the end of the log.
//! 3. The directory is opened again. The log follows the database, as after a snapshot, and so is empty.
//!
//! No member can reach the raised state by replaying entries. A member that lacks it gets a snapshot.
//!
//! The term after a recovery follows a revision too, so that it never falls under one cluster id:
//!
//! * A restore from copies, or a forced start of a single member, uses the revision that it raises to.
//! * A restore of several members from a snapshot uses the revision at which they start.
//! * Any other restore of a single voter uses the revision of its clock, or of its snapshot if that is
//!   higher.
//! * A forced start that removes members or keeps the revision uses none, and neither does `--keep-revision`
//!   with copies of several voters.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use kelson_storage::command::codec;
use kelson_storage::disk::DiskSpace;
use kelson_storage::disk::{Disk, SmallFile};
use kelson_storage::error::Fault;
use kelson_storage::revision::{LogPosition, checked_recovery_revision};
use openraft::EntryPayload;

use super::agreement::Intent;
use super::{Opened, copy, history_copy, unusable};
use crate::amnesia::{restore, stopped};
use crate::config::{NodeConfig, RecoveryRevision};
use crate::environment::Environment;
use crate::type_config::Vote;

/// Asks the next start on `data_dir`, which was declared restored, to raise the revision. It blocks.
///
/// # Errors
/// [`Fault::Io`].
pub fn request_raise(disk: Arc<dyn Disk>, data_dir: &Path) -> Result<(), Fault> {
    request_file(disk, data_dir).replace(b"")
}

fn request_file(disk: Arc<dyn Disk>, data_dir: &Path) -> SmallFile {
    SmallFile::new(disk, data_dir.join("member").join("raise"))
}

/// Returns the position in the `text` of a [`Request`].
fn end_in(text: &[u8]) -> Option<LogPosition> {
    let (term, index) = str::from_utf8(text).ok()?.split_once(' ')?;
    let (term, index) = (term.parse().ok()?, index.parse().ok()?);
    Some(LogPosition { term, index })
}

/// The file `member/raise` of a restored directory. It is empty until the raise begins, and then holds the
/// term and the index at which the copy's log ended.
pub(super) struct Request<'r> {
    file: SmallFile,
    environment: &'r Environment,
    config: &'r NodeConfig,
}

impl<'r> Request<'r> {
    pub(super) fn of(environment: &'r Environment, config: &'r NodeConfig) -> Self {
        Self { file: request_file(environment.disk.clone(), &config.data_dir), environment, config }
    }

    /// Whether the revision has yet to be raised.
    pub(super) fn is_open(&self, opened: &Opened) -> Result<bool, Fault> {
        let is_due = |text: Vec<u8>| text.is_empty() || end_in(&text) == opened.recovered.last;
        // No process has run on a directory that `kelson snapshot restore` has just given its revision. One
        // with records has taken part in its cluster since the request.
        Ok(self.file.read()?.is_some_and(is_due)
            && opened.recovered.incarnation > 0
            && opened.term(self.config)? > 0
            && !stopped::has_records(&self.environment.disk, &self.config.data_dir)?)
    }

    /// Returns where the copy's log ended, if the revision was raised and the log has no entry since.
    fn end_before_raise(&self, opened: &Opened) -> Result<Option<LogPosition>, Fault> {
        let end = self.file.read()?.and_then(|text| end_in(&text));
        let last = opened.recovered.last.unwrap_or_default();
        Ok(end.filter(|end| restore::is_raised_from(*end, last)))
    }

    /// Deletes the request.
    pub(super) fn withdraw(&self) -> Result<(), Fault> {
        self.file.remove()
    }

    /// Returns the raise that is due; `None` if this member keeps its revision. It changes nothing, and
    /// blocks.
    pub(super) fn intent(&self, opened: &Opened) -> Result<Option<Intent>, Fault> {
        let config = self.config;
        let (true, Some(end)) = (self.is_open(opened)?, opened.recovered.last) else {
            return Ok(None);
        };
        let membership = opened.newest_membership(config)?.unwrap_or_default();
        let urls_of = |id| membership.get_node(&id).map(|node| node.urls.to_vec());
        let mut voters: BTreeMap<_, _> =
            (membership.voter_ids()).map(|id| (id, urls_of(id).unwrap_or_default())).collect();
        // A learner never leads, and gets the raised state as a snapshot.
        if voters.remove(&config.id).is_none() {
            return Ok(None);
        }
        let revision = choose_revision(opened, self.environment, config, end)?;
        Ok(revision.map(|revision| Intent {
            end,
            revision,
            lacks_room: lacks_room_for_snapshot(opened, self.environment, config),
            other_voters: voters,
        }))
    }

    /// Makes the `agreed` raise, if there is one, and returns the directory in its new state. A crash at any
    /// point is safe to repeat. It blocks.
    pub(super) fn carry_out(
        &self,
        mut opened: Opened,
        agreed: Option<Intent>,
        reopen: impl FnOnce() -> Result<Opened, Fault>,
    ) -> Result<Opened, Fault> {
        if let Some(Intent { end, revision, .. }) = agreed {
            self.file.replace(format!("{} {}", end.term, end.index).as_bytes())?;
            prepare(&mut opened, self.environment, self.config, end)?;
            commit(opened, revision, restore::raised_position(end, revision))?;
            opened = reopen()?;
        }
        opened.end_before_raise = self.end_before_raise(&opened)?;
        if opened.end_before_raise.is_none() {
            self.withdraw()?;
        }
        Ok(opened)
    }
}

fn lacks_room_for_snapshot(opened: &Opened, environment: &Environment, config: &NodeConfig) -> bool {
    let (disk, database) = (&*environment.disk, config.database());
    let file_bytes = disk.open(&database, false).ok().and_then(|file| file.disk_bytes());
    let bytes = opened.store.reader().size().in_use.min(file_bytes.unwrap_or(u64::MAX));
    // The raise empties the log.
    let freed_bytes = match config.wal_dir {
        None => opened.wal.reader().bytes_after(0),
        Some(_) => 0,
    };
    DiskSpace::of(disk, &config.data_dir).is_some_and(|space| space.free_bytes + freed_bytes < bytes)
}

/// Returns the revision at which this member continues with its log up to `last`; `None` if it keeps its
/// own. It changes nothing, and blocks.
pub(super) fn choose_revision(
    opened: &Opened,
    environment: &Environment,
    config: &NodeConfig,
    last: LogPosition,
) -> Result<Option<u64>, Fault> {
    // Each command adds at most one revision.
    let mut known = opened.store.reader().revision();
    opened.scan_unapplied(config, Some(last), |_, payload| {
        if let EntryPayload::Normal(batch) = payload {
            known += codec::decode_batch(&batch.proposals()).count() as u64;
        }
        true
    })?;
    let by_clock = checked_recovery_revision(environment.executor.unix_micros(), known);
    let refuse = |what: String| Err(unusable(&config.data_dir, format!("{what}. The data is unchanged")));
    match (config.recovery_revision, by_clock) {
        (RecoveryRevision::Kept, _) => Ok(None),
        (RecoveryRevision::Given(revision), _) if revision > known => Ok(Some(revision)),
        (RecoveryRevision::Given(_), by_clock) => refuse(format!(
            "--new-revision must be above {known}, which this member's data may reach, and above all that clients have \
             seen{}",
            by_clock.map(|safe| format!(", as {safe} is")).unwrap_or_default()
        )),
        (RecoveryRevision::ByClock, Ok(revision)) => Ok(Some(revision)),
        (RecoveryRevision::ByClock, Err(clock)) => refuse(format!("cannot raise the revision: {clock}")),
    }
}

/// Applies the log up to `last`, and begins a copy of the resulting database. It blocks.
pub(super) fn prepare(
    opened: &mut Opened,
    environment: &Environment,
    config: &NodeConfig,
    last: LogPosition,
) -> Result<(), Fault> {
    // The checkpoints of the replay must not compact the rows that a copy from an earlier raise still lacks.
    let unfinished = history_copy::resume(&environment.disk, config, &opened.store);
    opened.apply_up_to(config, last)?;
    drop(unfinished);
    history_copy::begin(environment.disk.clone(), config, &opened.store);
    Ok(())
}

/// Raises the revision of a prepared directory to `revision` at the log position `at`, and closes the
/// directory. It blocks.
pub(super) fn commit(opened: Opened, revision: u64, at: LogPosition) -> Result<(), Fault> {
    let former = opened.store.reader().revision();
    opened.store.raise_revision(revision, at)?;
    tracing::warn!(
        "former-revision" = former,
        revision,
        "raised the revision and compacted there, so that clients list again"
    );
    Ok(())
}

/// Gives a raised copy the vote of a restored member, if it has none yet, as at feature level 1. A vote must
/// not be older than the log. It blocks.
pub(super) fn enter_term(
    opened: &mut Opened,
    environment: &Environment,
    config: &NodeConfig,
) -> Result<(), Fault> {
    let term = opened.term(config)?;
    let voted = opened.vote(config)?.map_or(0, |vote| vote.leader_id.term);
    if opened.end_before_raise.is_some() && voted < term {
        let term = copy::term_for_clients(opened, environment, config)?;
        let term = restore::term_after(term, environment.executor.random());
        opened.save_vote(&Vote::new(term, restore::NO_CANDIDATE));
        opened.wal.flush(true)?;
    }
    Ok(())
}
