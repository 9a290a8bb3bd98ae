//! [`UnappliedLeases`]: the lease commands that are in the log and not yet applied, and the [`LeaseForecast`]
//! that follows from them. With it the leader answers keepalives while apply is behind.
//!
//! A forecast is exact or [`LeaseForecast::Unknown`]. A command in the log need not take effect: it may be a
//! duplicate, or be rejected by an alarm, a permission or its term.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::state::State;
use crate::command::codec::{decode_batch, heads};
use crate::command::{AlarmAction, Command, CommandId, LeaseCheckpoint, Operation};
use crate::feature_level::FeatureLevel;
use crate::limits::LEASE_TTL_SECONDS_MAX;
use crate::revision::LogPosition;

/// What a lease is once the log has been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseForecast {
    /// The store has the lease, with this TTL in seconds, and keeps it.
    Exists(i64),
    /// A committed grant will create the lease, with this TTL in seconds.
    Granted(i64),
    /// There is no such lease, or a committed revocation will end it.
    Gone,
    /// The store has the lease, with this TTL in seconds, but a revocation in the log may end it.
    Contested(i64),
    /// Only apply can tell.
    Unknown,
}

/// The lease commands of a contiguous run of log entries. It holds at most those of the unapplied entries.
#[derive(Debug, Default)]
pub struct UnappliedLeases {
    /// The term in which the log is read. A leader's log only grows within its term.
    term: u64,
    /// Index of the newest entry that was added or is applied.
    read: u64,
    by_lease: BTreeMap<i64, VecDeque<Logged>>,
    /// The log index and the lease of each command, in log order.
    order: VecDeque<(u64, i64)>,
    ids: BTreeSet<CommandId>,
    /// By origin, the session and sequence number below which apply drops its commands.
    floors: BTreeMap<u64, (u64, u64)>,
    /// Index of the newest entry that changes alarms, permissions or members.
    newest_setting: u64,
    /// By lease, the newest change to its checkpoint, with its log index.
    checkpoints: BTreeMap<i64, (u64, LeaseCheckpoint)>,
    /// Index of the newest entry in `checkpoints`, which are discarded together once it is applied.
    checkpoints_until: u64,
    /// The newest change of the feature level, with its log index.
    level: Option<(u64, FeatureLevel)>,
}

/// A grant or a revocation.
#[derive(Debug)]
struct Logged {
    index: u64,
    id: CommandId,
    command: Command,
    /// [`UnappliedLeases::newest_setting`] at this command. Its outcome is open until that entry is applied.
    setting: u64,
}

impl UnappliedLeases {
    /// Returns the index of the next entry to add from the log of the leader of `term`. It discards the
    /// commands up to index `applied`, and all that were read in another term.
    pub fn resume(&mut self, term: u64, applied: u64) -> u64 {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
        self.forget_up_to(applied);
        self.read = self.read.max(applied);
        self.read + 1
    }

    /// Adds the entry at `at`, which holds the proposals `batch`, unless it is known. Only its lease and
    /// cluster commands are decoded.
    pub fn add_batch(&mut self, at: LogPosition, batch: &Bytes) {
        if at.index <= self.read {
            return;
        }
        self.read = at.index;
        for head in heads(batch) {
            let floor = self.floors.entry(head.id.origin).or_default();
            *floor = (head.id.session, head.low).max(*floor);
            let is_dropped = (head.id.session, head.id.seq) < *floor;
            let is_irrelevant = matches!(
                head.operation,
                Operation::Put
                    | Operation::DeleteRange
                    | Operation::Txn
                    | Operation::Compaction
                    | Operation::ClusterMemberAttrSet
            );
            if is_dropped || is_irrelevant {
                continue;
            }
            // Apply stops the member at a command that cannot be decoded.
            if let Some(Ok(proposal)) = decode_batch(&batch.slice_ref(head.frame)).next() {
                self.add(at, proposal.id, proposal.command);
            }
        }
    }

    fn add(&mut self, at: LogPosition, id: CommandId, command: Command) {
        let lease = match *command.inner() {
            Command::LeaseRevoke { expiry_term: Some(term), .. } if term != at.term => return,
            Command::LeaseGrant { ttl, .. } if ttl > LEASE_TTL_SECONDS_MAX => return,
            Command::LeaseGrant { id, .. } | Command::LeaseRevoke { id, .. } => id,
            Command::Alarm { action: AlarmAction::Get, .. } => return,
            Command::CheckpointLeases { term, ref leases } => {
                self.checkpoints_until = at.index;
                // Apply rejects the checkpoints of an earlier leader.
                if term == at.term {
                    self.checkpoints.extend(leases.iter().map(|(id, change)| (*id, (at.index, *change))));
                }
                return;
            }
            Command::SetFeatureLevel { level } => {
                (self.newest_setting, self.level) = (at.index, Some((at.index, level)));
                return;
            }
            _ => {
                self.newest_setting = at.index;
                return;
            }
        };
        if self.ids.insert(id) {
            self.order.push_back((at.index, lease));
            self.by_lease.entry(lease).or_default().push_back(Logged {
                index: at.index,
                id,
                command,
                setting: self.newest_setting,
            });
        }
    }

