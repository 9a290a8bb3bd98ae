//! [`DeliveryFaults`]: what this member has recently observed about the links that carry its entries and its commands.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time for which an observation is reported. Only a leader with waiting entries can repeat it, so an operator would otherwise
/// never see it.
const REPORTED_FOR: Duration = Duration::from_secs(30);

/// The recent faults.
#[derive(Default)]
pub(crate) struct DeliveryFaults {
    /// When this member last stepped down because its entries reached no quorum.
    failed: Mutex<Option<Instant>>,
    /// By peer: when its link last held back an append for seconds.
    narrow: Mutex<BTreeMap<u64, Instant>>,
    /// By peer: when the last two forwarding connections to it were replaced because they were silent, oldest first.
    replaced: Mutex<BTreeMap<u64, (Option<Instant>, Instant)>>,
}

impl DeliveryFaults {
    /// Records that this member steps down because its entries reach no quorum.
    pub(crate) fn record_failure(&self) {
        *self.failed.lock() = Some(Instant::now());
    }

    /// Records that this member leads again, which ends the report of its earlier failure.
    pub(crate) fn forget_failure(&self) {
        *self.failed.lock() = None;
    }

    /// Whether this member has just stepped down because its entries reached no quorum.
    pub(crate) fn cannot_send_entries(&self) -> bool {
        self.failed.lock().is_some_and(|at| at.elapsed() < REPORTED_FOR)
    }

    /// Records that the forwarding connection to `peer` has fallen silent, although a new one could be dialed.
    pub(crate) fn record_replaced_forwarding(&self, peer: u64) {
        let mut replaced = self.replaced.lock();
        let previous = replaced.get(&peer).map(|(_, last)| *last);
        replaced.insert(peer, (previous, Instant::now()));
    }

    /// Returns the peers that this member can dial, but that its forwarded commands do not reach.
    ///
    /// One silent connection proves nothing, because a firewall may have forgotten it. If its replacement falls silent too, the
    /// network passes the small handshake and loses what follows.
    pub(super) fn cannot_forward_to(&self) -> Vec<u64> {
        let is_recent = |at: &Instant| at.elapsed() < REPORTED_FOR;
        let mut replaced = self.replaced.lock();
        replaced.retain(|_, (_, last)| is_recent(last));
        let repeated = replaced
            .iter()
            .filter(|(_, (previous, _))| previous.as_ref().is_some_and(is_recent));
        repeated.map(|(peer, _)| *peer).collect()
    }

    pub(super) fn record_narrow_link(&self, peer: u64) {
        self.narrow.lock().insert(peer, Instant::now());
    }

    /// Returns the peers whose links have just held back an append.
    pub(super) fn narrow_links(&self) -> Vec<u64> {
        let mut narrow = self.narrow.lock();
        narrow.retain(|_, at| at.elapsed() < REPORTED_FOR);
        narrow.keys().copied().collect()
    }
}
