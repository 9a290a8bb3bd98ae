//! [`Expiry`]: the leader's lease deadlines. It is a pure state machine: the time is an argument, and the
//! revocations to propose are returned as a list.
//!
//! Invariants: a lease whose expiry has been proposed is never renewed, because its revocation may commit at
//! any time, and the expiry is proposed again until its outcome is known. The deadlines of an earlier term
//! are discarded; apply rejects an expiry from a leader that has been replaced.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use kelson_storage::limits::LEASE_TTL_SECONDS_MAX;
use kelson_storage::{cover, mutant};
use tokio::time::Instant;

/// Delay before an expiry that was refused, or has no known outcome, is proposed again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Shortest time between two checkpoints of a lease that this leader has not renewed, unless the checkpoint
/// interval is shorter. A change of the leader extends such a lease by about this much. A lower value makes
/// idle leases write more.
const STEP_MIN: Duration = Duration::from_secs(5);

/// Number of steps into which the remaining time of a long lease is divided. A step is 5 s up to an hour, and
/// 2 min for a day.
const STEPS_MAX: u32 = 720;

/// Least time that a lease has left after an outage, in seconds, unless its TTL is shorter. Its holder needs
/// that time to find the leader.
const GRACE_SECONDS: i64 = 5;

/// The deadlines of all leases while this member leads, and the expiries that it has proposed.
#[derive(Default)]
pub(crate) struct Expiry {
    /// The term in which this member leads, or `None` if it tracks no deadlines.
    term: Option<u64>,
    /// The tracked leases. No result depends on the map's order, which keeps the simulation deterministic.
    leases: HashMap<i64, Tracked>,
    /// The time at which the expiry of each lease is next proposed.
    due: BTreeSet<(Instant, i64)>,
    /// Longest time without a renewal after which a lease gets a checkpoint; `None` if none are written.
    interval: Option<Duration>,
    /// When each lease gets its next checkpoint, unless it ends first.
    idle: BTreeSet<(Instant, i64)>,
    /// The leases that were renewed before tracking began. The store may still show their checkpoints.
    renewed_early: HashSet<i64>,
    /// The term of `renewed_early`.
    early_term: u64,
}

struct Tracked {
    deadline: Instant,
    stage: Stage,
    /// Its time in `idle`.
    idle_at: Option<Instant>,
    /// Whether this leader has tried to append a checkpoint, and not cleared it since.
    has_checkpoint: bool,
    /// Whether this leader has renewed it. Its holder is then likely to renew it again, so its checkpoint
    /// waits for the whole interval.
    is_renewed: bool,
    /// Whether a pause of this process has extended it by more than the pause, since its grant or its last
    /// renewal.
    has_had_grace: bool,
    /// The granted TTL, in seconds.
    ttl: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// In `due` at its deadline.
    Running,
    /// Proposed, waiting for the outcome; not in `due`.
    Proposed,
    /// Past its deadline but never proposed, and in `due` at this time.
    Postponed(Instant),
    /// In `due` at this time, to be proposed again.
    Retrying(Instant),
}

/// The result of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// The TTL starts again.
    Renewed,
    /// The lease's expiry is due or in flight, and its outcome decides.
    Ending,
}

impl Expiry {
    /// Creates deadlines that call for a checkpoint of each lease at the latest when it has not been renewed
    /// for `interval`.
    pub(crate) fn new(interval: Option<Duration>) -> Self {
        Self { interval, ..Self::default() }
    }

    /// Returns the term for which deadlines are tracked.
    pub(crate) fn term(&self) -> Option<u64> {
        self.term
    }

