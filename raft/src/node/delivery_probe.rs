//! [`DeliveryProbe`]: the task that notices the repair of a network which lost this member's large packets.
//!
//! A leader that has stepped down for that fault reports it, fails `/readyz` and campaigns last. As a
//! follower it may have no large message to send, so it tests its link to the new leader.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kelson_proto::peer;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::election::evidence::LeaderEvidence;
use crate::election::leadership::Leadership;
use crate::health::EXCHANGE_EVERY;
use crate::log::LogStorage;
use crate::network::connection::{Connection, PeerContext};
use crate::network::frame::{Kind, Purpose};

/// Size of a probe. It exceeds a jumbo frame.
const PROBE_BYTES: usize = 16 * 1024;

/// Longest time for which the fault is reported. A probe can also fail for other reasons, and the member does
/// serve small requests.
const REPORTED_FOR_MAX: Duration = Duration::from_secs(30);

/// Ends this member's report that it cannot send entries.
pub(super) struct DeliveryProbe {
    pub(super) context: Arc<PeerContext>,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) evidence: Arc<LeaderEvidence>,
    pub(super) log: LogStorage,
}

impl DeliveryProbe {
    /// Runs until the node stops.
    pub(super) async fn run(self) {
        let failed_in = &self.context.health.delivery.failed_in;
        let mut failures = failed_in.subscribe();
        while failures.wait_for(Option::is_some).await.is_ok() {
            tokio::select! {
                biased;
                _ = failures.changed() => {}
                _ = timeout(REPORTED_FOR_MAX, self.repaired()) => failed_in.send_modify(|term| *term = None),
            }
        }
    }

    /// Waits until large messages pass in both directions between this member and the leader.
    async fn repaired(&self) {
        loop {
            let leader = self.leadership.borrow().leader;
            sleep(EXCHANGE_EVERY).await;
            if leader == 0 || leader == self.context.id {
                continue;
            }
            // The followers have resent their lost writes by now, so the leader's entries test the other
            // direction.
            let committed = self.evidence.leader_commit();
            if self.send_probe(leader).await.is_ok() && self.log.last_index() >= Some(committed) {
                return;
            }
        }
    }

    /// Sends a padded keepalive to `leader`, and waits for the response to a request behind it. The probe has
    /// a connection of its own, because a lost packet holds up everything that follows it.
    async fn send_probe(&self, leader: u64) -> io::Result<()> {
        let Connection { mut reader, mut writer, .. } =
            Connection::connect(&self.context, leader, Purpose::Forward).await?;
        writer.put_bytes(Kind::Alive, &[0; PROBE_BYTES]);
        writer.put(Kind::ReadIndex, &peer::ReadIndexRequest::default());
        let exchange = async {
            writer.flush().await?;
            while reader.require().await?.kind != Kind::ReadIndexReply {}
            Ok(())
        };
        timeout(self.context.reply_timeout, exchange).await?
    }
}
