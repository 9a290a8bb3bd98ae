//! [`FaultSignal`]: how any part of a member reports a fatal error.

use std::sync::Arc;

use kelson_storage::error::Fault;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Holds a member's first fault. Any thread can raise it, and the task that ends the process awaits it.
#[derive(Clone, Default)]
pub struct FaultSignal {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    fault: Mutex<Option<Fault>>,
    raised: Notify,
}

impl FaultSignal {
    /// Logs and reports a fault. Only the first is kept, because later ones are usually its consequences.
    pub fn raise(&self, fault: Fault) {
        tracing::error!(error = %fault, "this member must stop");
        let mut first = self.inner.fault.lock();
        if first.is_none() {
            *first = Some(fault);
        }
        drop(first);
        // `notify_one` keeps a permit, so a waiter that comes later is not missed.
        self.inner.raised.notify_one();
    }

    /// Resolves with the fault once one is raised. It supports one waiter.
    pub async fn wait(&self) -> Fault {
        loop {
            if let Some(fault) = self.inner.fault.lock().take() {
                return fault;
            }
            self.inner.raised.notified().await;
        }
    }
}