    /// Starts tracking deadlines, once this member leads `term` and has applied an entry of it. As in etcd,
    /// every lease gets its TTL, or what `checkpoints` leave of it, plus `extension`, because clients lost
    /// time finding the new leader.
    pub(crate) fn become_leader(
        &mut self,
        term: u64,
        now: Instant,
        leases: Vec<(i64, i64)>,
        checkpoints: Vec<(i64, i64)>,
        extension: Duration,
    ) {
        assert!(
            self.term.is_none_or(|former| former < term),
            "resetting deadlines within a term could renew a lease whose revocation is in flight"
        );
        self.enter_term(term);
        let remaining: HashMap<i64, i64> = checkpoints.into_iter().collect();
        let renewed_early = std::mem::take(&mut self.renewed_early);
        self.step_down();
        self.term = Some(term);
        if !leases.is_empty() {
            cover!("leader_counts_leases_afresh");
        }
        let interval = self.interval;
        let inherited = leases.into_iter().map(|(id, ttl)| {
            let is_renewed = renewed_early.contains(&id);
            let seconds = match remaining.get(&id) {
                Some(seconds) if !is_renewed => *seconds,
                _ => ttl,
            };
            let mut tracked = Tracked::new(ttl, deadline(now + extension, seconds), is_renewed);
            tracked.idle_at = tracked.next_checkpoint(interval, now);
            (id, tracked)
        });
        self.leases = inherited.collect();
        self.rebuild_queues();
    }

    /// Gives every running lease back the time `paused`, in which this process did not run and so no client
    /// could renew a lease.
    ///
    /// After the first pause since its grant or renewal, a lease has between [`GRACE_SECONDS`] and its TTL
    /// left, plus `extension`, as after a change of the leader. Later pauses add only their own length, or
    /// repeated stalls would keep an abandoned lease alive for ever.
    pub(crate) fn resume_after_pause(&mut self, now: Instant, paused: Duration, extension: Duration) {
        for tracked in self.leases.values_mut() {
            if tracked.stage == Stage::Running {
                tracked.deadline += paused;
                tracked.idle_at = tracked.idle_at.map(|at| at + paused);
                if !std::mem::replace(&mut tracked.has_had_grace, true) {
                    let least = deadline(now, tracked.ttl.min(GRACE_SECONDS));
                    let most = deadline(now, tracked.ttl);
                    tracked.deadline = tracked.deadline.max(least).min(most) + extension;
                }
            }
        }
        self.rebuild_queues();
    }

    /// Fills `due` and `idle` from `leases`. Both sets are sorted, so the order of the map has no effect.
    fn rebuild_queues(&mut self) {
        let leases = self.leases.iter();
        let waiting = leases.clone().filter(|(_, tracked)| tracked.stage != Stage::Proposed);
        self.due = waiting.map(|(id, tracked)| (tracked.due(), *id)).collect();
        self.idle = leases.filter_map(|(id, tracked)| Some((tracked.idle_at?, *id))).collect();
    }

    /// Records that this member leads `term`. Renewals of earlier terms then no longer override checkpoints,
    /// because another leader may have written newer ones.
    pub(crate) fn enter_term(&mut self, term: u64) {
        if self.early_term < term {
            self.early_term = term;
            self.renewed_early.clear();
        }
    }

    /// Discards all deadlines, because this member no longer leads.
    pub(crate) fn step_down(&mut self) {
        *self = Self::new(self.interval);
    }

    /// Records a grant. If the lease is tracked already, because it was read from the store before its grant
    /// was reported, its deadline can only move later.
    pub(crate) fn granted(&mut self, id: i64, ttl: i64, now: Instant) {
        if self.term.is_none() {
            return;
        }
        let granted_until = deadline(now, ttl);
        match self.leases.get(&id) {
            None => self.track(id, Tracked::new(ttl, granted_until, false), now),
            Some(tracked) if tracked.stage == Stage::Running && tracked.deadline < granted_until => {
                self.track(id, Tracked::new(ttl, granted_until, tracked.is_renewed), now);
            }
            Some(_) => {}
        }
    }

    /// Records a revocation.
    pub(crate) fn revoked(&mut self, id: i64) {
        self.remove(id);
    }

    /// Renews a lease that exists.
    pub(crate) fn renew(&mut self, id: i64, ttl: i64, now: Instant) -> Renewal {
        match self.leases.get(&id) {
            Some(tracked) if tracked.stage != Stage::Running || tracked.deadline <= now => {
                cover!("lease_renewal_too_late");
                Renewal::Ending
            }
            // The deadline that it gets with `become_leader` is a later one.
            _ if self.term.is_none() => {
                self.renewed_early.insert(id);
                Renewal::Renewed
            }
            _ => {
                self.track(id, Tracked::new(ttl, deadline(now, ttl), true), now);
                Renewal::Renewed
            }
        }
    }

