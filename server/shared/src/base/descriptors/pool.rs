//! [`Pool`]: the connection permits of one kind of listener, and its counters.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Pause after an accept that failed for lack of descriptors or memory. The socket stays readable, so
/// retrying immediately would spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Shortest time between two log lines about the same trouble of one pool.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The right to keep one accepted connection open. Drop it after the socket.
pub type Permit = OwnedSemaphorePermit;

/// A fixed number of permits.
pub struct Pool {
    name: &'static str,
    capacity: usize,
    permits: Arc<Semaphore>,
    shed: Mutex<Occurrences>,
    accept_errors: Mutex<Occurrences>,
}

impl Pool {
    pub(super) fn new(name: &'static str, capacity: usize) -> Self {
        let capacity = capacity.min(Semaphore::MAX_PERMITS);
        Self {
            name,
            capacity,
            permits: Arc::new(Semaphore::new(capacity)),
            shed: Mutex::default(),
            accept_errors: Mutex::default(),
        }
    }

    /// A permit, unless all are in use.
    pub fn try_acquire(&self) -> Option<Permit> {
        self.permits.clone().try_acquire_owned().ok()
    }

    /// Waits for a permit.
    pub(super) async fn acquire(&self) -> Permit {
        let permit = self.permits.clone().acquire_owned().await;
        permit.expect("the semaphore is never closed")
    }

    /// Counts a connection that was closed because all permits were in use, and logs it with a rate limit.
    pub fn note_shed(&self) {
        if let Some(total) = self.shed.lock().count(Instant::now()) {
            tracing::warn!(
                listener = self.name,
                "connection-limit" = self.capacity,
                total,
                "connection limit reached, closing connections; look for a connection leak or raise the limit on open files"
            );
        }
    }

    /// Handles a failed accept and returns when the next one should be tried. No error ends a listener.
    pub async fn recover_from(&self, error: io::Error) {
        use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
        // These concern one connection only.
        if matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted) {
            return;
        }
        let total = self.accept_errors.lock().count(Instant::now());
        if let Some(total) = total {
            tracing::warn!(listener = self.name, total, %error, "failed to accept a connection, trying again");
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }

    pub fn name(&self) -> &'static str {
        self.name
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    pub fn in_use(&self) -> usize {
        self.capacity - self.permits.available_permits()
    }

    pub fn shed_total(&self) -> u64 {
        self.shed.lock().total
    }

    pub fn accept_errors_total(&self) -> u64 {
        self.accept_errors.lock().total
    }
}

/// A counter of events that are logged at most once per [`LOG_INTERVAL`].
#[derive(Default)]
struct Occurrences {
    total: u64,
    logged_at: Option<Instant>,
}

impl Occurrences {
    /// Counts one event. Returns the total if a log line is due.
    fn count(&mut self, now: Instant) -> Option<u64> {
        self.total += 1;
        if self.logged_at.is_some_and(|at| now < at + LOG_INTERVAL) {
            return None;
        }
        self.logged_at = Some(now);
        Some(self.total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_event_is_counted_and_one_per_interval_is_logged() {
        let (start, mut events) = (Instant::now(), Occurrences::default());
        let logged = [0, 1, 9, 10, 19, 25].map(|second| events.count(start + Duration::from_secs(second)));
        assert_eq!(logged, [Some(1), None, None, Some(4), None, Some(6)]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_errors_of_the_whole_listener_pause_it() {
        let (start, pool) = (Instant::now(), Pool::new("test", 1));
        pool.recover_from(io::Error::from_raw_os_error(libc::ECONNABORTED)).await;
        assert_eq!((start.elapsed(), pool.accept_errors_total()), (Duration::ZERO, 0));
        pool.recover_from(io::Error::from_raw_os_error(libc::EMFILE)).await;
        assert_eq!((start.elapsed(), pool.accept_errors_total()), (ACCEPT_PAUSE, 1));
    }
}
