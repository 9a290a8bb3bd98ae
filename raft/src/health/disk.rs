//! [`DiskMonitor`]: whether the threads that write to the disk make progress, and how long their work takes.
//!
//! A thread that hangs in a system call cannot report that. So those who give it work record when the next
//! step is due, and any task can read how long it is overdue.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use kelson_storage::disk::DiskSpace;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::runtime::executor::Next;
use crate::space::decision::Room;

/// Time without progress after which the WAL is stalled, in election timeouts of at least 1 s.
const WAL_STALL_TIMEOUTS: u32 = 2;

/// Time without progress after which the database is stalled, in election timeouts of at least 1 s. It is
/// longer than the WAL's, because a checkpoint writes up to 64 MiB and no request waits for it.
const DATABASE_STALL_TIMEOUTS: u32 = 5;

/// Number of fsyncs whose median is a member's fsync latency.
const FSYNC_SAMPLES: usize = 9;

/// Median fsync latency from which a disk is slow. etcd recommends a p99 below 10 ms.
pub(crate) const SLOW_FSYNC: Duration = Duration::from_millis(100);

/// Time since the newest slow fsync after which a fast one shows that the disk is repaired.
const REPAIRED_AFTER: Duration = Duration::from_secs(2);

/// Age up to which an fsync, or a long step of the storage thread, says something about the next one. An idle
/// member has none.
const MEMORY: Duration = Duration::from_secs(10);

/// A part of a member's storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskPart {
    /// The write-ahead log.
    Wal,
    /// The database file.
    Database,
}

/// Disk work that has made no progress for longer than a healthy disk explains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    /// What is stalled; the WAL if both are.
    pub part: DiskPart,
    /// Time since its last progress.
    pub duration: Duration,
}

/// The progress of one thread.
#[derive(Default)]
pub(crate) struct Activity {
    state: Mutex<ActivityState>,
}

#[derive(Default)]
struct ActivityState {
    /// When the current step began, or the next one should. `None` while the thread is idle.
    due: Option<Instant>,
    /// Whether work has arrived since the current step began.
    has_work: bool,
    is_suspended: bool,
    /// The end and length of the longest recent step, or of a later one that was at least half as long.
    longest: Option<(Instant, Duration)>,
}

impl ActivityState {
    fn is_due_by(&mut self, now: Instant) {
        self.due = Some(self.due.map_or(now, |due| due.min(now)));
    }
}

impl Activity {
    /// Records that the thread is about to get work. It must precede the handover, or an idle thread could
    /// look overdue.
    pub(crate) fn expect(&self) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.has_work, true) {
            state.is_due_by(Instant::now());
        }
    }

    /// Runs one step of the thread, and returns its result.
    pub(crate) fn step(&self, step: impl FnOnce() -> Next) -> Next {
        {
            let mut state = self.state.lock();
            state.has_work = false;
            state.is_due_by(Instant::now());
        }
        let next = step();
        let (now, mut state) = (Instant::now(), self.state.lock());
        let took = state.due.map_or(Duration::ZERO, |due| now - due);
        if state.longest.is_none_or(|(at, longest)| took >= longest / 2 || now - at > MEMORY) {
            state.longest = Some((now, took));
        }
        state.due = match next {
            Next::End => None,
            Next::Wait(limit) if !state.has_work => limit.map(|limit| now + limit),
            Next::Wait(_) | Next::Again => Some(now),
        };
        next
    }

    /// Runs `work`, which makes the thread wait without the disk being at fault.
    pub(crate) fn suspended<T>(&self, work: impl FnOnce() -> T) -> T {
        self.suspend();
        let result = work();
        self.resume();
        result
    }

    /// Stops the stall timer until [`Activity::resume`].
    pub(crate) fn suspend(&self) {
        self.state.lock().is_suspended = true;
    }

    /// Restarts the stall timer from zero.
    pub(crate) fn resume(&self) {
        self.progressed(Instant::now());
        self.state.lock().is_suspended = false;
    }

    fn progressed(&self, now: Instant) {
        let mut state = self.state.lock();
        state.due = state.due.map(|due| due.max(now));
    }

    fn overdue(&self, now: Instant) -> Duration {
        let state = self.state.lock();
        if state.is_suspended {
            return Duration::ZERO;
        }
        state.due.map_or(Duration::ZERO, |due| now - due)
    }

    fn longest_step(&self, now: Instant) -> Duration {
        let longest = self.state.lock().longest;
        let recent = longest.filter(|(at, _)| now - *at <= MEMORY);
        recent.map_or(Duration::ZERO, |(_, took)| took)
    }
}

/// The progress of the log thread and the storage thread, the WAL's fsync latency, and the free space.
#[derive(Default)]
pub(crate) struct DiskMonitor {
    pub(crate) wal: Activity,
    pub(crate) database: Activity,
    fsyncs: Mutex<Fsyncs>,
    space: Mutex<(Option<DiskSpace>, Room)>,
    /// A file of the data that is no longer at its path, and since when that is known.
    missing_file: Mutex<Option<(PathBuf, Instant)>>,
}