    /// Returns the remaining time of a tracked lease.
    pub(crate) fn remaining(&self, id: i64, now: Instant) -> Option<Duration> {
        let tracked = self.leases.get(&id)?;
        Some(tracked.deadline.saturating_duration_since(now))
    }

    /// Whether any lease is tracked.
    pub(crate) fn has_leases(&self) -> bool {
        !self.leases.is_empty()
    }

    /// Returns when the next expiry is due.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|(at, _id)| *at)
    }

    /// Returns at most `room` leases whose expiry is to be proposed now. Each is followed by one
    /// [`Expiry::decided`] or [`Expiry::undecided`].
    ///
    /// A lease for which `is_contested` holds is postponed. Its id may be granted again after the revocation
    /// that is in the log, and an expiry would then end the new lease.
    pub(crate) fn due(&mut self, now: Instant, room: usize, is_contested: impl Fn(i64) -> bool) -> Vec<i64> {
        let mut proposed = Vec::new();
        while proposed.len() < room
            && let Some((at, id)) = self.due.first().copied()
            && at <= now
        {
            self.due.pop_first();
            let tracked = self.leases.get_mut(&id).expect("what is due is tracked");
            if is_contested(id) {
                let again = now + RETRY_DELAY;
                tracked.stage = match tracked.stage {
                    Stage::Retrying(_) => Stage::Retrying(again),
                    _ => Stage::Postponed(again),
                };
                self.due.insert((again, id));
                continue;
            }
            tracked.stage = Stage::Proposed;
            proposed.push(id);
        }
        proposed
    }

    /// Whether an expiry of lease `id` has been proposed and may still take effect.
    pub(crate) fn is_expiring(&self, id: i64) -> bool {
        let stage = self.leases.get(&id).map(|tracked| tracked.stage);
        matches!(stage, Some(Stage::Proposed | Stage::Retrying(_)))
    }

    /// Records that the expiry proposed in `term` was applied, or found no lease.
    pub(crate) fn decided(&mut self, id: i64, term: u64) {
        // A lease that is not marked as proposed was granted after the expiry.
        if self.is_proposed(id, term) {
            self.remove(id);
        }
    }

    /// Records that the expiry proposed in `term` was refused, or has no known outcome.
    pub(crate) fn undecided(&mut self, id: i64, term: u64, now: Instant) {
        // Mutant: an expiry whose fate is unknown is never proposed again.
        if self.is_proposed(id, term)
            && !mutant!("expiry-not-retried")
            && let Some(tracked) = self.leases.get_mut(&id)
        {
            cover!("lease_expiry_undecided");
            let again = now + RETRY_DELAY;
            tracked.stage = Stage::Retrying(again);
            self.due.insert((again, id));
        }
    }

    /// Returns at most `room` leases that are due for a checkpoint.
    pub(crate) fn idle(&self, now: Instant, room: usize) -> Vec<i64> {
        let due = self.idle.range(..=(now, i64::MAX));
        due.take(room).map(|(_, id)| *id).collect()
    }

    /// Returns the remaining TTL, in seconds and rounded up, of those of `ids` that are still due for a
    /// checkpoint in `term` and not contested. It is at least [`GRACE_SECONDS`], which apply limits to the
    /// lease's TTL. Each of them [has a checkpoint](Expiry::has_checkpoint) from now on.
    pub(crate) fn checkpoint(
        &mut self,
        term: u64,
        ids: &[i64],
        now: Instant,
        is_contested: impl Fn(i64) -> bool,
    ) -> Vec<(i64, i64)> {
        if self.term != Some(term) {
            return Vec::new();
        }
        let mut checkpoints = Vec::new();
        for &id in ids {
            let Some(tracked) = self.leases.get_mut(&id) else {
                continue;
            };
            let Some(at) = tracked.idle_at.filter(|at| *at <= now) else {
                continue;
            };
            self.idle.remove(&(at, id));
            // Counted from the due time, so that the steps do not drift. It never lies in the past, or a
            // backlog of old leases would keep newer ones from their turn forever.
            tracked.idle_at = tracked.next_checkpoint(self.interval, at).map(|next| next.max(now));
            self.idle.extend(tracked.idle_at.map(|at| (at, id)));
            if tracked.deadline > now && !is_contested(id) {
                tracked.has_checkpoint = true;
                let left = tracked.deadline - now;
                let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
                checkpoints.push((id, i64::try_from(seconds).unwrap_or(i64::MAX).max(GRACE_SECONDS)));
            }
        }
        checkpoints
    }

    /// Whether a checkpoint that this leader has written for lease `id` is in the log, or may still enter it.
    pub(crate) fn has_checkpoint(&self, id: i64) -> bool {
        self.leases.get(&id).is_some_and(|tracked| tracked.has_checkpoint)
    }

    /// Records that an entry which clears the checkpoints of `ids` was committed in `term`, at `now`.
    ///
    /// The interval until their next checkpoint starts over, because a renewal waits for each. If the
    /// clearing has taken longer than that interval, a new checkpoint would otherwise overtake the renewal,
    /// again and again.
    pub(crate) fn cleared(&mut self, term: u64, ids: &[i64], now: Instant) {
        if self.term != Some(term) {
            return;
        }
        for id in ids {
            let Some(tracked) = self.leases.get_mut(id) else {
                continue;
            };
            tracked.has_checkpoint = false;
            if let Some(at) = tracked.idle_at {
                self.idle.remove(&(at, *id));
                tracked.idle_at = tracked.next_checkpoint(self.interval, now);
                self.idle.extend(tracked.idle_at.map(|at| (at, *id)));
            }
        }
    }

    fn is_proposed(&self, id: i64, term: u64) -> bool {
        let stage = self.leases.get(&id).map(|tracked| tracked.stage);
        self.term == Some(term) && stage == Some(Stage::Proposed)
    }

    fn track(&mut self, id: i64, mut tracked: Tracked, now: Instant) {
        tracked.has_checkpoint = self.remove(id).is_some_and(|former| former.has_checkpoint);
        tracked.idle_at = tracked.next_checkpoint(self.interval, now);
        self.due.insert((tracked.deadline, id));
        self.idle.extend(tracked.idle_at.map(|at| (at, id)));
        self.leases.insert(id, tracked);
    }

    fn remove(&mut self, id: i64) -> Option<Tracked> {
        let tracked = self.leases.remove(&id)?;
        self.due.remove(&(tracked.due(), id));
        if let Some(at) = tracked.idle_at {
            self.idle.remove(&(at, id));
        }
        Some(tracked)
    }
}

