//! Decides which data a stopped etcd cluster adopts, and what each member does next. No I/O.
//!
//! The voter with the greatest last term and index has every committed entry (Raft thesis 3.6.1). A quorum of
//! responses would find such a member too, but two quorums could find different ones, whose uncommitted
//! entries differ. So nothing is converted until *all* voters wait.
//!
//! Each member then brings its data to the end of that log. The keys that most voters have win. The voters
//! with exactly the most common state among those install it; the others give up their data only once one of
//! them runs.
//!
//! A running member may be left over from an earlier move, since which etcd has accepted writes. So an
//! adoption records where each voter's log ended, and a member follows it only if the logs of all waiting
//! voters still end there.
//!
//! If two versions of the keys are equally common, nothing is adopted. A member that cannot replay the
//! entries that it lacks is not counted. So if two members of three lag that far, the third decides alone,
//! even if its data is corrupt. etcd 3.4 stores a different hash of the same password on each member, and all
//! members but one then receive a snapshot.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kelson_proto::peer::{AdoptionReply, LogId};
use kelson_raft::import::exchange::has_considered;
use kelson_storage::revision::LogPosition;

use super::convert::{Adopted, Start};

/// Why a member does not follow an adoption of other logs, and the remedy.
const EARLIER_MIGRATION: &str = "it runs Kelson on the data of an earlier move; stop it, start etcd on the other members, replace \
                            that member there, and move again; but if a quorum serves on Kelson, replace this member instead";

/// Why a member does not follow an adoption that may be of other logs, and the remedies.
const UNPROVEN_MIGRATION: &str = "it runs Kelson on data that an older release has adopted, possibly in an earlier move; if that \
                             cluster is the current one, replace this member in it, and otherwise replace that member in etcd's";

/// The result of one round of requests.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Convert the data, and bring it to `end` of the log of member `owner`.
    Prepare {
        end: LogPosition,
        owner: u64,
    },
    /// Announce the installation, and ask again. Of two members that decide differently, one then sees the
    /// other.
    Claim,
    Proceed(Start),
    /// The members that this one waits for, and why.
    Wait(Vec<(u64, String)>),
    /// No member has usable data.
    Refuse(String),
}

/// Decides for the waiting member `own`. `peers` has the report of each other voter in this round, or why
/// there is none. Reports of earlier rounds must not be reused, because etcd may have run on those members
/// since.
///
/// `have_waited` has the members that waited in an earlier round of this process, and so take part in the
/// same move.
pub(super) fn decide(
    own: &AdoptionReply,
    peers: &[(u64, Result<AdoptionReply, String>)],
    have_waited: &BTreeSet<u64>,
) -> Decision {
    let is_voter = own.voters.contains(&own.member_id);
    let mut voters: Vec<_> = is_voter.then_some(own).into_iter().collect();
    let mut reasons = Vec::new();
    let mut running = Vec::new();
    for (id, report) in peers {
        let reason = match report {
            Err(error) => format!("it is down or still runs etcd ({error})"),
            Ok(reply) if (reply.cluster_id, reply.member_id) != (own.cluster_id, *id) => {
                format!("member {:x} of cluster {:x} responds at its URL", reply.member_id, reply.cluster_id)
            }
            Ok(reply) if reply.is_waiting && reply.voters != own.voters => {
                "it lists other voters; run etcd on all members until they agree".to_owned()
            }
            Ok(reply) => {
                if reply.is_waiting { &mut voters } else { &mut running }.push(reply);
                continue;
            }
        };
        reasons.push((*id, reason));
    }
    for peer in running {
        let id = peer.member_id;
        match follow(own, &voters, peer, have_waited.contains(&id)) {
            Ok(decision) => return decision,
            Err(reason) => reasons.push((id, reason.to_owned())),
        }
    }
    // The most recent log comes first, and the lowest id among equal logs.
    voters.sort_by_key(|voter| (Reverse(position(voter.log_end)), voter.member_id));
    match voters.first().and_then(|best| position(best.log_end)) {
        Some(end) if reasons.is_empty() => choose(own, &voters, end),
        _ => Decision::Wait(reasons),
    }
}

