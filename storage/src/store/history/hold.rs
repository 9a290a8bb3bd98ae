//! [`Hold`]: keeps past events readable through later compactions, for a watcher that is expected to resume soon.

use std::sync::Arc;

use crate::store::StoreReader;
use crate::store::pins::Pin;
use crate::store::state::State;

/// A pin on all history that the store had at one moment.
pub(in crate::store) struct Hold {
    /// The compact revision at that moment.
    compacted: Option<u64>,
    /// The state's generation at that moment. A snapshot from the leader replaces the rows whatever is pinned.
    generation: u64,
    pin: Pin,
}

impl StoreReader {
    /// Returns a reader whose [`history`](Self::history) and [`history_of`](Self::history_of) ignore later compactions.
    ///
    /// Those compactions wait for it as for a long read, so drop it soon. If one stops waiting, or a snapshot replaces the
    /// state, the reader rejects compacted revisions like any other.
    #[must_use]
    pub fn holding_history(&self) -> Self {
        let state = self.shared.state.lock();
        let hold = Hold {
            compacted: state.compacted,
            generation: state.generation,
            pin: self.shared.pins.pin(state.compacted.unwrap_or(0)),
        };
        Self {
            shared: Arc::clone(&self.shared),
            hold: Some(Arc::new(hold)),
        }
    }

    /// Returns the compact revision below which this reader has no past events; `None` if it has all of them.
    pub fn history_compacted(&self) -> Option<u64> {
        self.history_compacted_in(&self.shared.state.lock())
    }

    /// As [`Self::history_compacted`], for a caller that holds the state lock.
    pub(super) fn history_compacted_in(&self, state: &State) -> Option<u64> {
        match &self.hold {
            Some(hold) if hold.pin.holds() && hold.generation == state.generation => hold.compacted,
            _ => state.compacted,
        }
    }
}
