//! The problems that depend on how many voters this member reaches: it has no quorum, it is unable to serve
//! for another reason, or one more failure would lose the quorum.
//!
//! A member cannot tell whether voters that it does not reach are down. Even a refused connection can come
//! from a firewall while they serve. So it never declares the cluster's quorum lost, and never advises a
//! recovery.

use std::time::Duration;

use kelson_raft::node::{InabilityCause, Reach};
use kelson_shared::status::problem_kind::{ProblemKind, UNABLE_FAULT_SECONDS};
use kelson_shared::status::report::Problem;
use kelson_shared::status::units::seconds;

use crate::api::services::Member;

/// Returns the problems of this member, whose id is `member_id`.
pub(super) fn problems(context: &Member, member_id: &str, reach: Reach) -> Vec<Problem> {
    let moves_clients = context.failover.is_enabled();
    let unable = (context.node.inability())
        .map(|state| unable_to_serve(member_id, state.cause, state.since.elapsed(), reach, moves_clients));
    unable.into_iter().chain(quorum_at_risk(reach)).collect()
}

/// Returns the problem that this member has been unable to serve for `lasted`.
fn unable_to_serve(
    member_id: &str,
    cause: InabilityCause,
    lasted: Duration,
    reach: Reach,
    moves_clients: bool,
) -> Problem {
    let unable = format!("Unable to serve for {}, because {cause}.", seconds(lasted.as_secs()));
    if !reach.has_quorum() {
        let Reach { voters, reached } = reach;
        let text = format!("No quorum: this member reaches only {reached} of {voters} voters. {unable}");
        return Problem::new(ProblemKind::NoQuorum, Some(member_id), text);
    }
    let effect = match moves_clients {
        true => "It sends etcd's Go client to other members.",
        false => "Its clients wait until they time out.",
    };
    Problem::new(ProblemKind::UnableToServe, Some(member_id), format!("{unable} {effect}"))
        .critical_if(lasted.as_secs() >= UNABLE_FAULT_SECONDS)
}

fn quorum_at_risk(reach: Reach) -> Option<Problem> {
    let Reach { voters, reached } = reach;
    reach.is_quorum_at_risk().then(|| {
        let text = format!("Only {reached} of {voters} voters are reachable from this member, so one more failure would lose the quorum.");
        Problem::new(ProblemKind::QuorumAtRisk, None, text)
    })
}

#[cfg(test)]
mod tests {
    use kelson_shared::status::problem_kind::Severity::{Advice, Fault};

    use super::*;

    fn unable(voters: usize, reached: usize, seconds: u64) -> Problem {
        let (lasted, reach) = (Duration::from_secs(seconds), Reach { voters, reached });
        unable_to_serve("a1", InabilityCause::NoLeader, lasted, reach, true)
    }

    #[test]
    fn a_member_is_told_to_repair_itself_only_if_it_reaches_a_quorum() {
        for (voters, reached) in [(2, 1), (3, 1), (4, 2), (5, 2)] {
            assert!(unable(voters, reached, 0).remedy().starts_with("Either the others are down"));
            assert!(unable(voters, reached + 1, 0).remedy().starts_with("Repair its links"));
        }
    }

    #[test]
    fn an_inability_is_a_fault_at_once_without_a_quorum_and_otherwise_once_it_lasts() {
        let severities =
            [(1, 0), (3, 9), (3, 10)].map(|(reached, seconds)| unable(3, reached, seconds).severity);
        assert_eq!(severities, [Fault, Advice, Fault]);
    }
}
