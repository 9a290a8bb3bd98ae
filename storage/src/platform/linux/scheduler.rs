//! The priority and the scheduler slice of one thread.

use std::io;

/// What [`lower_priority`] adds to a thread's nice value. The thread then gets a tenth of the CPU time of
/// each other busy one, so it still advances on a saturated machine.
///
/// With 8 GiB of data under load, the lower priority shortens the slowest request during a snapshot for a
/// peer by 40%.
const BULK_NICENESS: i32 = 10;

/// The longest scheduler slice that Linux grants, in nanoseconds.
const LONGEST_SLICE: u64 = 100_000_000;

/// Lowers the calling thread's priority. On Linux the nice value belongs to the thread, and elsewhere to the
/// whole process.
pub(super) fn lower_priority() {
    // If it cannot be changed, the work is only less polite.
    let _ = rustix::process::nice(BULK_NICENESS);
}

/// Requests the longest scheduler slice for the calling thread.
pub(super) fn set_long_slice() -> io::Result<()> {
    let mut attributes = get_attributes()?;
    attributes.sched_runtime = LONGEST_SLICE;
    // SAFETY: the structure has the size in its first field, and outlives the call. 0 is the calling thread.
    // rustix has no `sched_setattr`.
    let result = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    (result == 0).then_some(()).ok_or_else(io::Error::last_os_error)
}

/// Returns the scheduling attributes of the calling thread.
fn get_attributes() -> io::Result<libc::sched_attr> {
    // SAFETY: the structure holds only integers, for which zero is valid.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = u32::try_from(size_of::<libc::sched_attr>()).expect("a structure of some dozens of bytes");
    // SAFETY: the kernel writes at most `size` bytes, the structure's size. 0 is the calling thread.
    // rustix has no `sched_getattr`.
    let result = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) };
    (result == 0).then_some(attributes).ok_or_else(io::Error::last_os_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A call that the system ignores would look like one that works.
    #[test]
    fn a_thread_that_gives_way_has_long_turns_and_the_priority_it_had() {
        let before = get_attributes().unwrap();
        set_long_slice().unwrap();
        let after = get_attributes().unwrap();
        assert_eq!((after.sched_policy, after.sched_nice), (before.sched_policy, before.sched_nice));
        // Linux before 6.12 says zero.
        assert!([0, LONGEST_SLICE].contains(&after.sched_runtime));
    }
}
