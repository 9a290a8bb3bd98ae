//! [`Writer`]: the log thread, which owns the WAL.
//!
//! It implements group commit: it takes all queued work up to a limit, writes it with one fsync, and then
//! reports completion. Work that arrives during an fsync forms the next group, so batches grow with the load
//! without any timer.
//!
//! The commit position is also saved in the WAL, but lazily. Raft does not need it to be durable, because a
//! restarted member learns it from the leader.
//!
//! Waiting for more records before an fsync gains no throughput. Neither does `io_uring` with a linked write
//! and fsync, which the default seccomp profiles of containers also forbid. Writing the WAL on the main
//! thread would save an estimated 4% to 10% of the CPU time, but a member whose disk hangs would then stop
//! sending heartbeats and serving reads.
//!
//! Every member syncs every entry immediately. Letting the third member delay its fsyncs saves 5% of the CPU
//! time, but makes every write depend on two particular disks instead of the fastest two.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kelson_storage::cover;
use kelson_storage::error::Fault;
use kelson_storage::fail_point;
use kelson_storage::limits::WAL_GROUP_BYTES_MAX;
use kelson_storage::revision::LogPosition;
use kelson_storage::wal::{FlushStep, Wal};
use openraft::storage::IOFlushed;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Shared, Work};
use crate::metrics::Metrics;
use crate::runtime::executor::{Next, Signal, Worker};
use crate::runtime::fault::FaultSignal;
use crate::type_config::TypeConfig;

/// Maximum number of work items taken from the queue in one step. `WAL_GROUP_BYTES_MAX` limits the bytes per
/// fsync.
const GROUP_ITEMS_MAX: usize = 4096;

/// Idle time after which the commit position is written on its own. Until then it waits to be included in
/// another write.
const COMMIT_SAVE_DELAY: Duration = Duration::from_secs(1);

/// Duration of an fsync above which a warning is logged. Source: etcd's `warnSyncDuration`.
const SLOW_FSYNC_WARNING: Duration = Duration::from_secs(1);

/// Interval at which the thread checks whether it may resume, while it is paused because a file is missing.
const PAUSE_CHECK_EVERY: Duration = Duration::from_millis(200);

/// Interval at which an idle thread checks whether the next spare segment has been allocated.
const ALLOCATION_CHECK_EVERY: Duration = Duration::from_millis(20);

/// The state of the log thread.
pub(super) struct Writer {
    wal: Wal,
    shared: Arc<Shared>,
    fault: FaultSignal,
    metrics: Arc<Metrics>,
    items: Vec<Work>,
    /// A committed position to write along with `items`.
    committed: Option<LogPosition>,
    /// The time since which there has been nothing to write.
    quiet_since: Option<Instant>,
    outcome: GroupOutcome,
    /// Whether the last step did no work, because a file in the data directory is missing.
    is_paused: bool,
    /// The error of a write that failed because the WAL's directory was deleted or moved. The member may hold
    /// the last copy of the data in memory, so the error stops it only once the files are back and a restart
    /// can work.
    postponed: Option<Fault>,
}

impl Writer {
    /// Creates the writer of `wal`, which takes its work from `shared`.
    pub(super) fn new(wal: Wal, shared: Arc<Shared>, fault: FaultSignal, metrics: Arc<Metrics>) -> Self {
        Self {
            wal,
            shared,
            fault,
            metrics,
            items: Vec::new(),
            committed: None,
            quiet_since: None,
            outcome: GroupOutcome::default(),
            is_paused: false,
            postponed: None,
        }
    }

    /// Moves the next group of work from the queue to `items`.
    fn take(&mut self) {
        let mut waiting = self.shared.queue.waiting.lock();
        let count = waiting.work.len().min(GROUP_ITEMS_MAX);
        self.items.extend(waiting.work.drain(..count));
        // The commit position is written only together with other work, to save a write. It also waits until
        // the queue is empty, because it may name an entry that is still queued, and recovery ignores a
        // position whose entry is missing.
        if count > 0 && waiting.work.is_empty() {
            self.committed = waiting.committed.take();
        }
    }

    /// Writes and syncs `items`. Returns whether they include the request to stop.
    fn write(&mut self) -> Result<bool, Fault> {
        let mut stop = false;
        for item in self.items.drain(..) {
            self.outcome.write(&mut self.wal, item, &mut stop)?;
            if self.wal.buffered_bytes() > WAL_GROUP_BYTES_MAX {
                cover!("wal_group_split");
                self.outcome.finish(&mut self.wal, &self.shared, &self.metrics)?;
            }
        }
        if let Some(committed) = self.committed.take() {
            self.wal.save_committed(committed);
        }
        self.outcome.finish(&mut self.wal, &self.shared, &self.metrics)?;
        Ok(stop)
    }

