//! Command execution: how each command changes the [`State`].
//!
//! Apply is deterministic: it uses no clock, no randomness, and not the identity of this member. Every member
//! therefore computes the same state and the same outcomes. [`Applying::apply`] takes each command through
//! these steps:
//!
//! 1. Drop it if it is a duplicate. The member that proposed a command sends it again to a new leader, so the
//!    log can have it twice.
//! 2. Reject it if an alarm forbids it, or if its user lacks the permission.
//! 3. Execute it. All of its changes to keys get the same main revision, and consecutive sub revisions.
//! 4. Close that revision, if a key has changed.
//! 5. Queue its [`Effect`]s, which are delivered once the state lock is released.
//!
//! | Module | Role |
//! |---|---|
//! | `kv`, `txn`, `lease`, `cluster` | The commands |
//! | `levels` | The frozen rules of the feature levels |
//! | `compare` | The choice of a transaction's branches |
//! | `auth` | Permissions, and the commands about users and roles |
//! | `archive` | The archive's timeline, and its record of each command |
//! | `key_hints` | One index lookup for the keys of consecutive puts |
//! | `batch`, `guard` | Recognizing entries that can take long, and letting readers in during those |

pub(super) mod archive;
pub(super) mod auth;
#[cfg(test)]
mod auth_tests;
pub(super) mod batch;
mod cluster;
pub mod compare;
pub(super) mod guard;
pub(super) mod key_hints;
mod kv;
mod lease;
#[cfg(test)]
mod lease_tests;
mod levels;
#[cfg(test)]
mod long_tests;
mod txn;

use std::sync::Arc;

use self::guard::Applying;
use super::outcome::{Applied, EventBatch, Outcome};
use super::response::Responder;
use super::state::State;
use crate::archive::{Boundary, MemberName, Record, Timeline};
use crate::command::{AlarmKind, Command, CommandId, Proposal};
use crate::error::{Fault, Rejected};
use crate::history_id::HistoryId;
use crate::mutant;
use crate::revision::Revision;

/// A result of a command that is delivered after the state lock is released.
pub(super) enum Effect {
    /// The changes of one revision.
    Events(Arc<EventBatch>),
    /// The outcome of a command.
    Outcome(CommandId, Outcome),
    /// A lease was granted.
    LeaseGranted { id: i64, ttl: i64 },
    /// A lease was revoked or has expired.
    LeaseRevoked { id: i64 },
    /// What a command has changed, for the archive.
    Recorded(Box<Record>, Option<Arc<EventBatch>>),
    /// A segment of the archive has ended. The fields are the timeline's state after that segment, the
    /// boundary at which the segment ended, and the cluster's members at that point.
    Sealed(Box<Timeline>, Boundary, Vec<MemberName>),
}

/// The inner `Err` is a rejection that every replica computes; the outer one is a local fault.
type Executed<T> = Result<Result<T, Rejected>, Fault>;

