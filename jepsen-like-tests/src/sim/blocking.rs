//! [`Scheduler`]: runs a member's threads and blocking calls, and makes them wait for a slow or hung disk.
//!
//! While its disk is healthy, a thread's step runs inline. Otherwise the step runs on a helper thread, which
//! is suspended in each fsync while the member's tasks, the network and the clock go on. The simulation's
//! thread waits whenever a helper runs, so the run stays deterministic.
//!
//! A blocking call always runs inline, and completes only when its fsyncs would have. It does not start while
//! the storage thread is suspended, because it may need a lock which that thread holds.

use std::cell::RefCell;
use std::io;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use kelson_raft::runtime::sim_process::{BlockingScheduler, Job};
use kelson_storage::testing::Random;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Longest time that [`Stalls::call`] adds to a call which only waits for the disk. More would be a faulty
/// disk.
const DISK_CALL_MAX: Duration = Duration::from_millis(300);

/// The duration of an fsync that completes only when the fault ends.
pub const HUNG: Duration = Duration::from_secs(365 * 86_400);

type Work = Box<dyn FnOnce() + Send>;

/// The delays that faults add to a member's blocking work. The default adds none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stalls {
    /// Duration of each fsync of the WAL.
    pub wal_fsync: Duration,
    /// Duration of each fsync of the database and of the other files.
    pub database_fsync: Duration,
    /// Longest duration of a blocking call, such as a long apply.
    pub call: Duration,
}

/// The blocking work of one process lifetime.
pub struct Scheduler {
    stalls: watch::Receiver<Stalls>,
    /// Longest duration of a blocking call without a fault.
    usual_call: Duration,
    random: Mutex<Random>,
    /// Held while a step that uses the database is on a helper thread.
    database: tokio::sync::Mutex<()>,
}

/// What an fsync does on the current thread.
enum OnFsync {
    Nothing,
    /// It is counted, for a blocking call.
    Count(u32),
    /// It is reported, and waits to be resumed.
    Suspend(mpsc::Sender<()>, mpsc::Receiver<()>),
}

thread_local! {
    static ON_FSYNC: RefCell<OnFsync> = const { RefCell::new(OnFsync::Nothing) };
}

/// Lets the simulated time of an fsync pass. The disk calls it before the data becomes durable.
///
/// # Errors
/// The process was killed meanwhile.
pub fn await_fsync() -> io::Result<()> {
    ON_FSYNC.with_borrow_mut(|on_fsync| match on_fsync {
        OnFsync::Nothing => Ok(()),
        OnFsync::Count(fsyncs) => {
            *fsyncs += 1;
            Ok(())
        }
        OnFsync::Suspend(suspended, resumed) => (suspended.send(()).ok())
            .and_then(|()| resumed.recv().ok())
            .ok_or_else(|| io::Error::other("the process was killed")),
    })
}

impl Scheduler {
    /// Creates a scheduler that follows `stalls`. Without a fault, a blocking call takes up to `usual_call`.
    pub fn new(stalls: watch::Receiver<Stalls>, usual_call: Duration, random: Random) -> Self {
        Self { stalls, usual_call, random: Mutex::new(random), database: tokio::sync::Mutex::new(()) }
    }

    /// Waits for the `duration` that the present stalls give, or until they change.
    async fn stall(&self, duration: impl FnOnce(Stalls) -> Duration) {
        let mut stalls = self.stalls.clone();
        let duration = duration(*stalls.borrow_and_update());
        if !duration.is_zero() {
            let _elapsed_or_changed = tokio::time::timeout(duration, stalls.changed()).await;
        }
    }

    async fn step(&self, is_wal: bool, work: Work) {
        let fsync = |stalls: Stalls| {
            if is_wal { stalls.wal_fsync } else { stalls.database_fsync }
        };
        if fsync(*self.stalls.borrow()).is_zero() {
            return work();
        }
        let _database = if is_wal { None } else { Some(self.database.lock().await) };
        let mut helper = Helper::start(work);
        while helper.run_to_fsync() {
            self.stall(fsync).await;
        }
    }

    async fn call(&self, limit: Duration, work: Work) {
        // Other tasks may run both before the work and between it and its result.
        let half = |stalls: Stalls| {
            let longest = stalls.call.min(limit).max(self.usual_call) / 2;
            Duration::from_micros(self.random.lock().below(longest.as_micros() as u64 + 1))
        };
        self.stall(half).await;
        let database = self.database.lock().await;
        ON_FSYNC.set(OnFsync::Count(0));
        work();
        drop(database);
        if let OnFsync::Count(fsyncs) = ON_FSYNC.replace(OnFsync::Nothing) {
            self.stall(|stalls| HUNG.min(stalls.database_fsync * fsyncs)).await;
        }
        self.stall(half).await;
    }
}

