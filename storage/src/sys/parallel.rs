//! Spreads work that a caller waits for over a few threads.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

/// Bytes of rows from which a read gains from several threads. A smaller read takes a few milliseconds.
pub(crate) const BYTES_MIN: u64 = if cfg!(test) { 1 } else { 8 * 1024 * 1024 };

/// Maximum number of threads that share one read, including the caller's.
///
/// A sort by value of compressible rows takes 0.59 times etcd's time with several threads, and 1.26 times
/// with one.
const THREADS_MAX: usize = 4;

/// Runs `helper` on a thread called `name` while `own` runs on this one, and returns both results. If no
/// thread can be started, `helper` runs after `own`.
pub fn both<A: Send, B>(name: &str, helper: impl FnOnce() -> A + Send, own: impl FnOnce() -> B) -> (A, B) {
    let helper = Mutex::new(Some(helper));
    let help = || helper.lock().take().expect("only one thread runs the helper")();
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, help);
        let own = own();
        match thread {
            Ok(thread) => (thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), own),
            Err(_) => (help(), own),
        }
    })
}

/// Returns the result of `work` for each of `parts`, in their order. Helper threads are called `name`.
pub(crate) fn map<P: Sync, T: Send>(name: &str, parts: &[P], work: impl Fn(&P) -> T + Sync) -> Vec<T> {
    if parts.len() < 2 {
        return parts.iter().map(work).collect();
    }
    let (taken, results) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let take_parts = || {
        loop {
            let place = taken.fetch_add(1, Ordering::Relaxed);
            let Some(part) = parts.get(place) else { return };
            let result = work(part);
            results.lock().push((place, result));
        }
    };
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    std::thread::scope(|scope| {
        for _ in 1..cores.min(THREADS_MAX).min(parts.len()) {
            // If a thread cannot be started, the others take its parts.
            let _ = std::thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, take_parts);
        }
        take_parts();
    });
    let mut results = results.into_inner();
    results.sort_unstable_by_key(|(place, _)| *place);
    results.into_iter().map(|(_, result)| result).collect()
}