#[derive(Default)]
struct Fsyncs {
    /// The end and length of the newest fsyncs, oldest first.
    newest: VecDeque<(Instant, Duration)>,
    /// Since when their median has been at least [`SLOW_FSYNC`].
    slow_since: Option<Instant>,
}

impl Fsyncs {
    fn median(&self) -> Option<Duration> {
        let mut lengths = [Duration::MAX; FSYNC_SAMPLES];
        for (length, (_, took)) in lengths.iter_mut().zip(&self.newest) {
            *length = *took;
        }
        lengths.sort_unstable();
        Some(lengths[self.newest.len().checked_sub(1)? / 2])
    }
}

/// A member's disk at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskState {
    pub(crate) fsync: Option<Duration>,
    /// For how long fsyncs have been slow, up to the newest one. It is zero if that is not recent.
    pub(crate) slow_for: Duration,
    /// A pessimistic estimate of how long the next fsync takes.
    pub(crate) wal_delay: Duration,
    /// A pessimistic estimate of how long the next checkpoint takes.
    pub(crate) database_delay: Duration,
    pub(crate) stall: Option<Stall>,
    pub(crate) space: Option<DiskSpace>,
    pub(crate) room: Room,
}

impl DiskMonitor {
    /// Records a WAL fsync that has just completed.
    pub(crate) fn synced(&self, took: Duration) {
        let now = Instant::now();
        self.wal.progressed(now);
        let mut fsyncs = self.fsyncs.lock();
        if fsyncs.newest.len() == FSYNC_SAMPLES {
            fsyncs.newest.pop_front();
        }
        fsyncs.newest.push_back((now, took));
        // With few writes, the median lags far behind a repair.
        let is_repaired =
            fsyncs.newest.iter().all(|(at, took)| *took < SLOW_FSYNC || now - *at > REPAIRED_AFTER);
        if is_repaired || fsyncs.median() < Some(SLOW_FSYNC) {
            fsyncs.slow_since = None;
        } else {
            fsyncs.slow_since.get_or_insert(now);
        }
    }

    /// Records the newest measurement of the free space.
    pub(crate) fn set_space(&self, space: Option<DiskSpace>, room: Room) {
        *self.space.lock() = (space, room);
    }

    /// Records that the file at `path` is missing, or that none is. The log thread writes nothing meanwhile.
    pub(crate) fn set_missing_file(&self, path: Option<PathBuf>) {
        *self.missing_file.lock() = path.map(|path| (path, Instant::now()));
    }

    /// Returns the path of the last [`DiskMonitor::set_missing_file`].
    pub(crate) fn missing_file(&self) -> Option<PathBuf> {
        self.missing_file.lock().as_ref().map(|(path, _)| path.clone())
    }

    /// Returns the length of the newest fsync of the WAL, or zero if it is not recent.
    /// Unlike the median, it shows a disk that has only just become slow.
    pub(super) fn newest_fsync(&self) -> Duration {
        let fsyncs = self.fsyncs.lock();
        let recent = fsyncs.newest.back().filter(|(at, _)| at.elapsed() <= MEMORY);
        recent.map_or(Duration::ZERO, |(_, took)| *took)
    }

    /// Returns the state at `now`, with stalls judged by `election_timeout`.
    pub(crate) fn state(&self, election_timeout: Duration, now: Instant) -> DiskState {
        let unit = election_timeout.max(Duration::from_secs(1));
        let (mut wal, database) = (self.wal.overdue(now), self.database.overdue(now));
        // A log that has stopped over a missing file is stalled immediately, even if it has no work.
        if let Some((_, since)) = &*self.missing_file.lock() {
            wal = (now - *since).max(unit * WAL_STALL_TIMEOUTS);
        }
        let stall = [
            (DiskPart::Wal, wal, WAL_STALL_TIMEOUTS),
            (DiskPart::Database, database, DATABASE_STALL_TIMEOUTS),
        ];
        let stall = stall.into_iter().find(|(_, overdue, limit)| *overdue >= unit * *limit);
        let fsyncs = self.fsyncs.lock();
        let newest = fsyncs.newest.back().filter(|(at, _)| now - *at <= MEMORY);
        let just_now = newest.filter(|(at, _)| now - *at <= 2 * unit).map(|(_, took)| *took);
        let slow = newest.zip(fsyncs.slow_since);
        let (space, room) = *self.space.lock();
        DiskState {
            fsync: fsyncs.median(),
            slow_for: slow.map_or(Duration::ZERO, |((at, _), since)| *at - since),
            wal_delay: newest.and(fsyncs.median()).max(just_now).map_or(wal, |usual| usual.max(wal)),
            database_delay: database.max(self.database.longest_step(now)),
            stall: stall.map(|(part, duration, _)| Stall { part, duration }),
            space,
            room,
        }
    }
}
