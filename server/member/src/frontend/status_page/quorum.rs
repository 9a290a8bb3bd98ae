//! The problems that depend on how many voters this member reaches: it is unable to serve, or one more
//! failure would lose the quorum.
//!
//! A member cannot tell whether voters that it does not reach are down. Even a refused connection can come
//! from a firewall while they serve. So it never declares the quorum lost, and never points to a recovery.

use super::report::{Problem, Report};
use super::units::seconds;
use crate::api::services::ServiceContext;
use crate::base::problem_kind::ProblemKind;

/// The voters of the cluster, as this member sees them.
#[derive(Clone, Copy, Debug)]
struct Voters {
    all: usize,
    /// Those that this member is connected to, including itself if it votes.
    reached: usize,
}

impl Voters {
    fn of(report: &Report) -> Self {
        let voters = || report.members.iter().filter(|member| member.is_voter());
        Self {
            all: voters().count(),
            reached: voters().filter(|voter| voter.is_connected).count(),
        }
    }

    fn quorum(self) -> usize {
        self.all / 2 + 1
    }

    fn reaches_quorum(self) -> bool {
        self.reached >= self.quorum()
    }

    /// Whether a failure has used up the spare voters. A healthy cluster of one or two voters never had any,
    /// which is its operator's choice and not an incident.
    fn is_quorum_at_risk(self) -> bool {
        self.reached == self.quorum() && self.reached < self.all
    }
}

/// Returns the problems of this member, whose `report` lists the members.
pub(super) fn problems(context: &ServiceContext, report: &Report) -> impl Iterator<Item = Problem> + use<> {
    let voters = Voters::of(report);
    [unable_to_serve(context, report, voters), quorum_at_risk(voters)]
        .into_iter()
        .flatten()
}

/// Returns the problem that this member is unable to serve. It is not critical, because its cause is reported
/// as a problem of its own.
fn unable_to_serve(context: &ServiceContext, report: &Report, voters: Voters) -> Option<Problem> {
    let state = context.node.inability()?;
    let effect = match context.shared.failover.is_enabled() {
        _ if !voters.reaches_quorum() => {
            &format!("It reaches only {} of {} voters.", voters.reached, voters.all)
        }
        true => "It sends etcd's Go client to other members.",
        false => "Its clients wait until they time out.",
    };
    let text = format!(
        "Unable to serve for {}, because {}. {effect}",
        seconds(state.since.elapsed().as_secs()),
        state.cause
    );
    let problem = Problem::new(ProblemKind::UnableToServe, Some(&report.member_id), text);
    Some(problem.with_remedy(remedy(voters)))
}

fn remedy(voters: Voters) -> &'static str {
    if voters.reaches_quorum() {
        "Repair its links or its disk. Meanwhile, point other kinds of client at another member."
    } else {
        "Either the others are down, or they are cut off from this member and may be serving. Check them on their own \
         machines, or run `kelson doctor` with all endpoints. Start any that are down, and keep this member's data."
    }
}

fn quorum_at_risk(voters: Voters) -> Option<Problem> {
    let Voters { all, reached } = voters;
    voters.is_quorum_at_risk().then(|| {
        let text = format!("Only {reached} of {all} voters are reachable from here, so one more failure would lose the quorum.");
        Problem::new(ProblemKind::QuorumAtRisk, None, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(all: usize, reached: usize) -> Voters {
        Voters { all, reached }
    }

    #[test]
    fn only_the_loss_of_the_last_spare_voter_is_a_risk() {
        let sizes = (1..=5).flat_map(|all| (1..=all).map(move |reached| (reached, all)));
        let at_risk = sizes.filter(|(reached, all)| quorum_at_risk(voters(*all, *reached)).is_some());
        assert_eq!(at_risk.collect::<Vec<_>>(), [(2, 3), (3, 4), (3, 5)]);
    }

    #[test]
    fn a_member_is_told_to_repair_itself_only_if_it_reaches_a_quorum() {
        for (all, reached) in [(2, 1), (3, 1), (4, 2), (5, 2)] {
            assert!(remedy(voters(all, reached)).starts_with("Either the others are down"));
            assert!(remedy(voters(all, reached + 1)).starts_with("Repair its links"));
        }
    }
}