/// Decides how to follow the adoption of the running `peer`, or returns why not to. `voters` are those that
/// wait.
fn follow(
    own: &AdoptionReply,
    voters: &[&AdoptionReply],
    peer: &AdoptionReply,
    has_waited: bool,
) -> Result<Decision, &'static str> {
    let end = position(peer.log_end).ok_or(
        "it runs Kelson on data that is not from this etcd cluster's log; go back to etcd on it, and let it catch up",
    )?;
    let is_considered = |(id, at): (u64, LogPosition)| has_considered(peer, id, at).unwrap_or(at <= end);
    if !log_ends(voters).into_iter().all(is_considered) {
        return Err(EARLIER_MIGRATION);
    }
    let recorded = peer.log_ends.iter();
    let adopted = Adopted {
        end,
        state: peer.state,
        log_ends: recorded.filter_map(|(id, at)| Some((*id, position(Some(*at))?))).collect(),
    };
    if adopted.state.is_some() && state_at(own, end) == adopted.state {
        return Ok(Decision::Proceed(Start::Own(adopted)));
    }
    // No adoption needs the log of a learner, because what only a learner has was never committed.
    let is_learner = !own.voters.contains(&own.member_id);
    if !adopted.log_ends.is_empty() || has_waited || is_learner {
        return Ok(Decision::Proceed(Start::Empty(adopted)));
    }
    // Only an equal state can show that the adoption is of this member's data.
    let is_comparable = adopted.state.is_some() && position(own.at) != Some(end);
    let owner = voters.iter().find(|voter| is_comparable && position(voter.log_end) == Some(end));
    let owner = owner.ok_or(UNPROVEN_MIGRATION)?.member_id;
    Ok(Decision::Prepare { end, owner })
}

fn log_ends(voters: &[&AdoptionReply]) -> BTreeMap<u64, LogPosition> {
    let end = |voter: &&AdoptionReply| Some((voter.member_id, position(voter.log_end)?));
    voters.iter().filter_map(end).collect()
}

/// Decides once all `voters` wait. The first has the most recent log, which ends at `end`.
fn choose(own: &AdoptionReply, voters: &[&AdoptionReply], end: LogPosition) -> Decision {
    let wait_for = |voters: &[&AdoptionReply], why: &str| {
        let others = voters.iter().map(|voter| voter.member_id);
        let others = others.filter(|id| *id != own.member_id);
        Decision::Wait(others.map(|id| (id, why.to_owned())).collect())
    };
    let log_ends = log_ends(voters);
    let is_prepared = |report: &AdoptionReply| position(report.at) == Some(end);
    if !is_prepared(own) {
        let owner = voters[0].member_id;
        return Decision::Prepare { end, owner };
    }
    let busy: Vec<_> = voters.iter().copied().filter(|voter| !is_prepared(voter)).collect();
    if !busy.is_empty() {
        return wait_for(&busy, "it converts its data");
    }
    let votes = |report: &AdoptionReply| {
        let content = report.content;
        voters.iter().filter(|voter| content.is_some() && voter.content == content).count()
    };
    let most = voters.iter().map(|voter| votes(voter)).max().unwrap_or(0);
    let holders: Vec<_> = voters.iter().copied().filter(|voter| votes(voter) == most).collect();
    if most == 0 {
        return Decision::Refuse("no member could convert its data; the logs above say why".to_owned());
    }
    if holders.len() > most {
        return wait_for(
            voters,
            "the members' keys differ, and no version has a majority; run etcd again, compare `kelson endpoint hashkv`, \
             and replace the damaged member",
        );
    }
    let states = holders.iter().map(|holder| holder.state);
    let rarity = |state: &Option<u64>| Reverse(states.clone().filter(|other| other == state).count());
    let chosen = states.clone().min_by_key(rarity).flatten();
    let is_rival = |voter: &&AdoptionReply| voter.is_installing && voter.state != chosen;
    let is_holder = holders.iter().any(|holder| holder.member_id == own.member_id);
    let may_lead = is_holder && own.state == chosen && !voters.iter().any(is_rival);
    let own_state = if may_lead { chosen } else { None };
    match own_state {
        Some(state) if own.is_installing => {
            Decision::Proceed(Start::Own(Adopted { end, state: Some(state), log_ends }))
        }
        Some(_) => Decision::Claim,
        None => wait_for(&holders, "it has the data that most members have, and starts first"),
    }
}

