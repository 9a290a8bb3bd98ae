//! [`SnapshotReceivers`]: the followers that are catching up from a snapshot, and the log that they need.
//!
//! Writes continue while a snapshot is sent and installed. If the leader purged those entries, the follower would
//! need another snapshot at once, and under steady load it would never catch up. A follower that is slower than the writes does
//! not catch up either way, so the log is not kept for it.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time without gaining on the log after which a follower that has installed its snapshot no longer holds back purging.
const STALL_MAX: Duration = Duration::from_secs(10);

/// The least that [`STALL_MAX`] shrinks to once the log has outgrown its limit. The follower then gets as long as its snapshot took,
/// because a quick snapshot is cheap to repeat.
const STALL_MIN: Duration = Duration::from_secs(2);

/// Written by snapshot transfers and read by log purging. It has at most one entry per peer.
#[derive(Default)]
pub(crate) struct SnapshotReceivers {
    peers: Mutex<BTreeMap<u64, Receiver>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Receiver {
    /// The follower needs the entries after this index.
    index: u64,
    /// The fewest entries by which it has been behind the purge so far.
    lag: u64,
    /// When `lag` last fell; `None` during the transfer, which has its own timeouts.
    advanced: Option<Instant>,
    /// How long the snapshot took to send and install; zero during the transfer.
    snapshot_time: Duration,
}

/// A snapshot in flight. Dropping it without [`Transfer::installed`] releases the log.
pub(super) struct Transfer<'a> {
    receivers: &'a SnapshotReceivers,
    peer: u64,
    sending: Receiver,
    began: Instant,
}

impl SnapshotReceivers {
    /// Records that `peer` is being sent the snapshot at `index`.
    pub(super) fn begin(&self, peer: u64, index: u64) -> Transfer<'_> {
        let sending = Receiver {
            index,
            lag: u64::MAX,
            advanced: None,
            snapshot_time: Duration::ZERO,
        };
        self.peers.lock().insert(peer, sending);
        Transfer {
            receivers: self,
            peer,
            sending,
            began: Instant::now(),
        }
    }

    /// Returns how much of a purge up to `wanted` spares the entries that receivers need, and forgets those that
    /// have caught up or do not gain. `matched` gives a follower's last index, or `None` if this member does not lead it.
    /// `is_oversized` says that the log exceeds what is kept for an ordinary follower.
    pub(crate) fn limit(&self, wanted: u64, is_oversized: bool, matched: impl Fn(u64) -> Option<u64>) -> u64 {
        let now = Instant::now();
        let mut peers = self.peers.lock();
        peers.retain(|peer, receiver| {
            let Some(advanced) = &mut receiver.advanced else {
                return true;
            };
            let Some(matched) = matched(*peer) else {
                return false;
            };
            let lag = wanted.saturating_sub(matched);
            if matched > receiver.index && lag < receiver.lag {
                (receiver.lag, *advanced) = (lag, now);
            }
            receiver.index = receiver.index.max(matched);
            let patience = match is_oversized {
                true => receiver.snapshot_time.clamp(STALL_MIN, STALL_MAX),
                false => STALL_MAX,
            };
            matched < wanted && now - *advanced < patience
        });
        peers
            .values()
            .map(|receiver| receiver.index)
            .fold(wanted, u64::min)
    }
}

impl Transfer<'_> {
    /// Keeps the log for the peer until it has caught up.
    pub(super) fn installed(self) {
        if let Some(receiver) = self.receivers.peers.lock().get_mut(&self.peer) {
            receiver.advanced = Some(Instant::now());
            receiver.snapshot_time = self.began.elapsed();
        }
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let mut peers = self.receivers.peers.lock();
        if peers.get(&self.peer) == Some(&self.sending) {
            peers.remove(&self.peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_log_is_kept_from_the_transfer_until_the_follower_has_caught_up() {
        let receivers = SnapshotReceivers::default();
        let transfer = receivers.begin(2, 100);
        advance(10 * STALL_MAX).await;
        assert_eq!(receivers.limit(90, false, |_| Some(7)), 90);
        assert_eq!(receivers.limit(500, false, |_| Some(7)), 100);
        transfer.installed();
        assert_eq!(receivers.limit(500, false, |_| Some(7)), 100);
        for matched in [200, 300, 400] {
            advance(STALL_MAX).await;
            assert_eq!(receivers.limit(500, false, |_| Some(matched)), matched);
        }
        assert_eq!(receivers.limit(500, false, |_| Some(520)), 500);
        assert_eq!(receivers.limit(900, false, |_| Some(520)), 900);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_is_slower_than_the_writes_releases_the_log() {
        let receivers = SnapshotReceivers::default();
        receivers.begin(2, 100).installed();
        assert_eq!(receivers.limit(500, false, |_| Some(200)), 200);
        advance(STALL_MAX / 2).await;
        assert_eq!(receivers.limit(700, false, |_| Some(300)), 300);
        advance(STALL_MAX / 2).await;
        assert_eq!(receivers.limit(900, false, |_| Some(400)), 900);
    }

    #[tokio::test(start_paused = true)]
    async fn an_oversized_log_waits_only_as_long_as_the_snapshot_took() {
        for (snapshot_time, expected) in [(STALL_MIN, 500), (STALL_MAX, 100)] {
            let receivers = SnapshotReceivers::default();
            let transfer = receivers.begin(2, 100);
            advance(snapshot_time).await;
            transfer.installed();
            advance(STALL_MAX / 2).await;
            assert_eq!(receivers.limit(500, false, |_| Some(100)), 100);
            assert_eq!(receivers.limit(500, true, |_| Some(100)), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_transfer_a_stall_and_a_lost_leadership_release_the_log() {
        let receivers = SnapshotReceivers::default();
        drop(receivers.begin(2, 100));
        assert_eq!(receivers.limit(500, false, |_| Some(7)), 500);

        receivers.begin(2, 100).installed();
        advance(STALL_MAX).await;
        assert_eq!(receivers.limit(500, false, |_| Some(100)), 500);

        receivers.begin(2, 100).installed();
        assert_eq!(receivers.limit(500, false, |_| None), 500);
    }
}
