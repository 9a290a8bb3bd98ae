//! [`WaitingPeers`]: the peers whose clients may be waiting for this leader's commits. They get commit
//! notifications without delay.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time for which a peer counts as waiting after its last request.
const WAITING_WINDOW: Duration = Duration::from_secs(1);

/// The time of each peer's last forwarded command or read index request.
#[derive(Default)]
pub(crate) struct WaitingPeers {
    last: Mutex<BTreeMap<u64, Instant>>,
}

impl WaitingPeers {
    /// Records that `peer` has forwarded commands or requested a read index.
    pub(crate) fn asked(&self, peer: u64) {
        self.last.lock().insert(peer, Instant::now());
    }

    /// Forgets a removed member.
    pub(crate) fn forget(&self, peer: u64) {
        self.last.lock().remove(&peer);
    }

    /// Whether clients of the peer may be waiting.
    pub(crate) fn may_wait(&self, peer: u64) -> bool {
        let last = self.last.lock();
        last.get(&peer)
            .is_some_and(|asked| asked.elapsed() < WAITING_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_peer_asks_for_a_while_after_it_has() {
        let waiting_peers = WaitingPeers::default();
        assert!(!waiting_peers.may_wait(1));
        waiting_peers.asked(1);
        assert!(waiting_peers.may_wait(1) && !waiting_peers.may_wait(2));
        tokio::time::advance(WAITING_WINDOW / 2).await;
        waiting_peers.asked(1);
        tokio::time::advance(WAITING_WINDOW / 2).await;
        assert!(waiting_peers.may_wait(1));
        tokio::time::advance(WAITING_WINDOW / 2).await;
        assert!(!waiting_peers.may_wait(1));
    }
}