impl Tracked {
    fn new(ttl: i64, deadline: Instant, is_renewed: bool) -> Self {
        Self {
            deadline,
            stage: Stage::Running,
            idle_at: None,
            has_checkpoint: false,
            is_renewed,
            has_had_grace: false,
            ttl,
        }
    }

    /// Returns the time of the first checkpoint after `since`; `None` if the lease ends first, or if there is
    /// no `interval`.
    fn next_checkpoint(&self, interval: Option<Duration>, since: Instant) -> Option<Instant> {
        let wait = if self.is_renewed {
            interval?
        } else {
            let remaining = self.deadline.saturating_duration_since(since);
            interval?.min(STEP_MIN.max(remaining / STEPS_MAX))
        };
        since.checked_add(wait).filter(|at| *at < self.deadline)
    }

    fn due(&self) -> Instant {
        match self.stage {
            Stage::Running | Stage::Proposed => self.deadline,
            Stage::Postponed(at) | Stage::Retrying(at) => at,
        }
    }
}

fn deadline(now: Instant, ttl: i64) -> Instant {
    // Mutant: an administrator who sets the clock ends leases, or makes them last.
    #[cfg(feature = "mutants")]
    let now = if mutant!("lease-on-wall-clock") { on_the_wall_clock(now) } else { now };
    // Imported data may hold a TTL that no grant would accept, and the sum must not overflow.
    now + Duration::from_secs(ttl.clamp(0, LEASE_TTL_SECONDS_MAX).unsigned_abs())
}

/// `now` as the wall clock has it, given that both agreed when this was first asked.
#[cfg(feature = "mutants")]
fn on_the_wall_clock(now: Instant) -> Instant {
    use kelson_shared::base::clock::wall_time;
    static AGREED: std::sync::OnceLock<(Instant, Duration)> = std::sync::OnceLock::new();
    let (instant, time) = AGREED.get_or_init(|| (now, wall_time()));
    *instant + wall_time().saturating_sub(*time)
}