    /// Adds the membership entry at `at`, unless it is known.
    pub fn add_membership(&mut self, at: LogPosition) {
        if at.index > self.read {
            (self.read, self.newest_setting) = (at.index, at.index);
        }
    }

    fn forget_up_to(&mut self, applied: u64) {
        if applied >= self.checkpoints_until {
            self.checkpoints.clear();
        }
        while let Some((index, lease)) = self.order.front().copied()
            && index <= applied
        {
            self.order.pop_front();
            let commands = self.by_lease.get_mut(&lease).expect("both hold each command");
            if let Some(oldest) = commands.pop_front() {
                self.ids.remove(&oldest.id);
            }
            if commands.is_empty() {
                self.by_lease.remove(&lease);
            }
        }
    }

    /// Whether it holds a revocation of `lease`, which apply may accept or reject.
    pub fn has_revocation(&self, lease: i64) -> bool {
        let mut commands = self.by_lease.get(&lease).into_iter().flatten();
        commands.any(|logged| logged.command.operation() == Operation::LeaseRevoke)
    }

    /// Returns the feature level after the log; `None` while it holds a change that apply may accept or
    /// reject.
    pub(super) fn level(&self, state: &State) -> Option<FeatureLevel> {
        let applied = state.applied.map_or(0, |at| at.index);
        let is_open = |(index, level)| index > applied && level != state.feature_level;
        (!self.level.is_some_and(is_open)).then_some(state.feature_level)
    }

    /// Returns `None` if no later leader can find a checkpoint that shortens `lease`. Otherwise it returns
    /// the remaining TTL in seconds, or `i64::MAX` if that is open.
    pub(super) fn checkpoint(&self, state: &State, lease: i64, committed: u64) -> Option<i64> {
        if self.level(state).is_some_and(|level| level < FeatureLevel::Three) {
            return None;
        }
        let applied = state.applied.map_or(0, |at| at.index);
        match self.checkpoints.get(&lease).filter(|(index, _)| *index > applied) {
            Some((index, LeaseCheckpoint::Clear)) if *index <= committed => None,
            Some((_, LeaseCheckpoint::Remaining(seconds))) => Some(*seconds),
            Some(_) => Some(i64::MAX),
            None => state.leases.checkpoint(lease).filter(|seconds| Some(*seconds) < state.leases.ttl(lease)),
        }
    }

    /// Runs the commands about `lease` up to log index `horizon` on `state`, without changing it.
    pub(super) fn forecast(&self, state: &State, lease: i64, committed: u64, horizon: u64) -> LeaseForecast {
        use LeaseForecast::{Contested, Exists, Gone, Granted, Unknown};
        let applied = state.applied.map_or(0, |at| at.index);
        let mut forecast = state.leases.ttl(lease).map_or(Gone, Exists);
        let commands = self.by_lease.get(&lease).into_iter().flatten();
        for logged in commands.filter(|logged| logged.index > applied && logged.index <= horizon) {
            // A revocation releases the state lock while it deletes keys, and already counts as applied then.
            let may_be_running = logged.index == applied + 1 && state.settled_root.is_some();
            let is_new = state.sessions.would_admit(logged.id);
            if !is_new && !may_be_running {
                continue;
            }
            let is_committed = logged.index <= committed;
            let is_certain = is_new && is_committed && logged.setting <= applied && logged.is_accepted(state);
            forecast = match (logged.command.inner(), forecast) {
                (Command::LeaseGrant { ttl, .. }, Gone) if is_certain => Granted(*ttl),
                // No client has been told of this grant.
                (Command::LeaseGrant { .. }, Gone) if !is_committed => Gone,
                (Command::LeaseGrant { .. }, Gone) => return Unknown,
                (Command::LeaseGrant { .. }, _) | (_, Gone) => forecast,
                _ if is_certain => Gone,
                (_, Exists(ttl)) => return Contested(ttl),
                _ => return Unknown,
            };
        }
        forecast
    }
}

impl Logged {
    /// Whether the alarms, members and permissions of `state` let the command run, whichever keys the lease
    /// has.
    fn is_accepted(&self, state: &State) -> bool {
        let actor = self.command.actor();
        let is_permitted = match self.command.inner() {
            Command::LeaseRevoke { expiry_term: None, .. } => state.auth.check_root(actor).is_ok(),
            Command::LeaseGrant { .. } => state.auth.check_identified(actor).is_ok(),
            _ => true,
        };
        is_permitted
            && state.refused_by_alarm(&self.command).is_none()
            && !state.removed_members.contains(&self.id.origin)
    }
}

#[cfg(test)]
mod tests;
