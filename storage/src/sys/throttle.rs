//! What a thread that works in the background does so that others need not wait for it.
//!
//! Linux lets a thread that seldom wants a core finish what it is at, however long others have waited, unless that takes up to
//! the next tick, 4 ms at 250 a second: it has had less of the core than they. So puts waited for each bite of a compaction to
//! its end. Only a thread that rests leaves its core to those who wait.

use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant};

/// How long a thread in the background keeps its core. Longer: others wait for longer. Shorter: it wakes up more often.
const SLICE: Duration = Duration::from_micros(100);

/// How long it rests then, at least; whoever waits for the core has it at once.
const PAUSE: Duration = Duration::from_micros(50);

/// A rest that takes longer says that there is always somebody who wants the cores. With more of them the thread would fall
/// behind, and others would not gain what they wait for each other anyway.
const PAUSE_MAX: Duration = Duration::from_millis(1);

thread_local! {
    /// When this thread's turn began; none if it does not rest.
    static SLICE_BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The calling thread, which has nothing to do for others, begins a step. In it, it rests wherever it can; see the module.
#[expect(
    clippy::disallowed_methods,
    reason = "decides nothing but when a thread rests; a simulation has none that calls this"
)]
pub fn enable() {
    SLICE_BEGAN.set(Some(Instant::now()));
}

/// There is much to do, or somebody waits for it: the calling thread does not rest before its next step.
pub fn disable() {
    SLICE_BEGAN.set(None);
}

/// Rests if this thread is in the background and has had its core for long. To be called where nobody needs what it holds.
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

/// When the turn after a rest begins; none if there are to be no more rests in this step.
fn slice_after(pause_began: Instant, now: Instant) -> Option<Instant> {
    (now - pause_began <= PAUSE_MAX).then_some(now)
}

/// The longest turn on a core that Linux gives, in nanoseconds.
#[cfg(target_os = "linux")]
const LONGEST_SLICE: u64 = 100_000_000;

/// Lets whatever else wakes have this thread's core at once, for longer turns of its own: its share of the cores stays what
/// it is. Linux 6.12 and later; earlier ones take the call and do nothing.
///
/// A lower priority would be of more help to others, but nothing would be left for this thread where they never rest, and
/// without privileges there is no way back from it.
///
/// # Errors
/// Where the system will not have it. Nothing is changed then.
#[cfg(target_os = "linux")]
pub fn set_long_slice() -> io::Result<()> {
    let mut attributes = get_attributes()?;
    attributes.sched_runtime = LONGEST_SLICE;
    // SAFETY: The structure is as long as its first field says, and lives until the call returns. 0 is the calling thread.
    let result = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    (result == 0).then_some(()).ok_or_else(io::Error::last_os_error)
}

#[cfg(not(target_os = "linux"))]
pub fn set_long_slice() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// How the calling thread is scheduled.
#[cfg(target_os = "linux")]
fn get_attributes() -> io::Result<libc::sched_attr> {
    // SAFETY: It holds numbers only, for which zero is a value.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = u32::try_from(size_of::<libc::sched_attr>()).expect("a structure of some dozens of bytes");
    // SAFETY: The system writes `size` bytes at most, which the structure has. 0 is the calling thread.
    let result = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) };
    (result == 0)
        .then_some(attributes)
        .ok_or_else(io::Error::last_os_error)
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

    /// Where others never rest, each rest takes as long as their turns: a checkpoint of thousands of blocks would take seconds.
    #[test]
    fn a_long_rest_is_the_last_one_of_a_step() {
        enable();
        let now = SLICE_BEGAN.take().expect("it has just begun");
        assert_eq!(slice_after(now, now + PAUSE_MAX), Some(now + PAUSE_MAX));
        assert_eq!(slice_after(now, now + PAUSE_MAX * 2), None);
    }

    /// A call that the system ignores would look like one that works.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_thread_that_gives_way_has_long_turns_and_the_priority_it_had() {
        let before = get_attributes().unwrap();
        set_long_slice().unwrap();
        let after = get_attributes().unwrap();
        assert_eq!(
            (after.sched_policy, after.sched_nice),
            (before.sched_policy, before.sched_nice)
        );
        // Linux before 6.12 says zero.
        assert!([0, LONGEST_SLICE].contains(&after.sched_runtime));
    }
}
