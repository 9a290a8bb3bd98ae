//! [`Warming`]: reads the database file into the page cache in large requests. It decides how all reads that
//! miss the cache reach the device.
//!
//! A cloud volume limits operations and bytes separately, and charges as much for one row as for 40 KiB or
//! more. Reading the whole file in order is therefore ten times faster than reading each row once.
//!
//! A *pass* reads the file in *turns*, one at a time. A turn submits some chunks of the file and waits for
//! them. The size of a turn follows the time that the previous one took, because that is how long a write of
//! the WAL would wait behind it. A large lookup would fill the device's queue and starve both the pass and
//! the WAL. So it takes the turns itself, and adds its own reads to each of them.
//!
//! There is no pass if the file does not fit into memory, because the pass would evict what it has read.
//! Without a pass, a large lookup keeps about one turn of its own reads in flight; see [`ReadAhead`].

mod read_ahead;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

pub(in crate::tables) use self::read_ahead::ReadAhead;
use crate::disk::DiskFile;

/// Bytes that the pass reads with one request. Amazon's and Azure's volumes count a larger one as several.
const CHUNK_BYTES: u64 = 256 * 1024;

/// Bytes that cost as much of a volume's bandwidth as a request costs of its operations. Source: 125 MiB and
/// 3,000 operations per second, on Amazon's gp3.
const OPERATION_BYTES: u64 = 40 * 1024;

/// The time that a turn should take.
const TURN_TIME: Duration = Duration::from_millis(16);

/// The fewest operations of a turn. With fewer, the device's latency would limit the pass.
const OPERATIONS_MIN: u64 = 8;

/// The most operations of a turn. It bounds the first slow turn after a part of the file that was cached.
const OPERATIONS_MAX: u64 = 128;

/// The most reads of a lookup that waits for no turn. Apply prefetches this many rows at a time.
const SMALL_LOOKUP_READS_MAX: usize = 32;

/// Bytes of a file below which it gets no pass.
const FILE_BYTES_MIN: u64 = 4 * 1024 * 1024;

/// The reader of one file's uncached pages.
#[derive(Debug)]
pub(in crate::tables) struct Warming {
    /// The pass in progress. The lock is held for a whole turn.
    pass: Mutex<Option<Pass>>,
    /// Whether a pass is in progress. A lookup reads it without waiting for a turn.
    is_active: AtomicBool,
    /// The number of lookups that take turns, or wait for one.
    lookups: AtomicUsize,
    lookup_ended: Condvar,
    /// The operations that a lookup without a pass keeps in flight. Each one continues with the last one's.
    lookup_operations: AtomicU64,
}

#[derive(Debug)]
struct Pass {
    /// The offset of the next chunk.
    next: u64,
    /// The end of the data that the file system has last reported. A hole follows it.
    data_end: u64,
    /// The length of the file when the pass began. What was appended since is cached.
    end: u64,
    /// Bytes that the pass may still bring into the page cache. The holes within a chunk take memory too.
    room_bytes: u64,
    /// The operations of the next turn.
    operations: u64,
    /// Pages that are read before those of any lookup.
    first: Vec<Range<u64>>,
    buffer: Vec<u8>,
}

/// The thread that takes the turns of a pass while no lookup does. Dropping it ends the pass.
pub(crate) struct WarmingThread {
    warming: Arc<Warming>,
    thread: Option<JoinHandle<()>>,
}

impl Warming {
    pub(in crate::tables) fn new() -> Arc<Self> {
        Arc::new(Self {
            pass: Mutex::new(None),
            is_active: AtomicBool::new(false),
            lookups: AtomicUsize::new(0),
            lookup_ended: Condvar::new(),
            lookup_operations: AtomicU64::new(SMALL_LOOKUP_READS_MAX as u64),
        })
    }

    /// Starts a pass over `file`, if the file fits into the page cache. It begins with the pages `first`,
    /// which readers would otherwise fetch one at a time, and each behind a whole turn.
    pub(in crate::tables) fn start(
        self: &Arc<Self>,
        file: Arc<dyn DiskFile>,
        first: Vec<Range<u64>>,
    ) -> Option<WarmingThread> {
        self.begin(&*file, first)?;
        let warming = Arc::clone(self);
        let thread = std::thread::Builder::new().name("kelson-warm".to_owned());
        Some(WarmingThread {
            warming: Arc::clone(self),
            // Without a thread, the lookups take all turns.
            thread: thread.spawn(move || warming.run(&*file)).ok(),
        })
    }

    fn begin(&self, file: &dyn DiskFile, first: Vec<Range<u64>>) -> Option<()> {
        let data_bytes = file.disk_bytes().filter(|bytes| *bytes >= FILE_BYTES_MIN)?;
        // An eighth is left for the member's growth and for its other files.
        let room_bytes = file.cache_room_bytes()? / 8 * 7;
        if data_bytes > room_bytes {
            return None;
        }
        *self.pass.lock() = Some(Pass {
            next: 0,
            data_end: 0,
            end: file.length().ok()?,
            room_bytes,
            operations: OPERATIONS_MIN,
            first,
            buffer: vec![0; CHUNK_BYTES as usize],
        });
        self.is_active.store(true, Ordering::Relaxed);
        Some(())
    }

