//! [`StateLock`]: the lock of the in-memory state, which lets a long apply see whether readers wait.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::state::State;

/// A mutex that records contention.
pub(super) struct StateLock {
    state: Mutex<State>,
    is_contended: AtomicBool,
}

impl StateLock {
    pub(crate) fn new(state: State) -> Self {
        Self { state: Mutex::new(state), is_contended: AtomicBool::new(false) }
    }

    /// Locks the state. A long command can be in progress: see [`State::settled_root`].
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.try_lock().unwrap_or_else(|| {
            self.is_contended.store(true, Ordering::Relaxed);
            self.state.lock()
        })
    }

    /// Whether a thread has had to wait since the last call.
    pub(crate) fn take_contended(&self) -> bool {
        self.is_contended.swap(false, Ordering::Relaxed)
    }
}
