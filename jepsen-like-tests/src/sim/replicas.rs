//! The replicas of a run: they join before it begins, and must never get a vote.
//!
//! Clients, watchers, probes and faults then choose a replica like any other member. Only the faults that
//! count out a quorum, and the operator, keep to [`Cluster::voters`].

use std::time::Duration;

use kelson_raft::error::ChangeError;
use kelson_raft::membership::MemberChange;
use kelson_raft::node::Node;
use tokio::time::{sleep, timeout};

use super::LAST_CHANGE;
use super::cluster::{Cluster, Tenure};
use super::operator::on_member;
use super::stream::url_of;

const POLL_EVERY: Duration = Duration::from_millis(100);

/// Starts the voters and the replicas of a plan that has replicas, and waits until those have caught up.
pub(super) async fn join(cluster: &Cluster) {
    for id in cluster.inner.plan.replica_ids() {
        cluster.voters().for_each(|voter| cluster.start(voter));
        if timeout(LAST_CHANGE, join_one(cluster, id)).await.is_err() {
            cluster.inner.invariants.violated(format!("replica {id} has not joined within {LAST_CHANGE:?}"));
        }
    }
}

async fn join_one(cluster: &Cluster, id: u64) {
    let add = async |node: Node| {
        let peer_urls = vec![url_of(id)];
        node.change_members(MemberChange::AddLearner { id, peer_urls }).await
    };
    while !matches!(on_member(cluster, 1, add).await, Some(Ok(_) | Err(ChangeError::IdExists))) {
        sleep(POLL_EVERY).await;
    }
    cluster.set_tenure(id, Tenure::Member);
    cluster.start(id);
    let read = async |node: Node| node.read_index().await;
    while !matches!(on_member(cluster, id, read).await, Some(Ok(()))) {
        sleep(POLL_EVERY).await;
    }
}

/// Records a violation if a replica is a voter or the leader.
pub(super) fn check(cluster: &Cluster) {
    for node in cluster.inner.plan.replica_ids().filter_map(|id| cluster.node(id)) {
        if !node.is_replica() || node.status().is_leader() {
            cluster.inner.invariants.violated(format!("replica {} has got a vote", node.id()));
        }
    }
}
