//! The incident [`FaultKind::DuringElection`](super::plan::FaultKind::DuringElection): faults at the moments
//! of an election.
//!
//! A fault at a random time hardly ever falls between a vote and its response. This incident causes an
//! election, waits for one of its moments, and strikes then. It ends with a bare quorum, which must elect a
//! leader although some of its members were away.

use std::time::Duration;

use kelson_raft::node::NodeStatus;
use kelson_storage::testing::Random;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, Death};
use super::lasting::{HOLD_MILLIS, record_condition, sleep_within};
use super::nemesis::millis;

/// Longest wait for a moment, which never comes if the running members are no quorum.
const MOMENT_WAIT_MAX: Duration = Duration::from_secs(4);

/// A moment of an election, as one member passes it.
#[derive(Clone, Copy)]
enum Moment {
    /// The member has saved a vote in a new term, for itself or for another.
    Voted,
    /// The member has won.
    Elected,
    /// The member has heard from the winner.
    Following,
}

impl Moment {
    fn has_come(self, status: &NodeStatus, old_term: u64) -> bool {
        status.term > old_term
            && match self {
                Self::Voted => true,
                Self::Elected => status.is_leader(),
                Self::Following => status.leader != 0 && !status.is_leader(),
            }
    }
}

/// Freezes `leader`, and freezes or kills other members during the election that follows. Then `leader`
/// continues.
pub(super) async fn disturb(cluster: &Cluster, leader: u64, random: &mut Random) {
    let old_term = cluster.node(leader).map_or(0, |node| node.status().term);
    cluster.stop(leader);
    record_condition(cluster);
    // As many members as may stay down.
    for _ in 0..cluster.voters().len() / 2 {
        let moment = [Moment::Voted, Moment::Elected, Moment::Following][random.place(3)];
        let Ok(victim) = timeout(MOMENT_WAIT_MAX, first_at(cluster, moment, old_term)).await else {
            break;
        };
        // The messages of that moment are then in flight, or have just arrived.
        sleep(millis(random, cluster.inner.plan.round_trip().as_millis() as u64 + 10)).await;
        match random.below(3) {
            0 => cluster.stop(victim),
            1 => cluster.end(victim, Death::Kill),
            _ => cluster.end(victim, Death::PowerCut),
        }
        record_condition(cluster);
    }
    // Often long enough for a new leader to step down for lack of a quorum.
    sleep_within(random, 0..6000).await;
    cluster.go_on(leader);
    record_condition(cluster);
    sleep_within(random, HOLD_MILLIS).await;
    cluster.members().for_each(|member| cluster.go_on(member));
}

/// Returns the first running voter that passes `moment`.
async fn first_at(cluster: &Cluster, moment: Moment, old_term: u64) -> u64 {
    let is_there = |member: &u64| {
        let status = cluster.node(*member).map(|node| node.status());
        !cluster.is_stopped(*member) && status.is_some_and(|status| moment.has_come(&status, old_term))
    };
    loop {
        if let Some(member) = cluster.voters().find(is_there) {
            return member;
        }
        sleep(Duration::from_millis(1)).await;
    }
}
