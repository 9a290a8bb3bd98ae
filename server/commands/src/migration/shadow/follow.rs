//! [`Shadow`]: a copy of etcd's data that replays etcd's WAL, and is compared as it goes.
//!
//! The WAL does not always show whether etcd has executed a request or has refused it. The shadow then
//! guesses, and the copy is *in doubt* until a comparison confirms the guess. A difference during that time
//! causes a new copy instead of a failure.

use std::time::Duration;

use kelson_migration::replay::{Doubt, Replay};
use kelson_migration::shadow_dir::{Anchor, ShadowDir, State};
use kelson_proto::etcdserverpb as pb;
use kelson_storage::command::Command;
use kelson_storage::error::Fault;
use kelson_storage::etcd::wal::Payload;
use kelson_storage::revision::LogPosition;
use tokio::time::Instant;

use super::client::{Etcd, ids_of, revision_of};
use super::events::Events;
use super::hashes::Hashes;
use super::log::{self, Log};
use super::metrics::{Metrics, Phase};
use super::options::Options;
use super::outcome::{Event, Interruption, say};

/// Most entries that are replayed between two comparisons.
const BATCH_ENTRIES: usize = 1000;

/// Pause at the end of the WAL.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Time between two requests for etcd's status.
const STATUS_INTERVAL: Duration = Duration::from_millis(250);

/// Time for which etcd and the copy must both stand still before a disagreement counts. etcd's status is not
/// atomic.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// Time between two checkpoints, which bounds the work after a crash.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);

/// An open copy.
pub(super) struct Shadow<'a> {
    options: &'a Options,
    directory: &'a ShadowDir,
    metrics: &'a Metrics,
    replay: Replay,
    /// The state file as of the last checkpoint. Only its anchor is kept up to date in between.
    pub state: State,
    events: Events,
    hashes: Hashes<'a>,
    /// The revision of the newest guess, until a comparison confirms it.
    doubt: Option<u64>,
    /// Whether the watch has missed revisions during the doubt, so that only a hash can decide it.
    doubt_needs_hash: bool,
    /// Whether a guess has proved wrong in an earlier copy, so that the opposite is guessed for transactions.
    pub has_guessed_wrong: bool,
    /// etcd had applied the log up to this index before its snapshot. The snapshot of etcd 3.4 can name a
    /// lower one.
    snapshot_index: u64,
    checkpoint_time: Instant,
    /// The log index of the last checkpoint.
    checkpoint_index: u64,
}

impl<'a> Shadow<'a> {
    /// Takes a new or resumed copy, which reflects at least the log up to index `snapshot_index`.
    pub(super) fn new(
        (options, directory, metrics): (&'a Options, &'a ShadowDir, &'a Metrics),
        replay: Replay,
        state: State,
        snapshot_index: u64,
    ) -> Self {
        let revision = replay.reader.revision();
        Self {
            options,
            directory,
            metrics,
            doubt: state.is_in_doubt.then_some(revision),
            doubt_needs_hash: state.is_in_doubt,
            state,
            events: Events::after(revision),
            hashes: Hashes::new(options),
            snapshot_index,
            has_guessed_wrong: false,
            checkpoint_time: Instant::now(),
            checkpoint_index: 0,
            replay,
        }
    }

    /// Whether the copy may differ from etcd without a fault in Kelson's apply.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
            || self.state.anchor.is_some_and(|anchor| !log::has_anchor(&self.options.etcd_wal_dir, anchor))
    }

