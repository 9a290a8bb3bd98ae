//! [`RosterWatch`]: the task that acts on applied membership changes. It logs them in etcd's words, drops
//! what was kept for removed members, and stops this member for good when it is the one removed.

use std::sync::Arc;

use kelson_storage::error::Fault;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::forward::Forwarder;
use crate::membership::rules::Role;
use crate::removal::{Removal, RemovalRecord};
use crate::replication::Network;
use crate::runtime::executor::Executor;
use crate::runtime::fault::FaultSignal;
use crate::type_config::{Membership, StoredMembership};

/// Follows the applied membership.
pub(crate) struct RosterWatch {
    pub(crate) network: Network,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) fault: FaultSignal,
    pub(crate) record: RemovalRecord,
    pub(crate) executor: Executor,
}

impl RosterWatch {
    /// Runs until the node stops or this member is removed.
    pub(crate) async fn run(self, mut applied: watch::Receiver<Arc<StoredMembership>>) {
        let context = &self.network.context;
        let mut before = applied.borrow_and_update().clone();
        while !context.directory.is_removed(context.id) {
            tokio::select! {
                biased;
                () = context.directory.removed() => break,
                changed = applied.changed() => if changed.is_err() { return },
            }
            let after = applied.borrow_and_update().clone();
            self.changed(before.membership(), after.membership());
            before = after;
        }
        context.directory.declare_removed();
        // No entry reaches this member any more, so its requests would wait until their deadlines.
        self.forwarder.stop();
        let (record, was_empty) = (self.record.clone(), context.amnesia.is_empty());
        let writing = move || record.write(Removal { was_empty });
        if let Err(error) = self.executor.blocking(writing).await {
            warn!(%error, "cannot record this member's removal; do not start it on this data again");
        }
        self.fault.raise(Fault::Removed);
    }

    fn changed(&self, before: &Membership, after: &Membership) {
        let context = &self.network.context;
        let (cluster, local) = (format!("{:x}", context.cluster_id), format!("{:x}", context.id));
        for (&id, node) in before.nodes().filter(|(id, _)| after.get_node(id).is_none()) {
            self.network.forget(id);
            info!(
                "cluster-id" = cluster,
                "local-member-id" = local,
                "removed-remote-peer-id" = format!("{id:x}"),
                "removed-remote-peer-urls" = ?node.urls,
                "removed-remote-peer-is-learner" = Role::of(before, id) == Some(Role::Learner),
                "removed member"
            );
        }
        for (&id, node) in after.nodes() {
            let (peer, is_learner) = (format!("{id:x}"), Role::of(after, id) == Some(Role::Learner));
            let Some(old) = before.get_node(&id) else {
                info!(
                    "cluster-id" = cluster,
                    "local-member-id" = local,
                    "added-peer-id" = peer,
                    "added-peer-peer-urls" = ?node.urls,
                    "added-peer-is-learner" = is_learner,
                    "added member"
                );
                continue;
            };
            if old.urls != node.urls {
                info!(
                    "cluster-id" = cluster,
                    "local-member-id" = local,
                    "updated-remote-peer-id" = peer,
                    "updated-remote-peer-urls" = ?node.urls,
                    "updated-remote-peer-is-learner" = is_learner,
                    "updated member"
                );
            }
            if Role::of(before, id) != Role::of(after, id) {
                info!(
                    "cluster-id" = cluster,
                    "local-member-id" = local,
                    "promoted-member-id" = peer,
                    "promote member"
                );
            }
        }
    }
}