impl BlockingScheduler for Scheduler {
    fn run(&self, job: Job, work: Work) -> BoxFuture<'_, ()> {
        match job {
            Job::WalStep | Job::DatabaseStep => self.step(job == Job::WalStep, work).boxed(),
            Job::DiskCall => self.call(DISK_CALL_MAX, work).boxed(),
            _ => self.call(Duration::MAX, work).boxed(),
        }
    }
}

/// A step on a thread of its own, which runs only during [`Helper::run_to_fsync`] and when it is dropped.
struct Helper {
    /// Dropping it fails the step's remaining fsyncs.
    resume: Option<mpsc::Sender<()>>,
    /// Closed when the step has ended.
    suspended: mpsc::Receiver<()>,
    thread: Option<JoinHandle<()>>,
}

impl Helper {
    fn start(work: Work) -> Self {
        let ((resume, resumed), (suspend, suspended)) = (mpsc::channel(), mpsc::channel());
        let runtime = tokio::runtime::Handle::current();
        let step = move || {
            // For the paused clock.
            let _runtime = runtime.enter();
            if resumed.recv().is_ok() {
                ON_FSYNC.set(OnFsync::Suspend(suspend, resumed));
                work();
            }
        };
        let thread = std::thread::Builder::new().spawn(step);
        Self { resume: Some(resume), suspended, thread: Some(thread.expect("a thread can be started")) }
    }

    /// Runs the step until its next fsync. Returns false if it has ended instead.
    fn run_to_fsync(&mut self) -> bool {
        let resumed = self.resume.as_ref().is_some_and(|resume| resume.send(()).is_ok());
        resumed && self.suspended.recv().is_ok()
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        self.resume = None;
        let has_panicked = self.thread.take().is_some_and(|thread| thread.join().is_err());
        assert!(
            !has_panicked || std::thread::panicking(),
            "a thread of a member panicked while its disk was slow"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::{Instant, sleep, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn scheduler(wal_fsync: Duration, database_fsync: Duration) -> (watch::Sender<Stalls>, Scheduler) {
        let (stalls, receiver) = watch::channel(Stalls { wal_fsync, database_fsync, call: Duration::ZERO });
        (stalls, Scheduler::new(receiver, Duration::ZERO, Random::new(1)))
    }

    /// For each fsync, whether it succeeded and how long it took as the work measures it.
    type Seen = Arc<Mutex<Vec<(bool, Duration)>>>;

    fn two_fsyncs(seen: &Seen) -> Work {
        let seen = seen.clone();
        Box::new(move || {
            for _ in 0..2 {
                let began = Instant::now();
                let is_ok = await_fsync().is_ok();
                seen.lock().push((is_ok, began.elapsed()));
            }
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_fsync_takes_simulated_time_within_the_step_and_only_on_its_disk() {
        let ((_stalls, scheduler), seen) = (scheduler(SECOND, Duration::ZERO), Seen::default());
        scheduler.run(Job::WalStep, two_fsyncs(&seen)).await;
        scheduler.run(Job::DatabaseStep, two_fsyncs(&seen)).await;
        let (slow, fast) = ((true, SECOND), (true, Duration::ZERO));
        assert_eq!(*seen.lock(), [slow, slow, fast, fast]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_disk_holds_steps_and_calls_until_it_recovers() {
        for job in [Job::DatabaseStep, Job::DiskCall] {
            let ((stalls, scheduler), start) = (scheduler(Duration::ZERO, HUNG), Instant::now());
            let work = async {
                scheduler.run(job, two_fsyncs(&Seen::default())).await;
                start.elapsed()
            };
            let recover = async {
                sleep(60 * SECOND).await;
                stalls.send_replace(Stalls::default());
            };
            assert_eq!(tokio::join!(work, recover).0, 60 * SECOND);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_kill_fails_the_fsyncs_of_a_suspended_step() {
        let ((_stalls, scheduler), seen) = (scheduler(HUNG, Duration::ZERO), Seen::default());
        let step = scheduler.run(Job::WalStep, two_fsyncs(&seen));
        assert!(timeout(SECOND, step).await.is_err());
        assert_eq!(*seen.lock(), [(false, SECOND), (false, Duration::ZERO)]);
    }
}