/// Returns the rolling hash of the member's converted data, if that is at `end`.
fn state_at(report: &AdoptionReply, end: LogPosition) -> Option<u64> {
    if position(report.at) != Some(end) {
        return None;
    }
    report.state
}

fn position(id: Option<LogId>) -> Option<LogPosition> {
    id.map(|LogId { term, index }| LogPosition { term, index })
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: LogPosition = LogPosition { term: 3, index: 5 };

    fn waiting(member_id: u64, term: u64, index: u64) -> AdoptionReply {
        AdoptionReply {
            cluster_id: 9,
            member_id,
            is_waiting: true,
            log_end: Some(LogId { term, index }),
            voters: vec![1, 2, 3],
            ..AdoptionReply::default()
        }
    }

    /// A member at [`END`] with the digests `(content, state)`.
    fn prepared(member_id: u64, digests: Option<(u64, u64)>) -> AdoptionReply {
        let mut report = waiting(member_id, END.term, END.index);
        report.at = report.log_end;
        (report.content, report.state) = digests.unzip();
        report
    }

    fn changed(mut report: AdoptionReply, change: impl FnOnce(&mut AdoptionReply)) -> AdoptionReply {
        change(&mut report);
        report
    }

    fn running(report: AdoptionReply) -> AdoptionReply {
        changed(report, |report| report.is_waiting = false)
    }

    /// Member 2, which runs on an adoption of state 70 at [`END`], with these ends of the logs of members 1
    /// to 3.
    fn adopter(ends: &[(u64, u64)]) -> AdoptionReply {
        let ends = ends.iter().map(|&(term, index)| LogId { term, index });
        changed(running(prepared(2, Some((7, 70)))), |report| report.log_ends = (1..).zip(ends).collect())
    }

    fn adopted(ends: &[(u64, u64)]) -> Adopted {
        let ends = ends.iter().map(|&(term, index)| LogPosition { term, index });
        Adopted { end: END, state: Some(70), log_ends: (1..).zip(ends).collect() }
    }

    fn with(own: &AdoptionReply, others: &[AdoptionReply]) -> Decision {
        after_waiting(own, others, &[])
    }

    fn after_waiting(own: &AdoptionReply, others: &[AdoptionReply], have_waited: &[u64]) -> Decision {
        let report = |id| others.iter().find(|other| other.member_id == id).cloned().ok_or_else(String::new);
        let peers = (1..=3).filter(|id| *id != own.member_id);
        let peers: Vec<_> = peers.map(|id| (id, report(id))).collect();
        decide(own, &peers, &have_waited.iter().copied().collect())
    }

    fn waits_for(decision: Decision) -> Vec<u64> {
        match decision {
            Decision::Wait(reasons) => reasons.into_iter().map(|(id, _)| id).collect(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn every_member_prepares_the_most_recent_log() {
        for (logs, owner) in [([(2, 9), (3, 5), (3, 4)], 2), ([(3, 4), (3, 5), (3, 5)], 2), ([(3, 5); 3], 1)]
        {
            let all: Vec<_> = (1..).zip(logs).map(|(id, (term, index))| waiting(id, term, index)).collect();
            for own in all.iter().chain([&waiting(4, 9, 9)]) {
                assert_eq!(with(own, &all), Decision::Prepare { end: END, owner });
            }
        }
    }

    #[test]
    fn every_voter_must_wait_and_agree() {
        let (own, second, third) = (waiting(1, 5, 5), waiting(2, 1, 1), waiting(3, 1, 1));
        assert_eq!(waits_for(with(&own, std::slice::from_ref(&second))), [3]);
        for third in [
            changed(third.clone(), |third| third.cluster_id = 8),
            changed(third.clone(), |third| third.voters.push(4)),
            changed(running(third), |third| third.log_end = None),
        ] {
            assert_eq!(waits_for(with(&own, &[second.clone(), third])), [3]);
        }
    }

    #[test]
    fn only_the_members_with_the_most_common_keys_install_theirs() {
        let (good, bad, other) = (Some((7, 70)), Some((8, 80)), Some((9, 90)));
        for (digests, expected) in [
            ([good, good, good], vec![1, 2, 3]),
            ([bad, good, good], vec![2, 3]),
            ([None, None, good], vec![3]),
            ([good, Some((7, 71)), good], vec![1, 3]),
            ([Some((7, 71)), good, good], vec![2, 3]),
            ([bad, good, None], vec![]),
            ([bad, good, other], vec![]),
        ] {
            let all: Vec<_> = (1..).zip(digests).map(|(id, digests)| prepared(id, digests)).collect();
            let claims = all.iter().filter(|own| with(own, &all) == Decision::Claim);
            let claims: Vec<_> = claims.map(|own| own.member_id).collect();
            assert_eq!(claims, expected, "{digests:?}");
            assert!(matches!(with(&prepared(4, good), &all), Decision::Wait(_)), "a learner");
        }
        let none: Vec<_> = (1..=3).map(|id| prepared(id, None)).collect();
        assert!(matches!(with(&none[0], &none), Decision::Refuse(_)));
        assert_eq!(waits_for(with(&prepared(1, good), &[prepared(2, good), waiting(3, 1, 1)])), [3]);
    }

    #[test]
    fn a_claim_yields_to_another_state_that_is_being_installed() {
        let claiming =
            |id, state| changed(prepared(id, Some((7, state))), |report| report.is_installing = true);
        let (own, third) = (claiming(1, 70), prepared(3, Some((7, 70))));
        let start = Start::Own(adopted(&[(3, 5); 3]));
        assert_eq!(with(&own, &[claiming(2, 70), third.clone()]), Decision::Proceed(start));
        assert!(matches!(with(&own, &[claiming(2, 71), third]), Decision::Wait(_)));
    }

    #[test]
    fn one_running_peer_suffices_if_it_has_recorded_the_logs_of_the_waiting_voters() {
        let ends = [(2, 9), (3, 5), (3, 5)];
        let peers = [adopter(&ends)];
        for own in [waiting(1, 2, 9), waiting(4, 3, 6), prepared(3, Some((8, 80)))] {
            assert_eq!(with(&own, &peers), Decision::Proceed(Start::Empty(adopted(&ends))));
        }
        for own in [3, 4].map(|id| prepared(id, Some((7, 70)))) {
            assert_eq!(with(&own, &peers), Decision::Proceed(Start::Own(adopted(&ends))));
        }
    }

    #[test]
    fn a_member_of_an_earlier_migration_neither_takes_data_nor_ends_a_process() {
        let ends = [(3, 5); 3];
        // etcd has run since, or was restored to a shorter log.
        for (term, index) in [(4, 6), (3, 6), (3, 4), (2, 5)] {
            let peers = [adopter(&ends), waiting(3, term, index)];
            for own in [waiting(3, term, index), waiting(1, 3, 5), waiting(4, 3, 5)] {
                let Decision::Wait(reasons) = after_waiting(&own, &peers, &[2]) else {
                    panic!("{own:?} does not wait");
                };
                assert!(reasons.contains(&(2, EARLIER_MIGRATION.to_owned())));
            }
        }
        let current = changed(adopter(&ends), |report| report.member_id = 3);
        assert_eq!(
            with(&waiting(1, 3, 5), &[adopter(&[(1, 1); 3]), current]),
            Decision::Proceed(Start::Empty(adopted(&ends)))
        );
    }

    #[test]
    fn an_adoption_without_log_ends_is_followed_after_its_wait_or_with_an_equal_state() {
        let (old, empty) = ([adopter(&[])], Decision::Proceed(Start::Empty(adopted(&[]))));
        assert_eq!(after_waiting(&waiting(1, 2, 9), &old, &[2]), empty);
        assert_eq!(with(&waiting(4, 3, 6), &old), empty);
        assert_eq!(waits_for(after_waiting(&waiting(1, 4, 5), &old, &[2])), [3, 2]);
        for own in [waiting(1, 2, 9), prepared(1, Some((8, 80))), prepared(1, None)] {
            assert_eq!(waits_for(with(&own, &old)), [3, 2]);
        }
        assert_eq!(with(&waiting(1, 3, 5), &old), Decision::Prepare { end: END, owner: 1 });
        assert_eq!(
            with(&waiting(1, 2, 9), &[adopter(&[]), waiting(3, 3, 5)]),
            Decision::Prepare { end: END, owner: 3 }
        );
        assert_eq!(with(&prepared(1, Some((7, 70))), &old), Decision::Proceed(Start::Own(adopted(&[]))));
    }
}