    /// Replays and compares until something interrupts it. Returns `Ok` if the WAL must be opened afresh.
    pub(super) fn follow(&mut self, etcd: &Etcd, mut status: pb::StatusResponse) -> Result<(), Interruption> {
        self.events.close();
        let is_before_3_6 = ["3.4.", "3.5."].iter().any(|old| status.version.starts_with(old));
        let mut log = Log::open(&self.options.etcd_wal_dir, self.replay.index(), self.state.anchor)?;
        let mut last_status_time = Instant::now();
        let mut last_entry_time = Instant::now();
        loop {
            let mut entries_read = 0;
            while entries_read < BATCH_ENTRIES
                && let Some((position, payload)) = log.next()?
            {
                let anchor = Anchor::of(position, &payload);
                self.apply(etcd, position, payload, is_before_3_6)?;
                self.state.anchor = anchor.or(self.state.anchor);
                last_entry_time = Instant::now();
                entries_read += 1;
            }
            self.state.anchor = self.state.anchor.or(log.anchor());
            let can_compare = log.is_checked() && self.replay.index() >= self.snapshot_index;
            if can_compare {
                self.compare(etcd)?;
            }
            if last_status_time.elapsed() >= STATUS_INTERVAL {
                let previous_status = std::mem::replace(&mut status, etcd.status()?);
                if ids_of(&status) != self.state.ids {
                    return Ok(());
                }
                let etcd_revision = revision_of(status.header.as_ref());
                let is_etcd_idle = status.raft_applied_index == previous_status.raft_applied_index
                    && etcd_revision == revision_of(previous_status.header.as_ref());
                // An open watch would delay etcd's shutdown.
                if is_etcd_idle && last_entry_time < last_status_time {
                    self.events.close();
                }
                let is_caught_up = can_compare && status.raft_applied_index == self.replay.index();
                if !is_caught_up {
                    if last_entry_time.elapsed() > SETTLE_TIME {
                        let is_etcd_log_shorter =
                            status.raft_index < self.replay.index() && status.leader != 0;
                        if is_etcd_log_shorter && !can_compare {
                            return Err(Interruption::Stale(
                                "etcd's log is shorter than the one that was copied".to_owned(),
                            ));
                        }
                        // The open WAL yields no more entries, so the caller must open it again.
                        return Ok(());
                    }
                } else if is_etcd_idle {
                    let is_settled = last_entry_time.elapsed() > SETTLE_TIME;
                    self.compare_while_idle(etcd, etcd_revision, is_settled)?;
                }
                if can_compare {
                    let equal_revision = self.hashes.ask(etcd, &self.replay.reader)?;
                    self.report(equal_revision)?;
                }
                last_status_time = Instant::now();
            }
            log.update_commit_index(&status);
            self.update_metrics(&status);
            if self.checkpoint_time.elapsed() >= CHECKPOINT_INTERVAL && self.has_unsaved_changes() {
                self.save()?;
            }
            let is_busy = self.replay.work()? || entries_read == BATCH_ENTRIES;
            etcd.pause(if is_busy { Duration::ZERO } else { POLL_INTERVAL })?;
        }
    }

    fn apply(
        &mut self,
        etcd: &Etcd,
        position: LogPosition,
        payload: Payload,
        is_before_3_6: bool,
    ) -> Result<(), Interruption> {
        let command = match self.replay.command_of(payload, is_before_3_6) {
            _ if position.index <= self.snapshot_index => None,
            Ok(command) => command,
            Err(Doubt::Keys(_)) => self.guess(None)?,
            Err(Doubt::Txn(command)) => {
                self.guess((is_before_3_6 != self.has_guessed_wrong).then_some(*command))?
            }
            Err(doubt) => {
                return Err(Interruption::Stale(format!("entry {} {}", position.index, doubt.text())));
            }
        };
        if let Some(Command::Compact { revision }) = command.as_ref().map(Command::inner) {
            self.compare(etcd)?;
            self.hashes.before_compaction(&self.replay.reader, *revision)?;
        }
        self.metrics.lock().requests += u64::from(command.is_some());
        Ok(self.replay.apply(position, command)?)
    }

    /// Returns `command` as the effect of an entry that etcd may or may not have executed, and durably notes
    /// the doubt.
    fn guess(&mut self, command: Option<Command>) -> Result<Option<Command>, Fault> {
        self.doubt = Some(self.replay.reader.revision());
        if !self.state.is_in_doubt {
            self.save()?;
        }
        Ok(command)
    }