    fn run(&self, file: &dyn DiskFile) {
        let mut pass = self.pass.lock();
        while pass.is_some() {
            if self.lookups.load(Ordering::Relaxed) > 0 {
                self.lookup_ended.wait(&mut pass);
            } else {
                self.take_turn(&mut pass, file, &mut Vec::new());
            }
        }
    }

    /// Lets the device read `wanted` concurrently, because one read after another would wait for each in
    /// turn. `wanted` must be ascending. During a pass, it may return only after those reads have ended. The
    /// caller must call [`ReadAhead::advance_to`] before each of its reads, which submits the later ones.
    pub(in crate::tables) fn announce<'a>(
        &'a self,
        file: &'a dyn DiskFile,
        mut wanted: Vec<Range<u64>>,
    ) -> ReadAhead<'a> {
        if wanted.len() <= SMALL_LOOKUP_READS_MAX {
            wanted.drain(..).for_each(|bytes| file.read_ahead(bytes));
        } else if self.is_active.load(Ordering::Relaxed) {
            self.lookups.fetch_add(1, Ordering::Relaxed);
            let mut pass = self.pass.lock();
            while pass.is_some() && !wanted.is_empty() {
                self.take_turn(&mut pass, file, &mut wanted);
            }
            // The count falls under the lock, so that the thread cannot miss the notification.
            self.lookups.fetch_sub(1, Ordering::Relaxed);
            self.lookup_ended.notify_one();
        }
        ReadAhead::new(file, wanted, &self.lookup_operations)
    }

    /// Takes a turn of the pass, and then lets each waiting thread take one.
    fn take_turn(
        &self,
        pass: &mut MutexGuard<'_, Option<Pass>>,
        file: &dyn DiskFile,
        wanted: &mut Vec<Range<u64>>,
    ) {
        let is_active = self.is_active.load(Ordering::Relaxed);
        if !(is_active && pass.as_mut().is_some_and(|pass| pass.turn(file, wanted))) {
            self.is_active.store(false, Ordering::Relaxed);
            **pass = None;
        }
        MutexGuard::bump(pass);
    }
}

impl Pass {
    /// Reads the next chunks, and a part of `wanted`. Removes from `wanted` all that has been read. Returns
    /// whether the pass continues.
    #[expect(
        clippy::disallowed_methods,
        reason = "the time decides only the size of the next turn, and a simulated disk has no pass"
    )]
    fn turn(&mut self, file: &dyn DiskFile, wanted: &mut Vec<Range<u64>>) -> bool {
        let began = Instant::now();
        let chunks = chunks_of_turn(self.operations);
        let mut reads = Vec::new();
        reads.extend((0..chunks).map_while(|_| self.next_chunk(file).ok().flatten()));
        let continues = reads.len() as u64 == chunks;
        wanted.drain(..wanted.partition_point(|bytes| bytes.end <= self.next));
        // The lookup's reads begin at the end of the file, which the pass reaches last.
        let mut operations = chunks;
        while operations < self.operations
            && let Some(last) = self.first.pop().or_else(|| wanted.pop())
        {
            let start = last.start.max(last.end.saturating_sub(CHUNK_BYTES));
            wanted.extend((last.start < start).then_some(last.start..start));
            operations += (last.end - start).div_ceil(OPERATION_BYTES);
            reads.push(start..last.end);
        }
        reads.iter().for_each(|bytes| file.read_ahead(bytes.clone()));
        for bytes in reads {
            // An error may concern a free page, or a part that has been truncated. A read that needs the
            // page reports it.
            let _ = file.read_exact_at(&mut self.buffer[..(bytes.end - bytes.start) as usize], bytes.start);
        }
        self.operations = next_operations(self.operations, began.elapsed());
        continues
    }

    /// Advances to the next chunk that has data, and returns its bytes.
    fn next_chunk(&mut self, file: &dyn DiskFile) -> io::Result<Option<Range<u64>>> {
        if self.next >= self.data_end {
            let Some(data) = file.next_data(self.next)? else {
                return Ok(None);
            };
            (self.next, self.data_end) = (self.next.max(data.start), data.end);
        }
        if self.next >= self.end || self.room_bytes < CHUNK_BYTES {
            return Ok(None);
        }
        let chunk = self.next..self.end.min(self.next + CHUNK_BYTES);
        (self.next, self.room_bytes) = (chunk.end, self.room_bytes - CHUNK_BYTES);
        Ok(Some(chunk))
    }
}

/// Returns how many of a turn's `operations` read chunks. A volume like gp3 then reaches both of its limits.
/// On one with fewer operations per byte, the pass gets up to half of them.
fn chunks_of_turn(operations: u64) -> u64 {
    let per_chunk = CHUNK_BYTES.div_ceil(OPERATION_BYTES);
    (operations / per_chunk).max((operations / 2).min(per_chunk))
}

/// Returns the operations of a turn, given those of the previous one and the time that it `took`.
fn next_operations(operations: u64, took: Duration) -> u64 {
    let fitting = u128::from(operations) * TURN_TIME.as_micros() / took.as_micros().max(1);
    let most = OPERATIONS_MAX.min(2 * operations);
    u64::try_from(fitting).map_or(most, |fitting| fitting.clamp(OPERATIONS_MIN, most))
}

impl Drop for WarmingThread {
    /// Waits for the thread, because its handle keeps the file open and locked.
    fn drop(&mut self) {
        self.warming.is_active.store(false, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests;
