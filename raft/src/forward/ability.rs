//! [`Inability`]: the fact that this member cannot serve writes and linearizable reads. It performs no I/O
//! and reads no clock.
//!
//! This state is used only to send clients to other members. It never starts or prevents an election. It ends
//! at the first sign of progress.
//!
//! Time is counted in *sweeps*, the forwarder's periodic checks of its deadlines, rather than read from a
//! clock. A pause of this process then counts as one sweep, and does not look like a silent leader.
//!
//! A member that is merely busy with a long apply, a flood of requests or a backlog is able to serve. So are
//! the members of a cluster in which all disks hang: nothing is committed then, but reads work, and so do the
//! lease renewals that need not clear a checkpoint.

use std::fmt;

use tokio::sync::watch;
use tokio::time::Instant;

/// The state of a member that cannot serve writes and linearizable reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inability {
    /// What keeps the member from serving.
    pub cause: InabilityCause,
    /// When the member became unable to serve. The cause had lasted for an election timeout by then.
    pub since: Instant,
}

/// What keeps a member from serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InabilityCause {
    /// The member has no contact with a leader that a quorum follows.
    NoLeader,
    /// The member's stalled disk keeps it from applying committed entries. It still forwards lease renewals.
    StalledDisk,
    /// The member receives the leader's heartbeats, but not the committed entries that it is missing. It
    /// still forwards lease renewals.
    MissingEntries,
    /// A file of the member's data was deleted, moved or replaced, and another member leads. It still
    /// forwards lease renewals.
    MissingFiles,
}

impl fmt::Display for InabilityCause {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::NoLeader => "it has no contact with a leader that has a quorum",
            Self::StalledDisk => "its stalled disk keeps it from applying committed writes",
            Self::MissingEntries => "the leader's committed writes have not reached it",
            Self::MissingFiles => "a file of its data is missing",
        })
    }
}

/// What a member observes at one sweep.
#[derive(Clone, Copy, Debug)]
pub(super) struct Signs {
    /// When this follower last heard from a leader that it can also reach or, on the leader, when a quorum
    /// last responded.
    pub(super) contact: Option<Instant>,
    /// Whether the leader reports that it has been without contact with a quorum for an election timeout.
    pub(super) has_leader_lost_quorum: bool,
    /// Whether a file of this member is missing while another member leads, so that clients have somewhere to
    /// go.
    pub(super) follows_without_files: bool,
    /// The index of the newest applied entry.
    pub(super) applied: u64,
    /// The index up to which this member has the committed entries.
    pub(super) received: u64,
    /// The highest index that is known to be committed.
    pub(super) committed: u64,
}

/// Counts the sweeps without progress, and publishes the [`Inability`] that follows from them.
pub(super) struct Ability {
    /// The number of sweeps in an election timeout.
    sweeps_max: u32,
    contact: Option<Instant>,
    sweeps_without_contact: u32,
    applied: u64,
    sweeps_without_apply: u32,
    state: watch::Sender<Option<Inability>>,
}

impl Ability {
    /// Creates the counters. An [`Inability`] is published to `state` once its cause has lasted for
    /// `sweeps_max` sweeps.
    pub(super) fn new(sweeps_max: u32, state: watch::Sender<Option<Inability>>) -> Self {
        Self {
            sweeps_max,
            contact: None,
            sweeps_without_contact: 0,
            applied: 0,
            sweeps_without_apply: 0,
            state,
        }
    }

    /// Records one sweep. `has_stalled` returns whether the member's disk has stalled; it is called only if
    /// apply has made no progress either.
    pub(super) fn sweep(&mut self, signs: Signs, has_stalled: impl FnOnce() -> bool, now: Instant) {
        if signs.has_leader_lost_quorum {
            (self.contact, self.sweeps_without_contact) = (signs.contact, self.sweeps_max);
        } else if signs.contact > self.contact {
            (self.contact, self.sweeps_without_contact) = (signs.contact, 0);
        } else {
            self.sweeps_without_contact = self.sweeps_without_contact.saturating_add(1);
        }
        self.sweeps_without_apply = self.sweeps_without_apply.saturating_add(1);
        self.judge(signs, has_stalled, now);
    }