    /// Compares the events and any pending hash, and ends the doubt if they confirm the guess.
    fn compare(&mut self, etcd: &Etcd) -> Result<(), Interruption> {
        self.events.compare(etcd, &self.replay.reader, self.replay.index())?;
        if std::mem::take(&mut self.events.has_new_gap) && self.doubt.is_some() {
            self.doubt_needs_hash = true;
            self.hashes.scan_soon();
        }
        let equal_revision = self.hashes.compare(etcd, &self.replay.reader)?;
        self.doubt_needs_hash &= equal_revision < Some(self.events.gap_end);
        self.doubt.take_if(|revision| {
            !self.doubt_needs_hash && self.events.matched.max(equal_revision.unwrap_or(0)) > *revision
        });
        self.report(equal_revision)
    }

    /// Compares with an etcd that is idle at the same log index, and at `revision`.
    fn compare_while_idle(
        &mut self,
        etcd: &Etcd,
        revision: u64,
        is_settled: bool,
    ) -> Result<(), Interruption> {
        let own_revision = self.replay.reader.revision();
        let compact_revision = self.replay.reader.compacted();
        let difference = if revision == own_revision {
            self.doubt.take_if(|_| !self.doubt_needs_hash);
            let compact_revision = compact_revision.map_or(-1, u64::cast_signed);
            let missing_compaction =
                self.hashes.awaited_compaction().filter(|theirs| is_settled && *theirs > compact_revision);
            missing_compaction.map(|theirs| {
                format!(
                    "revision {own_revision}: etcd is compacted at {theirs}, and Kelson at {compact_revision}"
                )
            })
        } else if is_settled {
            let description = match revision > own_revision {
                true => self.events.describe_next(etcd, self.replay.index())?,
                false => None,
            };
            Some(
                description
                    .unwrap_or_else(|| format!("revision {own_revision}: etcd is at revision {revision}")),
            )
        } else {
            None
        };
        // A request that etcd has just begun to apply explains a difference of either kind.
        match difference {
            Some(difference) if etcd.status()?.raft_index == self.replay.index() => {
                Err(Interruption::Differs(difference))
            }
            _ => Ok(()),
        }
    }

    /// Prints that the copy is equal to etcd at this revision, if there is one.
    fn report(&mut self, equal_revision: Option<u64>) -> Result<(), Interruption> {
        let Some(revision) = equal_revision else {
            return Ok(());
        };
        let requests = self.metrics.found_equal();
        if std::mem::replace(&mut self.state.is_compared, true) {
            say(&format!("revision {revision}: equal to etcd; {requests} requests replayed"));
        } else {
            self.save()?;
            say(&format!("copied revision {revision}: equal to etcd"));
        }
        Event::Equal { revision }.report();
        Ok(())
    }

    fn update_metrics(&self, status: &pb::StatusResponse) {
        let mut metrics = self.metrics.lock();
        metrics.phase = Phase::Following;
        metrics.revision = self.replay.reader.revision();
        metrics.lag = status.raft_applied_index.saturating_sub(self.replay.index());
    }

    fn has_unsaved_changes(&self) -> bool {
        self.checkpoint_index != self.replay.index() || self.state.is_in_doubt != self.doubt.is_some()
    }

    /// Makes the copy durable, and then its state.
    fn save(&mut self) -> Result<(), Fault> {
        self.state.set_digest(self.replay.update_digest()?);
        self.replay.checkpoint()?;
        (self.state.is_in_doubt, self.state.seal) = (self.doubt.is_some(), None);
        self.checkpoint_time = Instant::now();
        self.checkpoint_index = self.replay.index();
        self.directory.write(&self.state)
    }

    /// Saves and closes the copy, and records that nothing has written to it since.
    pub(super) fn close(mut self) -> Result<(), Fault> {
        self.save()?;
        drop(self.replay);
        self.state.seal = Some(self.directory.seal()?);
        self.directory.write(&self.state)
    }
}
