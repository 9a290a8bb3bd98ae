//! [`Meter`]: counts the memory and the steps of work of this thread.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use kelson_storage::instrument::work;

/// What a member has spent on a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// The most bytes that were allocated at one time, beyond those at the start.
    pub peak_bytes: u64,
    /// The bytes of all allocations, which stand for the work of copying.
    pub allocated_bytes: u64,
    /// See [`work`].
    pub steps: u64,
    /// The bytes that were written to the WAL.
    pub logged_bytes: u64,
}

/// The fields of a [`Cost`], in the order of [`Cost::NAMES`].
pub type Measures = [u64; 4];

impl Cost {
    pub const NAMES: [&str; 4] = ["peak bytes", "allocated bytes", "steps", "logged bytes"];

    pub fn measures(self) -> Measures {
        [self.peak_bytes, self.allocated_bytes, self.steps, self.logged_bytes]
    }
}

#[derive(Clone, Copy)]
struct Heap {
    live: i64,
    peak: i64,
    allocated: u64,
}

const UNUSED: Heap = Heap { live: 0, peak: 0, allocated: 0 };

thread_local! {
    static HEAP: Cell<Heap> = const { Cell::new(UNUSED) };
    static IGNORED_STEPS: Cell<u64> = const { Cell::new(0) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn count(allocated: usize, freed: usize) {
    let mut heap = HEAP.get();
    heap.live += allocated as i64 - freed as i64;
    heap.peak = heap.peak.max(heap.live);
    heap.allocated += allocated as u64;
    HEAP.set(heap);
}

// SAFETY: every call is passed on to the system's allocator unchanged, and counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size(), 0);
        // SAFETY: the caller's contract is that of `System`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(0, layout.size());
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }

    /// Counts the whole new size as allocated, because growing may copy the content.
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size, layout.size());
        // SAFETY: as above.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

/// A running measurement. A thread can have one at a time.
pub struct Meter {
    steps_before: u64,
}

impl Meter {
    pub fn start() -> Self {
        HEAP.set(UNUSED);
        IGNORED_STEPS.set(0);
        Self { steps_before: work::steps() }
    }

    pub fn stop(self, logged_bytes: u64) -> Cost {
        let heap = HEAP.get();
        Cost {
            peak_bytes: heap.peak.cast_unsigned(),
            allocated_bytes: heap.allocated,
            steps: work::steps() - self.steps_before - IGNORED_STEPS.get(),
            logged_bytes,
        }
    }
}

/// Runs `job` without counting it.
pub fn unmetered(job: impl FnOnce()) {
    let (heap, steps) = (HEAP.get(), work::steps());
    job();
    HEAP.set(heap);
    IGNORED_STEPS.set(IGNORED_STEPS.get() + work::steps() - steps);
}
