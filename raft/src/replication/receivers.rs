//! [`SnapshotReceivers`]: the followers that are catching up from a snapshot, and the log that they need.
//!
//! Writes continue while a snapshot is sent and installed. If the leader purged those entries, the follower
//! would need another snapshot at once, and under steady load it would never catch up. A follower that is
//! slower than the writes does not catch up either way, so the log is not kept for it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time without an acknowledgement after which a follower that has installed its snapshot no longer holds
/// back purging. An append of 1 MiB takes this long at 420 kbit/s.
const STALL_MAX: Duration = Duration::from_secs(20);

/// Written by snapshot transfers and read by log purging. It has at most one entry per peer.
#[derive(Default)]
pub(crate) struct SnapshotReceivers {
    peers: Mutex<BTreeMap<u64, Receiver>>,
    /// The newest index that a purge has begun to remove.
    purged: AtomicU64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Receiver {
    /// The follower needs the entries after this index; `u64::MAX` once some of them are purged.
    index: u64,
    /// The fewest bytes by which it has been behind the end of the log since the installation.
    least_lag_bytes: u64,
    /// When `index` last rose; `None` during the transfer, which has its own timeouts.
    advanced: Option<Instant>,
}

/// How much of the leader's log a follower has.
#[derive(Clone, Copy)]
pub(crate) struct Replicated {
    /// The index of its last entry.
    pub(crate) index: u64,
    /// The bytes of the entries that it lacks.
    pub(crate) lag_bytes: u64,
}

/// A snapshot in flight. Dropping it without [`Transfer::installed`] releases the log.
pub(super) struct Transfer<'a> {
    receivers: &'a SnapshotReceivers,
    peer: u64,
    sending: Receiver,
}

impl SnapshotReceivers {
    /// Records that `peer` is being sent the snapshot at `index`.
    pub(super) fn begin(&self, peer: u64, index: u64) -> Transfer<'_> {
        let sending = Receiver { index, least_lag_bytes: u64::MAX, advanced: None };
        self.peers.lock().insert(peer, sending);
        Transfer { receivers: self, peer, sending }
    }

    /// Records that the log is about to be purged up to `index`. A transfer that begins later cannot prevent
    /// that.
    pub(crate) fn purging(&self, index: u64) {
        self.purged.fetch_max(index, Ordering::Relaxed);
    }

    /// Whether the log can still be kept for the receiver of a snapshot at `index`.
    pub(super) fn has_log_after(&self, index: u64) -> bool {
        index >= self.purged.load(Ordering::Relaxed)
    }

    /// Stops keeping the log for the receivers that need an entry up to `index`, which is being purged.
    /// Returns whether there were any.
    pub(crate) fn release_below(&self, index: u64) -> bool {
        let mut has_released = false;
        for receiver in self.peers.lock().values_mut().filter(|receiver| receiver.index < index) {
            (receiver.index, has_released) = (u64::MAX, true);
        }
        has_released
    }

    /// Returns how much of a purge up to `wanted` spares the entries that receivers need, and forgets those
    /// that have caught up, have stalled, or have lost more than `setback_bytes_max` against the writes.
    /// `replicated` returns `None` for a peer that this member does not lead.
    pub(crate) fn limit(
        &self,
        wanted: u64,
        setback_bytes_max: u64,
        replicated: impl Fn(u64) -> Option<Replicated>,
    ) -> u64 {
        let now = Instant::now();
        let mut peers = self.peers.lock();
        peers.retain(|peer, receiver| {
            let Some(advanced) = &mut receiver.advanced else {
                return true;
            };
            let Some(Replicated { index, lag_bytes }) = replicated(*peer) else {
                return false;
            };
            if index > receiver.index {
                (receiver.index, *advanced) = (index, now);
            }
            receiver.least_lag_bytes = receiver.least_lag_bytes.min(lag_bytes);
            let keeps_up = lag_bytes - receiver.least_lag_bytes <= setback_bytes_max;
            index < wanted && keeps_up && now - *advanced < STALL_MAX
        });
        peers.values().map(|receiver| receiver.index).fold(wanted, u64::min)
    }
}

impl Transfer<'_> {
    /// Keeps the log for the peer until it has caught up.
    pub(super) fn installed(self) {
        if let Some(receiver) = self.receivers.peers.lock().get_mut(&self.peer) {
            receiver.advanced = Some(Instant::now());
        }
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let mut peers = self.receivers.peers.lock();
        let released = Receiver { index: u64::MAX, ..self.sending };
        if peers.get(&self.peer).is_some_and(|receiver| [self.sending, released].contains(receiver)) {
            peers.remove(&self.peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SETBACK: u64 = 64;

    fn at(index: u64, lag_bytes: u64) -> impl Fn(u64) -> Option<Replicated> {
        move |_| Some(Replicated { index, lag_bytes })
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_is_kept_from_the_transfer_until_the_follower_has_caught_up() {
        let receivers = SnapshotReceivers::default();
        let transfer = receivers.begin(2, 100);
        advance(10 * STALL_MAX).await;
        assert_eq!(receivers.limit(90, SETBACK, at(7, 0)), 90);
        assert_eq!(receivers.limit(500, SETBACK, at(7, 0)), 100);
        transfer.installed();
        assert_eq!(receivers.limit(500, SETBACK, at(7, 0)), 100);
        for matched in [200, 300, 400] {
            advance(STALL_MAX).await;
            assert_eq!(receivers.limit(500, SETBACK, at(matched, 0)), matched);
        }
        assert_eq!(receivers.limit(500, SETBACK, at(520, 0)), 500);
        assert_eq!(receivers.limit(900, SETBACK, at(520, 0)), 900);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_is_slower_than_the_writes_releases_the_log() {
        let receivers = SnapshotReceivers::default();
        receivers.begin(2, 100).installed();
        assert_eq!(receivers.limit(500, SETBACK, at(200, 1000)), 200);
        assert_eq!(receivers.limit(700, SETBACK, at(300, 1000 + SETBACK)), 300);
        assert_eq!(receivers.limit(900, SETBACK, at(400, 1001 + SETBACK)), 900);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_gains_keeps_the_log_although_the_purge_point_jumps_and_writes_come_in_bursts() {
        let receivers = SnapshotReceivers::default();
        receivers.begin(2, 100).installed();
        for second in 0..200 {
            advance(Duration::from_secs(1)).await;
            let wanted = 500 + second / 60 * 128;
            let lag_bytes = 1000 - 3 * second + second / 50 * SETBACK;
            assert_eq!(receivers.limit(wanted, SETBACK, at(100 + second, lag_bytes)), 100 + second);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_transfer_a_stall_and_a_lost_leadership_release_the_log() {
        let receivers = SnapshotReceivers::default();
        drop(receivers.begin(2, 100));
        assert_eq!(receivers.limit(500, SETBACK, at(7, 0)), 500);

        receivers.begin(2, 100).installed();
        advance(STALL_MAX).await;
        assert_eq!(receivers.limit(500, SETBACK, at(100, 0)), 500);

        receivers.begin(2, 100).installed();
        assert_eq!(receivers.limit(500, SETBACK, |_| None), 500);
    }
}
