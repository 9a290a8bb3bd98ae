//! [`Host`]: the interface that leases need from the Raft node, as a trait so that tests can replace it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kelson_raft::error::{LeaderCallError, ProposeError};
use kelson_raft::node::{LeaderService, LeaseChange, Node, NodeStatus};
use kelson_storage::command::{Command, LeaseCheckpoint};
use kelson_storage::feature_level::FeatureLevel;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::outcome::Outcome;
use kelson_storage::store::{LeaseForecast, UnappliedLeases};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

/// The Raft node as leases use it. Each method is that of the same name in [`Node`], its reader or
/// [`UnappliedLeases`].
pub(crate) trait Host: Clone + Send + Sync + 'static {
    fn status(&self) -> NodeStatus;
    fn applied(&self) -> Option<LogPosition>;
    fn leases(&self) -> Vec<(i64, i64)>;
    fn lease_keys(&self, id: i64) -> Option<Vec<Bytes>>;
    fn propose(&self, command: Command) -> impl Future<Output = Result<Outcome, ProposeError>> + Send;
    fn confirm_commit(&self) -> impl Future<Output = Option<(u64, u64)>> + Send;
    /// [`Node::read_unapplied_leases`], for the four methods below.
    fn refresh(&self, term: u64) -> impl Future<Output = Option<u64>> + Send;
    fn forecast(&self, id: i64, committed: u64, horizon: u64) -> LeaseForecast;
    fn has_revocation(&self, id: i64) -> bool;
    fn checkpoint_after_log(&self, id: i64, committed: u64) -> Option<i64>;
    fn level_after_log(&self) -> Option<FeatureLevel>;
    fn may_miss_clients(&self) -> bool;
    fn lease_checkpoints(&self) -> Vec<(i64, i64)>;
    fn commit_lease_checkpoints(
        &self,
        term: u64,
        leases: Vec<(i64, LeaseCheckpoint)>,
    ) -> impl Future<Output = bool> + Send;
    fn ask_leader(&self, request: Bytes) -> impl Future<Output = Result<Bytes, LeaderCallError>> + Send;
    fn serve_leader(&self, service: Arc<dyn LeaderService>);
    fn lease_changes(&self) -> mpsc::UnboundedReceiver<LeaseChange>;
    fn leader_changes(&self) -> watch::Receiver<(u64, u64)>;
    fn wait_for_applied(&self, index: u64) -> impl Future<Output = bool> + Send;
    fn request_timeout(&self) -> Duration;
    fn election_timeout(&self) -> Duration;
}

/// The [`Host`] of a running member.
#[derive(Clone)]
pub(crate) struct NodeHost {
    node: Node,
    unapplied: Arc<Mutex<UnappliedLeases>>,
}

impl NodeHost {
    pub(crate) fn new(node: Node) -> Self {
        Self { node, unapplied: Arc::default() }
    }
}

impl Host for NodeHost {
    fn status(&self) -> NodeStatus {
        self.node.status()
    }

    fn applied(&self) -> Option<LogPosition> {
        self.node.reader().applied()
    }

    fn leases(&self) -> Vec<(i64, i64)> {
        self.node.reader().leases()
    }

    fn lease_keys(&self, id: i64) -> Option<Vec<Bytes>> {
        self.node.reader().lease_keys(id)
    }

    async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        self.node.propose(command).await
    }

    async fn confirm_commit(&self) -> Option<(u64, u64)> {
        self.node.confirm_commit().await
    }

    async fn refresh(&self, term: u64) -> Option<u64> {
        self.node.read_unapplied_leases(term, &self.unapplied).await
    }

    fn forecast(&self, id: i64, committed: u64, horizon: u64) -> LeaseForecast {
        let unapplied = self.unapplied.lock();
        self.node.reader().lease_forecast(&unapplied, id, committed, horizon)
    }

    fn has_revocation(&self, id: i64) -> bool {
        self.unapplied.lock().has_revocation(id)
    }

    fn checkpoint_after_log(&self, id: i64, committed: u64) -> Option<i64> {
        let unapplied = self.unapplied.lock();
        self.node.reader().lease_checkpoint_forecast(&unapplied, id, committed)
    }

    fn level_after_log(&self) -> Option<FeatureLevel> {
        self.node.reader().feature_level_forecast(&self.unapplied.lock())
    }

    fn may_miss_clients(&self) -> bool {
        self.node.may_miss_clients()
    }

    fn lease_checkpoints(&self) -> Vec<(i64, i64)> {
        self.node.reader().lease_checkpoints()
    }

    async fn commit_lease_checkpoints(&self, term: u64, leases: Vec<(i64, LeaseCheckpoint)>) -> bool {
        self.node.commit_lease_checkpoints(term, leases).await
    }

    async fn ask_leader(&self, request: Bytes) -> Result<Bytes, LeaderCallError> {
        self.node.call_leader(request).await
    }

    fn serve_leader(&self, service: Arc<dyn LeaderService>) {
        self.node.serve_leader(service);
    }

    fn lease_changes(&self) -> mpsc::UnboundedReceiver<LeaseChange> {
        self.node.lease_changes()
    }

    fn leader_changes(&self) -> watch::Receiver<(u64, u64)> {
        self.node.leader_changes()
    }

    async fn wait_for_applied(&self, index: u64) -> bool {
        self.node.wait_for_applied(index).await
    }

    fn request_timeout(&self) -> Duration {
        self.node.request_timeout()
    }

    fn election_timeout(&self) -> Duration {
        self.node.election_timeout()
    }
}
