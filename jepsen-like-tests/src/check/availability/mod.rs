//! Availability checker: a connected quorum keeps serving during a fault, whatever is wrong with the other
//! members.
//!
//! Take any period of [`BOUND`] in which a quorum of voters has healthy disks and healthy links to each
//! other. In that period, each of those members must serve a put, a linearizable read and a lease renewal. A
//! lease that is renewed on time through one of them must not expire. Time without any quorum does not count
//! against the lease. The checker assumes that every member receives such calls all the time.
//!
//! A healthy replica that is linked to the leader must serve within the same bound. No fault of a replica
//! excuses a voter.
//!
//! Members with slow disks must still serve, but may take longer. So the run is first checked with all slow
//! disks counted as failed. It is then checked again for each fsync duration that occurs. Disks up to that
//! duration count as healthy, and [`slow_allowance`] extends the period.
//!
//! There are two limits, as in etcd:
//!
//! * Members do not relay for each other. Where a partial partition leaves several members that can lead, it
//!   is enough that one of them and all healthy members linked to it are served.
//! * A member whose apply is slow must serve only renewals.

mod condition;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use self::condition::{Condition, Members};
use crate::check::{Verdict, seconds};
use crate::history::{Operation, Request, Response};

/// Nanoseconds in a second.
const SECOND: u64 = 1_000_000_000;

/// Longest time for which a member of a connected quorum may serve nothing, in nanoseconds.
pub const BOUND: u64 = 10 * SECOND;

/// Fsyncs in a row that an outage on slow disks may last: one in progress, the candidate's vote, the voter's,
/// the committed vote on the leader and on the follower, the first entry, and two each for a probe and for
/// catching up.
const OUTAGE_FSYNCS: u64 = 10;

/// Round trips that an outage on slow disks may last: those of a failover, and two for a forwarded probe.
const OUTAGE_ROUND_TRIPS: u64 = 10;

/// Returns what is added to [`BOUND`] where the quorum needs slow disks. All times are in nanoseconds.
pub fn slow_allowance(fsync: u64, round_trip: u64) -> u64 {
    OUTAGE_FSYNCS * fsync + OUTAGE_ROUND_TRIPS * round_trip
}

/// What happened to a cluster whose voters did not change.
#[derive(Clone, Debug)]
pub struct Run {
    /// The voters.
    pub voters: Members,
    /// The replicas, which serve clients and count towards no quorum.
    pub replicas: Members,
    /// Longest round trip between two members, in nanoseconds.
    pub round_trip: u64,
    /// Each condition with its start in nanoseconds, in order. Nothing is required before the first.
    pub conditions: Vec<(u64, Condition)>,
    /// When the clients stopped, in nanoseconds.
    pub end: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Service {
    Write,
    LinearizableRead,
    Renewal,
}

/// What a period requires.
struct Obligation {
    /// All faults of the period.
    faults: Condition,
    /// The members of one of these sets must be served.
    choices: Vec<Members>,
}

impl Run {
    /// Returns the run with the disks whose fsyncs take more than `fsync` nanoseconds counted as bad.
    fn tolerating(&self, fsync: u64) -> Self {
        let mut run = self.clone();
        for (_, condition) in &mut run.conditions {
            *condition = condition.tolerating(fsync);
        }
        run
    }