    /// Writes the commit position of an idle log. No other write may follow for a long time, and the tools
    /// that read a stopped member's log rely on this position.
    fn write_committed_alone(&mut self) -> Result<(), Fault> {
        let committed = self.shared.queue.waiting.lock().committed.take();
        if let Some(committed) = committed {
            self.wal.save_committed(committed);
            flush(&mut self.wal, false, &self.shared, &self.metrics)?;
        }
        Ok(())
    }

    /// Runs one step, unless a file is missing. Entries written to a deleted file would be acknowledged, and
    /// then be lost at the next restart.
    fn next_unless_paused(&mut self) -> Result<Next, Fault> {
        let lacks_segment = |shared: &Shared| shared.missing_file().is_some();
        self.is_paused = self.shared.queue.disk.missing_file().is_some()
            || (self.postponed.is_some() && lacks_segment(&self.shared));
        if self.is_paused {
            let waiting = self.shared.queue.waiting.lock();
            let stops = waiting.work.iter().any(|work| matches!(work, Work::Stop));
            return Ok(if stops { Next::End } else { Next::Wait(Some(PAUSE_CHECK_EVERY)) });
        }
        match self.postponed.take().map_or_else(|| self.next(), Err) {
            // Starting a new segment can run into the deleted directory before the periodic check for missing
            // files notices it.
            Err(error) if is_not_found(&error) && lacks_segment(&self.shared) => {
                self.postponed = Some(error);
                Ok(Next::Again)
            }
            next => next,
        }
    }

    /// Writes the next group of work or, if there is none, does one step of idle maintenance.
    fn next(&mut self) -> Result<Next, Fault> {
        self.wal.limit_files(self.shared.file_bytes_max.load(Ordering::Relaxed))?;
        self.take();
        if self.items.is_empty() {
            // Measure the idle time with the clock. The thread can be woken early, by the notification for
            // work that it has already taken.
            let quiet = self.quiet_since.get_or_insert_with(Instant::now).elapsed();
            if quiet < COMMIT_SAVE_DELAY {
                return Ok(Next::Wait(Some(COMMIT_SAVE_DELAY - quiet)));
            }
            self.write_committed_alone()?;
            // While idle, prepare spare segments, a bounded step at a time, so that no append has to wait for
            // one.
            let more = self.wal.tidy()?;
            // Poll, because nothing wakes this thread when a spare segment has been allocated, or when a
            // reader releases a segment that has an old encryption key.
            let retry = match self.wal.is_allocating() {
                true => Some(ALLOCATION_CHECK_EVERY),
                false => self.shared.reader.stale_until().map(|_| COMMIT_SAVE_DELAY),
            };
            return Ok(if more { Next::Again } else { Next::Wait(retry) });
        }
        self.quiet_since = None;
        if !self.write()? {
            return Ok(Next::Again);
        }
        self.wal.seal()?;
        Ok(Next::End)
    }
}