impl Applying<'_> {
    /// Applies one command from a log entry of `term`, unless it is a duplicate. `responder` reads the
    /// records of its response.
    pub(crate) fn apply(
        &mut self,
        proposal: Proposal,
        term: u64,
        mut responder: Responder<'_>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Fault> {
        let Proposal { id, low, command } = proposal;
        // The leader itself adds lease checkpoints (the remaining TTLs of leases) to an entry. They belong to
        // no session, and nobody waits for their outcome.
        if let (CommandId::NONE, Command::CheckpointLeases { term: counted_in, leases }) = (id, &command) {
            let _ = self.checkpoint_leases(*counted_in, term, leases);
            return Ok(());
        }
        // Mutant: a command that was sent again to the next leader happens twice.
        let admitted = self.admit(id, low) || mutant!("retry-applied-twice");
        // Dropped commands are hashed too, so members that disagree about a duplicate get different hashes.
        self.hash.add_command(id, low, admitted);
        if !admitted {
            crate::cover!("apply_second_copy_dropped");
            return Ok(());
        }
        let revision_before = self.revision;
        // In a long entry, a command can release the state lock halfway, so `begin_revision` saves a snapshot
        // of the index for readers to use meanwhile. A put never releases the lock halfway, and needs no
        // snapshot.
        if !matches!(command.inner(), Command::Put(_)) {
            self.begin_revision();
        }
        // Alarms and permissions are checked here even if the origin has checked them. They may have changed
        // since, and only the state at this log position is the same on every member.
        let refusal =
            self.refused_by_alarm(&command).or_else(|| self.authorize(command.actor(), &command).err());
        // The cluster has a timeline only while it is archived.
        let record = self.timeline.and_then(|_| archive::describe(&command, id.origin));
        let result = match refusal {
            Some(rejected) => Err(rejected),
            None => self.execute(command, term, &mut responder, effects)?,
        };
        let events = self.finish_revision();
        if result.is_ok()
            && let Some(record) = record
            && let Some(record) = self.complete_record(record, events.as_deref())
        {
            effects.push(Effect::Recorded(Box::new(record), events.clone()));
        }
        effects.extend(events.map(Effect::Events));
        assert!(result.is_ok() || self.revision == revision_before, "a rejected command changed something");
        assert!(self.revision >= revision_before, "the revision decreased");
        let outcome = Outcome {
            revision: self.revision,
            term,
            result: result.map(|applied| responder.finish(self, applied)),
        };
        effects.push(Effect::Outcome(id, outcome));
        self.end_revision();
        self.wrote();
        Ok(())
    }

    /// Runs a command that alarms and permissions allow.
    fn execute(
        &mut self,
        command: Command,
        term: u64,
        responder: &mut Responder<'_>,
        effects: &mut Vec<Effect>,
    ) -> Executed<Applied> {
        match command {
            Command::Put(put) => {
                if let Err(rejected) = self.check_put(&put) {
                    return Ok(Err(rejected));
                }
                let prev_kv = self.put(&put, responder)?;
                Ok(Ok(Applied::Put { prev_kv }))
            }
            Command::DeleteRange(delete) => {
                Ok(Ok(Applied::DeleteRange(self.delete_range(&delete, responder)?)))
            }
            Command::Txn(txn) => Ok(self.txn(&txn, responder)?.map(Applied::Txn)),
            Command::Compact { revision } => Ok(self.compact(revision)),
            Command::LeaseGrant { id, ttl } => Ok(self.grant(id, ttl, effects)),
            Command::LeaseRevoke { id, expiry_term } => self.revoke(id, expiry_term, term, effects),
            Command::Alarm { action, member, alarm } => {
                Ok(Ok(Applied::Alarm(self.alarm(action, member, alarm))))
            }
            Command::PublishMember { id, name, client_urls } => Ok(self.publish(id, name, client_urls)),
            Command::ClusterVersion { version } => Ok(Ok(self.set_cluster_version(version))),
            Command::SetFeatureLevel { level } => Ok(self.set_feature_level(level)),
            Command::CheckpointLeases { term: counted_in, leases } => {
                Ok(self.checkpoint_leases(counted_in, term, &leases))
            }
            Command::QuotaExceeded { member } => Ok(self.quota_exceeded(member)),
            Command::Timeline(change) => Ok(self.change_timeline(change)),
            Command::SetHistoryId { id, replaces, began_empty } => {
                Ok(self.set_history_id(HistoryId { id, term, began_empty }, replaces))
            }
            Command::Auth(change) => Ok(self.change_auth(*change)),
            Command::AsUser { command, .. } => self.execute(*command, term, responder, effects),
        }
    }
}

impl State {
    /// Records command `id` in the session of its origin, which is the member that proposed it. The origin
    /// has the outcomes of all sequence numbers below `low`, so the session can forget those.
    ///
    /// Returns `false` if the command must be dropped: it is a duplicate or, from level 2 on, its origin was
    /// removed and has no session any more.
    fn admit(&mut self, id: CommandId, low: u64) -> bool {
        !self.drops_commands_of(id.origin) && self.sessions.admit(id, low)
    }

    /// Returns the rejection of `command` by an active alarm. CORRUPT rejects every change to keys, leases or
    /// the compact revision. NOSPACE rejects puts, lease grants, and transactions with a put in any branch.
    pub(in crate::store) fn refused_by_alarm(&self, command: &Command) -> Option<Rejected> {
        if self.alarms.is_empty() {
            return None;
        }
        let (adds_data, changes_data) = match command {
            Command::Put(_) | Command::LeaseGrant { .. } => (true, true),
            Command::Txn(txn) => (compare::has_put(txn), !compare::is_read_only(txn)),
            Command::DeleteRange(_) | Command::LeaseRevoke { .. } | Command::Compact { .. } => (false, true),
            Command::Alarm { .. }
            | Command::QuotaExceeded { .. }
            | Command::CheckpointLeases { .. }
            | Command::PublishMember { .. }
            | Command::ClusterVersion { .. }
            | Command::SetFeatureLevel { .. }
            | Command::Timeline(_)
            | Command::SetHistoryId { .. }
            | Command::Auth(_) => (false, false),
            Command::AsUser { command, .. } => return self.refused_by_alarm(command),
        };
        let active = |kind| self.alarms.iter().any(|(_, active)| *active == kind);
        if changes_data && active(AlarmKind::Corrupt) {
            return Some(Rejected::Corrupt);
        }
        if adds_data && active(AlarmKind::NoSpace) {
            crate::cover!("nospace_refused_at_apply");
            return Some(Rejected::NoSpace);
        }
        None
    }

    /// Returns the revision of the next change. Each change of the command so far has one event, so their
    /// number is the sub revision.
    fn next_revision(&self) -> Revision {
        let sub = u32::try_from(self.events.len()).expect("a request has far fewer changes than 2^32");
        Revision::new(self.revision + 1, sub)
    }

    /// Closes the revision in progress and returns its events; `None` if nothing changed.
    fn finish_revision(&mut self) -> Option<Arc<EventBatch>> {
        if self.events.is_empty() {
            return None;
        }
        self.revision += 1;
        debug_assert!(
            (0..).zip(&self.events).all(|(sub, event)| event.revision == Revision::new(self.revision, sub)),
            "the changes of revision {} are not numbered consecutively",
            self.revision
        );
        Some(Arc::new(EventBatch { revision: self.revision, events: std::mem::take(&mut self.events) }))
    }
}
