//! What each command does to the [`State`]. Nothing here knows a clock, chance, or which member this is.

mod cluster;
pub mod compare;
pub(super) mod key_hints;
mod kv;
mod lease;
mod txn;

use std::sync::Arc;

use super::outcome::{Applied, EventBatch, Outcome};
use super::response::Responder;
use super::state::State;
use crate::command::{AlarmKind, Command, CommandId, Proposal};
use crate::error::{Fault, Rejected};
use crate::mutant;
use crate::revision::Revision;

/// What a command did that others must be told.
pub(super) enum Effect {
    /// The changes of one revision.
    Events(Arc<EventBatch>),
    /// The outcome of a command.
    Outcome(CommandId, Outcome),
    /// A lease was granted.
    LeaseGranted { id: i64, ttl: i64 },
    /// A lease is gone.
    LeaseRevoked { id: i64 },
}

/// An answer of every replica, or this member's own failure.
type Executed<T> = Result<Result<T, Rejected>, Fault>;

impl State {
    /// Applies one command that came in an entry of `term`.
    pub fn apply(
        &mut self,
        proposal: Proposal,
        term: u64,
        mut responder: Responder<'_>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Fault> {
        let Proposal { id, low, command } = proposal;
        // M41: a command that was sent again to the next leader happens twice.
        let admitted = self.sessions.admit(id, low) || mutant!("M41");
        self.hash.add_command(id, low, admitted);
        if !admitted {
            crate::cover!("apply_second_copy_dropped");
            return Ok(());
        }
        let before = self.revision;
        let result = match self.refused_by_alarm(&command) {
            Some(rejected) => Err(rejected),
            None => self.execute(command, term, &mut responder, effects)?,
        };
        if let Some(events) = self.finish_revision() {
            effects.push(Effect::Events(events));
        }
        assert!(
            result.is_ok() || self.revision == before,
            "a rejected command changed something"
        );
        assert!(self.revision >= before, "revision went back");
        let outcome = Outcome {
            revision: self.revision,
            term,
            result: result.map(|applied| responder.finish(self, applied)),
        };
        effects.push(Effect::Outcome(id, outcome));
        Ok(())
    }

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
            Command::Alarm {
                action,
                member,
                alarm,
            } => Ok(Ok(Applied::Alarm(self.alarm(action, member, alarm)))),
            Command::PublishMember {
                id,
                name,
                client_urls,
            } => Ok(self.publish(id, name, client_urls)),
            Command::ClusterVersion { version } => {
                self.hash
                    .replace_version(self.cluster_version.as_deref(), Some(&version));
                self.cluster_version = Some(version);
                Ok(Ok(Applied::Done))
            }
        }
    }

    /// What active alarms forbid (API specification 8.8).
    fn refused_by_alarm(&self, command: &Command) -> Option<Rejected> {
        if self.alarms.is_empty() {
            return None;
        }
        let (grows, changes) = match command {
            Command::Put(_) | Command::LeaseGrant { .. } => (true, true),
            Command::Txn(txn) => (compare::has_put(txn), !compare::is_read_only(txn)),
            Command::DeleteRange(_) | Command::LeaseRevoke { .. } | Command::Compact { .. } => (false, true),
            Command::Alarm { .. } | Command::PublishMember { .. } | Command::ClusterVersion { .. } => {
                (false, false)
            }
        };
        let active = |kind| self.alarms.iter().any(|(_, active)| *active == kind);
        if changes && active(AlarmKind::Corrupt) {
            return Some(Rejected::Corrupt);
        }
        if grows && active(AlarmKind::NoSpace) {
            crate::cover!("nospace_refused_at_apply");
            return Some(Rejected::NoSpace);
        }
        None
    }

    /// Where the next change will stand.
    fn next_revision(&self) -> Revision {
        let sub = u32::try_from(self.events.len()).expect("a request has far fewer changes than 2^32");
        Revision::new(self.revision + 1, sub)
    }

    /// Ends the revision under way, if anything changed.
    fn finish_revision(&mut self) -> Option<Arc<EventBatch>> {
        if self.events.is_empty() {
            return None;
        }
        self.revision += 1;
        Some(Arc::new(EventBatch {
            revision: self.revision,
            events: std::mem::take(&mut self.events),
        }))
    }
}