fn is_not_found(fault: &Fault) -> bool {
    matches!(fault, Fault::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
}

impl Worker for Writer {
    fn step(&mut self) -> Next {
        let disk = self.shared.queue.disk.clone();
        disk.wal.step(|| {
            let next = self.next_unless_paused();
            self.shared.file_bytes.store(self.wal.file_bytes(), Ordering::Relaxed);
            next.unwrap_or_else(|error| {
                // After a failed write or fsync the file's content is unknown, and a retry could succeed
                // although the kernel has dropped the data. So nothing pending is acknowledged, and the
                // member stops.
                self.outcome.fail(&error);
                self.fault.raise(error);
                Next::End
            })
        })
    }

    fn wait(&self, limit: Option<Duration>) {
        let mut waiting = self.shared.queue.waiting.lock();
        if waiting.work.is_empty() || self.is_paused {
            self.signal().wait(&mut waiting, limit);
        }
    }

    fn signal(&self) -> &Signal {
        &self.shared.queue.ready
    }
}

/// Writes the buffered records, with an fsync if `sync`, and updates the metrics. The fsync metric includes
/// the time of the write, which also waits for the device. In etcd that wait falls into the fsync, so
/// existing alerts look for a slow disk there.
fn flush(wal: &mut Wal, sync: bool, shared: &Shared, metrics: &Metrics) -> Result<(), Fault> {
    let bytes = wal.buffered_bytes() as u64;
    metrics.wal_bytes.add(bytes);
    let began = Instant::now();
    wal.flush_in_steps(sync, |step| {
        let took = began.elapsed();
        match step {
            FlushStep::Written if bytes == 0 => {}
            FlushStep::Written => metrics.wal_write.observe(took),
            FlushStep::Synced => {
                metrics.wal_fsync.observe(took);
                shared.queue.disk.synced(took);
                if took > SLOW_FSYNC_WARNING {
                    tracing::warn!(took = ?took, "expected-duration" = ?SLOW_FSYNC_WARNING, "slow fdatasync");
                }
            }
        }
    })
}

/// The completions that wait for the next fsync, and what that fsync makes durable.
#[derive(Default)]
struct GroupOutcome {
    /// The callback of the newest append. openraft takes it as the completion of all earlier appends too.
    appended: Option<IOFlushed<TypeConfig>>,
    /// The callers that wait for a vote, an incarnation number, a commit position or a purge to be durable.
    waiting: Vec<oneshot::Sender<()>>,
    /// The newest log index that the next fsync makes durable.
    flushed: Option<u64>,
    /// The greatest position that was ever appended, even if it has been truncated since.
    newest: LogPosition,
    /// The number of truncations that this thread has written. The log's cache counts those that were queued.
    truncations: u64,
    needs_sync: bool,
}

impl GroupOutcome {
    /// Adds `item` to the WAL's buffer, and remembers who must be told once it is durable.
    fn write(&mut self, wal: &mut Wal, item: Work, stop: &mut bool) -> Result<(), Fault> {
        match item {
            Work::Append(entries, callback) => {
                for entry in &entries {
                    wal.append(entry)?;
                    self.flushed = Some(entry.position.index);
                    self.newest = self.newest.max(entry.position);
                }
                self.appended = Some(callback);
                self.needs_sync = true;
            }
            Work::Vote(vote, done) => {
                wal.save_vote(vote);
                self.waiting.push(done);
                self.needs_sync = true;
            }
            Work::Incarnation(number, done) => {
                wal.save_incarnation(number);
                self.waiting.push(done);
                self.needs_sync = true;
            }
            Work::Committed(position, done) => {
                wal.save_committed(position);
                self.waiting.push(done);
                self.needs_sync = true;
            }
            Work::Truncate(last) => {
                wal.truncate_after(last)?;
                self.flushed = self.flushed.min(last.map(|position| position.index));
                self.truncations += 1;
                self.needs_sync = true;
            }
            Work::Purge(upto, done) => {
                wal.purge(upto)?;
                self.needs_sync |= done.is_some();
                self.waiting.extend(done);
                fail_point!("raftAfterWALRelease");
            }
            Work::Stop => *stop = true,
        }
        Ok(())
    }

    /// Flushes the group, and only then reports its work as complete.
    ///
    /// A completed append counts towards a quorum. If it were reported before the fsync, a power loss could
    /// remove a write that a client has seen succeed.
    fn finish(&mut self, wal: &mut Wal, shared: &Shared, metrics: &Metrics) -> Result<(), Fault> {
        debug_assert!(
            self.needs_sync || (self.appended.is_none() && self.waiting.is_empty()),
            "work would be acknowledged without an fsync"
        );
        fail_point!("raftBeforeSave");
        flush(wal, self.needs_sync, shared, metrics)?;
        self.needs_sync = false;
        fail_point!("raftAfterSave");
        if let Some(index) = self.flushed.take() {
            let mut cache = shared.cache.lock();
            cache.progress = cache.progress.max(self.newest);
            // If a truncation is still queued, `index` may name a new entry that only the cache holds.
            // Marking that entry as durable would allow its eviction, and readers would get the truncated
            // entry from the WAL.
            if cache.truncations == self.truncations {
                cache.flushed = cache.flushed.max(Some(index));
                cache.trim();
            } else {
                cover!("wal_truncation_overtook_flush");
            }
        }
        if let Some(callback) = self.appended.take() {
            callback.io_completed(Ok(()));
        }
        for done in self.waiting.drain(..) {
            // The send fails if the caller has stopped waiting. The write is durable regardless.
            let _ = done.send(());
        }
        // Spare segments are prepared last, so that their I/O does not delay this group's completions.
        wal.keep_up()
    }

    fn fail(&mut self, error: &Fault) {
        if let Some(callback) = self.appended.take() {
            callback.io_completed(Err(io::Error::other(error.to_string())));
        }
        self.waiting.clear();
    }
}

#[cfg(test)]
mod tests;
