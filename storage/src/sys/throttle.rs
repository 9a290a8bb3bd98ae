//! CPU throttling for background threads.
//!
//! The Linux scheduler favors threads that have used little CPU, so a mostly idle background thread may run
//! until the next tick (4 ms at HZ=250) while request threads wait. To bound that delay, background work
//! sleeps for 50 µs after every 100 µs of work.
//!
//! The storage thread does not run at a lower priority instead. That would improve the p99, but it starves
//! the thread on a busy machine, and an unprivileged process cannot raise its priority again.

use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant};

use crate::platform::platform;

/// How long a throttled thread runs between pauses. A higher value delays other threads for longer; a lower
/// one costs more wakeups.
///
/// With throttling, 2,000 puts meet 66 scheduling delays of 0.25 ms or more. Without it, they meet 282.
const SLICE: Duration = Duration::from_micros(100);

/// Minimum length of a pause, during which a waiting thread gets the core.
const PAUSE: Duration = Duration::from_micros(50);

/// A pause longer than this shows that the cores are saturated, and ends throttling for the current step.
/// Further pauses would make this thread fall behind without helping the others, which wait for each other
/// anyway.
const PAUSE_MAX: Duration = Duration::from_millis(1);

thread_local! {
    /// When this thread's current time slice began; `None` if the thread is not throttled.
    static SLICE_BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Throttles the calling thread and starts its time slice. To be called before each step of background work
/// that no request waits for.
#[expect(
    clippy::disallowed_methods,
    reason = "decides nothing but when a thread rests; a simulation has none that calls this"
)]
pub fn enable() {
    SLICE_BEGAN.set(Some(Instant::now()));
}

/// Stops throttling the calling thread until the next [`enable`], because it has a backlog or a request is
/// waiting for it.
pub fn disable() {
    SLICE_BEGAN.set(None);
}

/// Whether the calling thread is throttled.
pub(crate) fn is_enabled() -> bool {
    SLICE_BEGAN.get().is_some()
}

/// Sleeps if the calling thread is throttled and has used up its time slice. The caller must hold no lock
/// that another thread needs.
#[expect(clippy::disallowed_methods, reason = "as for `enable`")]
pub(crate) fn yield_if_due() {
    let Some(began) = SLICE_BEGAN.get() else {
        return;
    };
    let due = Instant::now();
    if due - began >= SLICE {
        std::thread::sleep(PAUSE);
        SLICE_BEGAN.set(slice_after(due, Instant::now()));
    }
}

/// Sleeps briefly, so that other threads get a lock that the caller has just released.
#[expect(clippy::disallowed_methods, reason = "only after contention, which a simulation does not have")]
pub(crate) fn pause() {
    std::thread::sleep(PAUSE);
}

/// Returns the start of the time slice after a pause, or `None` if the pause was so long that throttling ends
/// for this step.
fn slice_after(pause_began: Instant, now: Instant) -> Option<Instant> {
    (now - pause_began <= PAUSE_MAX).then_some(now)
}

/// Bytes of data from which a pass over all of it is bulk work. A shorter one ends before requests can pile
/// up.
const BULK_BYTES_MIN: u64 = 256 * 1024 * 1024;

/// Lowers the calling thread's priority for good, if its pass over `bytes` of data is bulk work. At normal
/// priority, a few such threads take so much of two cores that requests queue for seconds. The storage thread
/// must not hand its work to one.
pub fn lower_priority(bytes: u64) {
    if bytes >= BULK_BYTES_MIN {
        platform().lower_thread_priority();
    }
}

/// Runs `work`, a step of a pass over `bytes` of data, for a thread that must keep its own priority. Bulk
/// work gets a new thread with a [lower one](lower_priority), if that can be started.
pub fn run_bulk<T: Send>(bytes: u64, work: impl FnOnce() -> T + Send) -> T {
    let mut work = Some(work);
    let mut run = || work.take().map(|work| work());
    let on_thread = |run: &mut (dyn FnMut() -> Option<T> + Send)| {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("kelson-bulk".to_owned());
            let thread = thread.spawn_scoped(scope, || {
                lower_priority(bytes);
                run()
            });
            thread.ok()?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    };
    let result = (bytes >= BULK_BYTES_MIN).then(|| on_thread(&mut run)).flatten();
    result.or_else(run).expect("the work runs on one of the two threads")
}

/// Requests the longest scheduler slice for the calling thread, so that threads that wake up preempt it
/// immediately. Its share of the CPU is unchanged. Kernels before Linux 6.12 accept the call and ignore it.
///
/// A lower priority would help other threads more, but this thread would starve on saturated cores, and an
/// unprivileged process cannot raise the priority again.
///
/// # Errors
/// If the kernel rejects the call, or is not Linux. Nothing has changed in that case.
pub fn set_long_slice() -> io::Result<()> {
    platform().set_long_slice()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Readers and apply call what rests, too, and somebody waits for them.
    #[test]
    fn only_a_thread_that_has_begun_a_turn_rests() {
        yield_if_due();
        assert_eq!(SLICE_BEGAN.get(), None);
        enable();
        let began = SLICE_BEGAN.get();
        while SLICE_BEGAN.get() == began {
            yield_if_due();
        }
        enable();
        disable();
        assert_eq!(SLICE_BEGAN.get(), None);
    }

    /// Where others never rest, each rest takes as long as their turns: a checkpoint of thousands of blocks
    /// would take seconds.
    #[test]
    fn a_long_rest_is_the_last_one_of_a_step() {
        enable();
        let now = SLICE_BEGAN.take().expect("it has just begun");
        assert_eq!(slice_after(now, now + PAUSE_MAX), Some(now + PAUSE_MAX));
        assert_eq!(slice_after(now, now + PAUSE_MAX * 2), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn only_bulk_work_has_a_lower_priority_and_its_caller_keeps_its_own() {
        if !crate::platform::is_linux() {
            return;
        }
        let nice = || rustix::process::nice(0).unwrap();
        let before = nice();
        assert_eq!(run_bulk(BULK_BYTES_MIN, nice), (before + 10).min(19));
        assert_eq!(run_bulk(BULK_BYTES_MIN - 1, nice), before);
        assert_eq!(nice(), before);
    }
}
