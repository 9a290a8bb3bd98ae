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
    /// The leader that this member's forwarded writes do not reach, and its term.
    pub(crate) cannot_forward: Mutex<Option<(u64, u64)>>,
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