    /// Returns what the period from `from` to `until` requires, if anything. Only the conditions that
    /// `counts` accepts are considered.
    fn obligation(&self, from: u64, until: u64, counts: impl Fn(&Condition) -> bool) -> Option<Obligation> {
        let first = self.conditions.partition_point(|(start, _)| *start <= from).checked_sub(1)?;
        let during = || {
            let conditions = self.conditions[first..].iter();
            conditions
                .take_while(|(start, _)| *start < until)
                .map(|(_, condition)| condition)
                .filter(|condition| counts(condition))
        };
        let mut faults = Condition::default();
        during().for_each(|condition| faults.add(condition));
        if until > self.end || !faults.has_connected_quorum(&self.voters) {
            return None;
        }
        let mut choices: Vec<Members> = during()
            .flat_map(|condition| condition.served_by_each_leader(&self.voters, &self.replicas))
            .collect();
        for members in &mut choices {
            members.retain(|member| faults.is_healthy(*member));
        }
        Some(Obligation { faults, choices })
    }
}

/// Checks `operations`, which are in the order of their calls. Also returns the number of periods with a
/// fault in which service was required; one period starts each second.
pub fn check(operations: &[Operation], run: &Run) -> (Verdict, u64) {
    let mut served: BTreeMap<(u32, Service), Vec<&Operation>> = BTreeMap::new();
    for operation in operations.iter().filter(|operation| operation.response().is_some()) {
        let service = match &operation.request {
            Request::Put(_) => Service::Write,
            Request::Range(range) if !range.serializable => Service::LinearizableRead,
            Request::LeaseKeepAlive(_) => Service::Renewal,
            _ => continue,
        };
        if let Some(member) = operation.member {
            served.entry((member, service)).or_default().push(operation);
        }
    }
    let conditions = run.conditions.iter();
    let fsyncs = conditions.flat_map(|(_, condition)| condition.slow_disks.values().copied());
    let (mut findings, mut lost, mut checked) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
    for fsync in fsyncs.chain([0]).collect::<BTreeSet<u64>>() {
        let run = run.tolerating(fsync);
        let bound = match fsync {
            0 => BOUND,
            _ => BOUND + slow_allowance(fsync, run.round_trip),
        };
        let mut from = 0;
        while from + bound <= run.end {
            // A period without a slow disk is checked against the shortest bound only.
            let obligation = run
                .obligation(from, from + bound, |_| true)
                .filter(|obligation| fsync == 0 || !obligation.faults.slow_disks.is_empty());
            let outage =
                obligation.as_ref().and_then(|obligation| outage(&served, obligation, from, from + bound));
            if obligation.is_some_and(|obligation| obligation.faults != Condition::default()) {
                checked.insert(from);
            }
            from += if outage.is_some() { bound } else { SECOND };
            findings.extend(outage);
        }
        lost.extend(lost_leases(operations, &run));
    }
    findings.extend(lost.into_values());
    (Verdict::from_findings(&findings), checked.len() as u64)
}

/// Describes what was not served from `from` to `until`, for the choice that comes closest.
fn outage(
    served: &BTreeMap<(u32, Service), Vec<&Operation>>,
    obligation: &Obligation,
    from: u64,
    until: u64,
) -> Option<String> {
    let is_met = |(member, service): &(u32, Service)| {
        let calls = served.get(&(*member, *service)).map_or(&[][..], Vec::as_slice);
        let later = &calls[calls.partition_point(|operation| operation.call < from)..];
        let is_excused = *service != Service::Renewal && obligation.faults.busy.contains(member);
        is_excused || later.iter().any(|operation| operation.ret <= until)
    };
    let missing = |members: &Members| -> Vec<(u32, Service)> {
        let services = [Service::Write, Service::LinearizableRead, Service::Renewal];
        let needed = members.iter().flat_map(|member| services.map(|service| (*member, service)));
        needed.filter(|need| !is_met(need)).collect()
    };
    let missing = obligation.choices.iter().map(missing).min_by_key(Vec::len)?;
    (!missing.is_empty()).then(|| {
        format!(
            "from {} to {} a quorum was connected, but these members served no such call: {missing:?}; {:?}",
            seconds(from),
            seconds(until),
            obligation.faults
        )
    })
}

/// Describes, by id, each lease that expired although it was renewed on time through a member that had to
/// serve whenever there was a quorum.
fn lost_leases(operations: &[Operation], run: &Run) -> BTreeMap<i64, String> {
    let mut renewals: BTreeMap<(i64, u32), Vec<&Operation>> = BTreeMap::new();
    let mut revoked = Vec::new();
    for operation in operations {
        match (&operation.request, operation.member) {
            (Request::LeaseKeepAlive(lease), Some(member)) => {
                renewals.entry((lease.id, member)).or_default().push(operation);
            }
            (Request::LeaseRevoke(lease), _) => revoked.push(lease.id),
            _ => {}
        }
    }
    let ttl = |operation: &Operation| match operation.response() {
        Some(Response::LeaseKeepAlive(renewal)) => Some(renewal.ttl.max(0) as u64 * SECOND),
        _ => None,
    };
    let lost = |((id, member), calls): ((i64, u32), Vec<&Operation>)| {
        let last = calls.iter().rposition(|call| ttl(call) > Some(0))?;
        let calls = &calls[last..];
        let calls = &calls[..=calls.iter().position(|call| ttl(call) == Some(0))?];
        let (renewed, gone) = (calls.first()?, calls.last()?);
        // etcd's client renews after a third of the TTL.
        let interval = ttl(renewed)? / 3;
        let is_on_time = calls.windows(2).all(|pair| pair[1].call - pair[0].call <= interval);
        let has_quorum = |condition: &Condition| !condition.has_lost_quorum(&run.voters);
        let obligation = run.obligation(renewed.call, gone.ret, has_quorum)?;
        let had_to_serve = obligation.choices.iter().all(|members| members.contains(&member));
        (is_on_time && had_to_serve && !revoked.contains(&id)).then(|| {
            let finding = format!(
                "lease {id} was renewed on time through member {member}, last with success at {}, and was gone at {}; {:?}",
                seconds(renewed.call),
                seconds(gone.ret),
                obligation.faults
            );
            (id, finding)
        })
    };
    renewals.into_iter().filter_map(lost).collect()
}
