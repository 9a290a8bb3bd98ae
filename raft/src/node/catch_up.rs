//! [`CatchUp`]: the task that logs a joiner's progress through the leader's log. A snapshot transfer logs its
//! own.

use std::sync::Arc;
use std::time::Duration;

use kelson_storage::store::StoreReader;
use tokio::time::Instant;

use crate::election::evidence::LeaderEvidence;
use crate::metrics::PeerMetrics;
use crate::network::connection::PeerContext;
use crate::progress::Progress;

/// Interval between two checks of the progress.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Interval between two log lines while no leader has made contact.
const WAITING_REPORT_EVERY: Duration = Duration::from_secs(10);

/// Reports how far a member that has never published its name is behind the leader.
pub(crate) struct CatchUp {
    pub(crate) context: Arc<PeerContext>,
    pub(crate) store: StoreReader,
    pub(crate) evidence: Arc<LeaderEvidence>,
}

impl CatchUp {
    /// Runs until this member has applied its own addition and all that the leader has committed.
    pub(crate) async fn run(self) {
        let applied = || self.store.applied().map_or(0, |at| at.index);
        let mut next_report = Instant::now();
        while self.evidence.leader_commit() == 0 {
            if Instant::now() >= next_report {
                next_report += WAITING_REPORT_EVERY;
                tracing::info!("waiting for the leader to connect to this member's peer URLs");
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
        let began = Instant::now();
        let mut progress = Progress::new(applied(), began);
        let is_member = || self.store.members().iter().any(|member| member.id == self.context.id);
        while applied() < self.evidence.leader_commit() || !is_member() {
            let (applied, committed) = (applied(), self.evidence.leader_commit());
            let has_snapshot = self.peers().any(|peer| peer.snapshots_arriving.get() > 0);
            if has_snapshot {
                // The jump of the applied index says nothing about the rate of the log that follows.
                progress = Progress::new(applied, Instant::now());
            } else if let Some(report) = progress.report(applied, committed, Instant::now()) {
                tracing::info!(
                    "received-bytes" = self.received_bytes(),
                    "applied-index" = applied,
                    "leader-commit-index" = committed,
                    percent = report.percent,
                    "time-left" = report.time_left(),
                    "catching up with the leader"
                );
            }
            if self.context.amnesia.has_run(self.context.id) {
                // It has applied its own name. Under constant writes it may always be one entry behind.
                break;
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
        tracing::info!(
            "received-bytes" = self.received_bytes(),
            "applied-index" = applied(),
            percent = 100,
            took = ?began.elapsed(),
            "caught up with the leader"
        );
    }

    fn peers(&self) -> impl Iterator<Item = Arc<PeerMetrics>> {
        let ids: Vec<u64> = self.context.directory.members().nodes().map(|(id, _)| *id).collect();
        let others = ids.into_iter().filter(|id| *id != self.context.id);
        others.map(|id| self.context.metrics.peer(id))
    }

    fn received_bytes(&self) -> u64 {
        self.peers().map(|peer| peer.received_bytes.get()).sum()
    }
}
