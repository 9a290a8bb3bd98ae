//! The problems that depend on how many voters this member reaches: it is unable to serve, or one more
//! failure would lose the quorum.

use kelson_raft::node::InabilityCause;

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
    /// Those whose hosts refuse the connection, which shows that they are stopped and that the network works.
    stopped: usize,
}

impl Voters {
    fn of(context: &ServiceContext, report: &Report) -> Self {
        let voters = || report.members.iter().filter(|member| member.is_voter());
        let is_stopped = |id: &str| {
            let status = u64::from_str_radix(id, 16)
                .ok()
                .and_then(|id| context.node.peer_status(id));
            status.is_some_and(|status| status.is_stopped)
        };
        Self {
            all: voters().count(),
            reached: voters().filter(|voter| voter.is_connected).count(),
            stopped: voters()
                .filter(|voter| !voter.is_connected && is_stopped(&voter.id))
                .count(),
        }
    }

    fn quorum(self) -> usize {
        self.all / 2 + 1
    }

    /// Whether the voters that are not stopped are too few for a quorum, whatever the network does.
    fn is_quorum_stopped(self) -> bool {
        self.all - self.stopped < self.quorum()
    }

    /// Whether a failure has used up the spare voters. A healthy cluster of one or two voters never had any,
    /// which is its operator's choice and not an incident.
    fn is_quorum_at_risk(self) -> bool {
        self.reached == self.quorum() && self.reached < self.all
    }
}

/// Returns the problems of this member, whose `report` lists the members.
pub(super) fn problems(context: &ServiceContext, report: &Report) -> impl Iterator<Item = Problem> + use<> {
    let voters = Voters::of(context, report);
    [unable_to_serve(context, report, voters), quorum_at_risk(voters)]
        .into_iter()
        .flatten()
}

/// Returns the problem that this member is unable to serve. It is not critical, because its cause is reported
/// as a problem of its own.
fn unable_to_serve(context: &ServiceContext, report: &Report, voters: Voters) -> Option<Problem> {
    let state = context.node.inability()?;
    let effect = match context.shared.failover.is_enabled() {
        _ if voters.is_quorum_stopped() => "The cluster has lost its quorum.",
        true => "It sends etcd's Go client to other members.",
        false => "Its clients wait until they time out.",
    };
    let text = format!(
        "Unable to serve for {}, because {}. {effect}",
        seconds(state.since.elapsed().as_secs()),
        state.cause
    );
    let problem = Problem::new(ProblemKind::UnableToServe, Some(&report.member_id), text);
    Some(problem.with_remedy(&remedy(state.cause, voters)))
}

fn remedy(cause: InabilityCause, voters: Voters) -> String {
    const IF_LOST: &str =
        "If half or more of the voters are lost for good, see docs/recovery/lost-quorum.md.";
    let Voters { all, reached, .. } = voters;
    if voters.is_quorum_stopped() {
        format!("Start the voters that are stopped, and keep this member's data. {IF_LOST}")
    } else if cause == InabilityCause::NoLeader && reached < voters.quorum() {
        // From here, a partition looks the same as the failure of the other hosts.
        format!(
            "This member reaches only {reached} of {all} voters, so either the others are down or this member is cut off \
             from them. `kelson doctor` with all endpoints shows which. {IF_LOST}"
        )
    } else {
        "Repair its links or its disk. Meanwhile, point other kinds of client at another member.".to_owned()
    }
}

fn quorum_at_risk(voters: Voters) -> Option<Problem> {
    let Voters { all, reached, .. } = voters;
    voters.is_quorum_at_risk().then(|| {
        let text = format!("Only {reached} of {all} voters are reachable from here, so one more failure would lose the quorum.");
        Problem::new(ProblemKind::QuorumAtRisk, None, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(all: usize, reached: usize, stopped: usize) -> Voters {
        Voters {
            all,
            reached,
            stopped,
        }
    }

    #[test]
    fn only_the_loss_of_the_last_spare_voter_is_a_risk() {
        let sizes = (1..=5).flat_map(|all| (1..=all).map(move |reached| (reached, all)));
        let at_risk = sizes.filter(|(reached, all)| quorum_at_risk(voters(*all, *reached, 0)).is_some());
        assert_eq!(at_risk.collect::<Vec<_>>(), [(2, 3), (3, 4), (3, 5)]);
    }

    #[test]
    fn a_member_is_told_to_repair_itself_only_if_it_reaches_a_quorum_or_its_disk_is_stalled() {
        use InabilityCause::{NoLeader, StalledDisk};
        for (cause, voters, begins) in [
            (NoLeader, voters(3, 1, 2), "Start the voters"),
            (NoLeader, voters(5, 2, 3), "Start the voters"),
            (NoLeader, voters(2, 1, 1), "Start the voters"),
            (NoLeader, voters(3, 1, 1), "This member reaches only 1 of 3"),
            (NoLeader, voters(3, 1, 0), "This member reaches only 1 of 3"),
            (NoLeader, voters(3, 2, 0), "Repair its links"),
            (StalledDisk, voters(3, 3, 0), "Repair its links"),
        ] {
            assert!(remedy(cause, voters).starts_with(begins), "{cause:?} {voters:?}");
        }
    }
}
