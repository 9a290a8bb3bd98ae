//! Decides which member of a stopped etcd cluster converts its data. No I/O.
//!
//! The voter with the greatest last term and index has every committed entry (Raft thesis 3.6.1). A quorum of
//! responses would find such a member too, but two quorums could find different ones, whose uncommitted entries
//! differ. So a member becomes the source only when *all* other voters wait with an older log, and the others
//! give up their data only once the source has converted.

use std::cmp::Reverse;

use kelson_proto::peer::AdoptionReply;
use kelson_storage::revision::LogPosition;

/// What a member makes of etcd's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It converts a fresh restore, as every other member does.
    Restored,
    /// It converts its data for the whole cluster.
    Source,
    /// It starts empty, because the source has converted a log that ended at this position.
    Receiver(LogPosition),
}

/// The result of one round of requests.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Proceed(Role),
    /// The members that this one waits for, and why.
    Wait(Vec<(u64, String)>),
    /// Going on would lose writes.
    Refuse(String),
}

/// Decides for the waiting member `own`. `peers` has the reply of each other voter in this round, or why there is
/// none. Replies of earlier rounds must not be reused, because etcd may have run on those members since.
pub(super) fn decide(own: &AdoptionReply, peers: &[(u64, Result<AdoptionReply, String>)]) -> Decision {
    let is_voter = own.voters.contains(&own.member_id);
    let mut reasons = Vec::new();
    let mut best = is_voter.then(|| rank(own));
    for (id, reply) in peers {
        let reason = match reply {
            Err(error) => format!("it is down or still runs etcd ({error})"),
            Ok(reply) if (reply.cluster_id, reply.member_id) != (own.cluster_id, *id) => {
                format!("member {:x} of cluster {:x} responds at its URL", reply.member_id, reply.cluster_id)
            }
            Ok(reply) if reply.is_waiting && reply.voters != own.voters => {
                "it lists other voters; run etcd on all members until they agree".to_owned()
            }
            Ok(reply) if reply.is_waiting => {
                best = best.max(Some(rank(reply)));
                continue;
            }
            Ok(reply) => match log_end(reply) {
                None => "it runs Kelson on data that is not from this etcd cluster's log; go back to etcd on it, and \
                         let it catch up"
                    .to_owned(),
                // What only a learner has was never committed.
                Some(end) if is_voter && log_end(own) > Some(end) => {
                    return Decision::Refuse(format!(
                        "this member's etcd log is more recent than the one that member {id:x} has adopted, so etcd \
                         has run since; go back to etcd on all members, and move them again"
                    ));
                }
                Some(end) => return Decision::Proceed(Role::Receiver(end)),
            },
        };
        reasons.push((*id, reason));
    }
    match best {
        Some((_, Reverse(id))) if reasons.is_empty() && id == own.member_id => {
            Decision::Proceed(Role::Source)
        }
        Some((_, Reverse(id))) if reasons.is_empty() => Decision::Wait(vec![(
            id,
            "it has the most recent log, and converts its data".to_owned(),
        )]),
        _ => Decision::Wait(reasons),
    }
}

/// Orders members by their logs, and those with equal logs by their lowest id.
fn rank(member: &AdoptionReply) -> (Option<LogPosition>, Reverse<u64>) {
    (log_end(member), Reverse(member.member_id))
}

fn log_end(member: &AdoptionReply) -> Option<LogPosition> {
    member.log_end.map(|end| LogPosition {
        term: end.term,
        index: end.index,
    })
}

#[cfg(test)]
mod tests {
    use kelson_proto::peer::LogId;

    use super::*;

    fn waiting(member_id: u64, term: u64, index: u64) -> AdoptionReply {
        let log_end = Some(LogId { term, index });
        AdoptionReply {
            cluster_id: 9,
            member_id,
            is_waiting: true,
            log_end,
            voters: vec![1, 2, 3],
        }
    }

    fn running(reply: AdoptionReply) -> AdoptionReply {
        AdoptionReply {
            is_waiting: false,
            voters: Vec::new(),
            ..reply
        }
    }

    fn with(own: &AdoptionReply, others: &[AdoptionReply]) -> Decision {
        let reply = |id| {
            others
                .iter()
                .find(|other| other.member_id == id)
                .cloned()
                .ok_or_else(String::new)
        };
        let peers: Vec<_> = (1..=3)
            .filter(|id| *id != own.member_id)
            .map(|id| (id, reply(id)))
            .collect();
        decide(own, &peers)
    }

    fn waits_for(decision: Decision) -> Vec<u64> {
        match decision {
            Decision::Wait(reasons) => reasons.into_iter().map(|(id, _)| id).collect(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn exactly_the_most_recent_log_is_converted() {
        for (logs, source) in [
            ([(2, 9), (3, 5), (3, 4)], 2),
            ([(3, 4), (3, 5), (3, 5)], 2),
            ([(2, 1); 3], 1),
        ] {
            let all: Vec<_> = (1..)
                .zip(logs)
                .map(|(id, (term, index))| waiting(id, term, index))
                .collect();
            for own in &all {
                if own.member_id == source {
                    assert_eq!(with(own, &all), Decision::Proceed(Role::Source));
                } else {
                    assert_eq!(waits_for(with(own, &all)), [source]);
                }
            }
            assert_eq!(waits_for(with(&waiting(4, 9, 9), &all)), [source], "a learner");
        }
    }

    #[test]
    fn every_voter_must_wait_and_agree() {
        let (own, second, third) = (waiting(1, 5, 5), waiting(2, 1, 1), waiting(3, 1, 1));
        assert_eq!(waits_for(with(&own, std::slice::from_ref(&second))), [3]);
        for third in [
            AdoptionReply {
                cluster_id: 8,
                ..third.clone()
            },
            AdoptionReply {
                voters: vec![1, 2, 3, 4],
                ..third.clone()
            },
            AdoptionReply {
                log_end: None,
                ..running(third)
            },
        ] {
            assert_eq!(waits_for(with(&own, &[second.clone(), third])), [3]);
        }
    }

    #[test]
    fn one_converted_peer_suffices_unless_etcd_has_run_since() {
        let (converted, end) = ([running(waiting(2, 3, 5))], LogPosition { term: 3, index: 5 });
        for own in [waiting(1, 3, 5), waiting(1, 2, 9), waiting(4, 3, 6)] {
            assert_eq!(with(&own, &converted), Decision::Proceed(Role::Receiver(end)));
        }
        assert!(matches!(with(&waiting(1, 4, 5), &converted), Decision::Refuse(_)));
    }
}