    /// Records that a leader has become known, which is contact with it.
    pub(super) fn leader_found(&mut self, signs: Signs, has_stalled: impl FnOnce() -> bool, now: Instant) {
        self.sweeps_without_contact = 0;
        self.judge(signs, has_stalled, now);
    }

    /// Whether the member has been without contact for an election timeout.
    pub(super) fn lacks_contact(&self) -> bool {
        self.sweeps_without_contact >= self.sweeps_max
    }

    /// Updates the count of sweeps without apply, and publishes the resulting state.
    fn judge(&mut self, signs: Signs, has_stalled: impl FnOnce() -> bool, now: Instant) {
        // Without contact, a member cannot know whether it is up to date. So the time without contact counts
        // as time without apply, and a member that turns out to be behind stays unable to serve until it
        // applies an entry.
        let is_current = signs.applied >= signs.committed && !self.lacks_contact();
        if signs.applied > self.applied || is_current {
            (self.applied, self.sweeps_without_apply) = (signs.applied, 0);
        } else if self.lacks_contact() {
            self.sweeps_without_apply = self.sweeps_without_apply.max(self.sweeps_max);
        }
        let cause = if self.lacks_contact() {
            Some(InabilityCause::NoLeader)
        } else if signs.follows_without_files {
            Some(InabilityCause::MissingFiles)
        } else if self.sweeps_without_apply < self.sweeps_max {
            None
        } else if has_stalled() {
            Some(InabilityCause::StalledDisk)
        } else {
            // If the member has committed entries to apply and its disk works, it is busy with a long entry.
            // The other members are too, so sending clients to them would not help.
            (signs.received <= signs.applied).then_some(InabilityCause::MissingEntries)
        };
        self.state.send_if_modified(|state| {
            let since = state.map_or(now, |state| state.since);
            let new = cause.map(|cause| Inability { cause, since });
            std::mem::replace(state, new) != new
        });
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::InabilityCause::{MissingEntries, MissingFiles, NoLeader, StalledDisk};
    use super::*;

    /// Returns the state after one sweep for each letter, where an election timeout is three sweeps.
    ///
    /// * `.`: all is well. `x`: there is no contact. `q`: the leader has lost its quorum. `d`: the disk is
    ///   stalled, and nothing waits to be applied.
    /// * `b`: committed entries wait. `s`: they wait, and the disk is stalled. `a`: as `s`, but one of them
    ///   is applied.
    /// * `m`: committed entries are missing. `f`: a file is missing.
    fn after(history: &str) -> Option<InabilityCause> {
        let (state, published) = watch::channel(None);
        let (mut ability, mut now) = (Ability::new(3, state), Instant::now());
        let (mut contact, mut applied) = (None, 0);
        for letter in history.chars() {
            now += Duration::from_millis(100);
            if letter != 'x' {
                contact = Some(now);
            }
            applied += u64::from(letter == 'a');
            let signs = Signs {
                contact,
                has_leader_lost_quorum: letter == 'q',
                follows_without_files: letter == 'f',
                applied,
                received: applied + u64::from("bsa".contains(letter)),
                committed: applied + u64::from("bsam".contains(letter)),
            };
            ability.sweep(signs, || "dsa".contains(letter), now);
        }
        published.borrow().map(|state| state.cause)
    }

    #[test]
    fn only_a_lasting_cause_counts_and_the_first_progress_ends_it() {
        for (history, expected) in [
            (".xx", None),
            (".xxx", Some(NoLeader)),
            (".xxxxxx.", None),
            (".xxxxxx.xx", None),
            (".q", Some(NoLeader)),
            (".qx", Some(NoLeader)),
            (".q.", None),
            (".dddddd", None),
            (".bbbbbb", None),
            (".ss", None),
            (".sss", Some(StalledDisk)),
            (".bbbs", Some(StalledDisk)),
            (".ssssa", None),
            (".ssassass", None),
            (".ssssb", None),
            (".mm", None),
            (".mmm", Some(MissingEntries)),
            (".mmmb", None),
            (".xxxm", Some(MissingEntries)),
            (".xxxma", None),
            (".f", Some(MissingFiles)),
            (".ffff.", None),
        ] {
            assert_eq!(after(history), expected, "{history}");
        }
    }
}
