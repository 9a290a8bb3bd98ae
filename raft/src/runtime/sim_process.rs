//! [`SimProcess`]: one process lifetime of a simulated member, from startup to crash.
//!
//! Every task that the member spawns belongs to it, so a crash can end them all between two polls, and a
//! suspension (like SIGSTOP) can hold them all.
//!
//! openraft spawns tasks and draws random numbers through static functions that take no member. So while a
//! future of a process is polled, a thread-local names the process, and those functions look it up there.

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinHandle};

thread_local! {
    /// Whose future is being polled on this thread.
    static CURRENT: RefCell<Option<Arc<SimProcess>>> = const { RefCell::new(None) };
}

/// Minimum length of the task list at which finished tasks are removed.
const TASKS_MIN: usize = 64;

/// A kind of blocking work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// One step of the thread that writes the WAL.
    WalStep,
    /// One step of another thread.
    DatabaseStep,
    /// A call on the blocking pool whose duration depends on the disk.
    DiskCall,
    /// A call on the blocking pool whose duration depends on a request, such as a long apply or read.
    LongCall,
}

/// Decides when the blocking work of a simulated process runs, and how much simulated time it takes.
pub trait BlockingScheduler: Send + Sync + 'static {
    /// Runs `work`. The future completes when the work counts as done, and never before it has run.
    fn run(&self, job: Job, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()>;
}

/// The tasks, RNG and disk latency of one simulated process.
pub struct SimProcess {
    state: Mutex<State>,
    disk_latency: Box<dyn Fn() -> Duration + Send + Sync>,
    /// `None`: blocking work runs immediately and takes no time.
    scheduler: Option<Box<dyn BlockingScheduler>>,
    wall_clock: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
}

struct State {
    random: u64,
    tasks: Vec<AbortHandle>,
    /// Length of `tasks` at which finished ones are dropped.
    tidy_at: usize,
    ended: bool,
    stopped: bool,
    /// Futures that wanted to be polled while the member was stopped.
    held: Vec<Waker>,
}

impl SimProcess {
    /// Creates a process whose RNG is seeded with `seed`, and whose workers wait `disk_latency()` between
    /// steps.
    pub fn new(seed: u64, disk_latency: impl Fn() -> Duration + Send + Sync + 'static) -> Arc<Self> {
        Self::create(seed, Box::new(disk_latency), None)
    }

    /// As [`SimProcess::new`], for a process whose blocking work is run by `scheduler`.
    pub fn with_scheduler(
        seed: u64,
        disk_latency: impl Fn() -> Duration + Send + Sync + 'static,
        scheduler: impl BlockingScheduler,
    ) -> Arc<Self> {
        Self::create(seed, Box::new(disk_latency), Some(Box::new(scheduler)))
    }

    fn create(
        seed: u64,
        disk_latency: Box<dyn Fn() -> Duration + Send + Sync>,
        scheduler: Option<Box<dyn BlockingScheduler>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(State {
                random: seed,
                tasks: Vec::new(),
                tidy_at: TASKS_MIN,
                ended: false,
                stopped: false,
                held: Vec::new(),
            }),
            disk_latency,
            scheduler,
            wall_clock: OnceLock::new(),
        })
    }

    /// Gives the process a wall clock, which returns microseconds since the Unix epoch. A second call changes
    /// nothing.
    pub fn set_wall_clock(&self, clock: impl Fn() -> u64 + Send + Sync + 'static) {
        self.wall_clock.get_or_init(|| Box::new(clock));
    }

    pub(crate) fn unix_micros(&self) -> u64 {
        self.wall_clock.get().map_or(0, |clock| clock())
    }

    /// Kills the process: none of its futures is polled again.
    pub fn end(&self) {
        let tasks = {
            let mut state = self.state.lock();
            state.ended = true;
            std::mem::take(&mut state.tasks)
        };
        for task in tasks {
            task.abort();
        }
    }

    /// Suspends the process until [`SimProcess::go_on`]. The clock keeps running.
    pub fn stop(&self) {
        self.state.lock().stopped = true;
    }

    /// Resumes a suspended process.
    pub fn go_on(&self) {
        let held = {
            let mut state = self.state.lock();
            state.stopped = false;
            std::mem::take(&mut state.held)
        };
        for waker in held {
            waker.wake();
        }
    }

    /// Returns the process whose future is being polled on this thread.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Spawns a task that belongs to this process.
    pub(crate) fn spawn<T: Send + 'static>(self: &Arc<Self>, future: BoxFuture<'static, T>) -> JoinHandle<T> {
        #[expect(clippy::disallowed_methods, reason = "the simulated process owns the task")]
        let task = tokio::spawn(self.clone().scope(future));
        self.own(task.abort_handle());
        task
    }

    /// Has `task` aborted when this process is killed, which closes its connections as the kernel would.
    pub(crate) fn own(&self, task: AbortHandle) {
        let mut state = self.state.lock();
        if state.tasks.len() >= state.tidy_at {
            state.tasks.retain(|task| !task.is_finished());
            state.tidy_at = (2 * state.tasks.len()).max(TASKS_MIN);
        }
        state.tasks.push(task);
    }

    /// Runs `work` as a call on the blocking pool. As there, it continues if the handle is dropped.
    pub(crate) fn spawn_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        job: Job,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let process = self.clone();
        self.spawn(Box::pin(async move { process.run_blocking(job, work).await }))
    }

    /// Runs `work` through the scheduler; see [`BlockingScheduler::run`].
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        job: Job,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let Some(scheduler) = &self.scheduler else {
            return work();
        };
        let (done, mut result) = oneshot::channel();
        // The receiver is gone only if the process was killed meanwhile.
        scheduler.run(job, Box::new(move || drop(done.send(work())))).await;
        result.try_recv().expect("a scheduler completes only after the work has run")
    }

    /// Wraps `future` so that it is polled as part of this process.
    pub(crate) fn scope<F: Future>(self: Arc<Self>, future: F) -> Scoped<F> {
        Scoped { process: self, future: Box::pin(future) }
    }

    /// Returns the simulated time that a worker's next step waits for the disk.
    pub(crate) fn disk_latency(&self) -> Duration {
        (self.disk_latency)()
    }

    /// Returns the next number of this process's RNG (splitmix64).
    pub(crate) fn random(&self) -> u64 {
        let mut state = self.state.lock();
        state.random = state.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = state.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Whether a future may be polled; if not, `waker` is kept for later.
    fn may_run(&self, waker: &Waker) -> bool {
        let mut state = self.state.lock();
        if state.stopped && !state.ended {
            state.held.push(waker.clone());
        }
        !state.stopped && !state.ended
    }
}

/// A future that is polled as part of its process, and never while that is suspended or killed.
pub(crate) struct Scoped<F> {
    process: Arc<SimProcess>,
    future: Pin<Box<F>>,
}

impl<F: Future> Future for Scoped<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if !self.process.may_run(context.waker()) {
            return Poll::Pending;
        }
        let _current = CurrentGuard::new(&self.process);
        self.future.as_mut().poll(context)
    }
}

/// Sets the current process until it is dropped, even if a poll panics.
struct CurrentGuard {
    before: Option<Arc<SimProcess>>,
}

impl CurrentGuard {
    fn new(process: &Arc<SimProcess>) -> Self {
        Self { before: CURRENT.replace(Some(process.clone())) }
    }
}

impl Drop for CurrentGuard {
    fn drop(&mut self) {
        CURRENT.set(self.before.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process() -> Arc<SimProcess> {
        SimProcess::new(7, || Duration::ZERO)
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_task_starts_ends_with_the_life() {
        let process = process();
        let counted = Arc::new(Mutex::new(0));
        let count = counted.clone();
        let forever = async move {
            loop {
                tokio::time::sleep(Duration::from_secs(1)).await;
                *count.lock() += 1;
            }
        };
        let outer = process.spawn(Box::pin(async move {
            let own = SimProcess::current().expect("polled as a part of the life");
            [own.spawn(Box::pin(forever))]
        }));
        let [inner] = outer.await.unwrap();
        assert!(SimProcess::current().is_none());
        tokio::time::sleep(Duration::from_millis(2500)).await;
        assert_eq!(*counted.lock(), 2);
        process.end();
        assert!(inner.await.unwrap_err().is_cancelled());
        assert_eq!(*counted.lock(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stopped_life_goes_on_where_it_was() {
        let process = process();
        let start = tokio::time::Instant::now();
        let task = process.spawn(Box::pin(async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            start.elapsed()
        }));
        tokio::task::yield_now().await;
        process.stop();
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(!task.is_finished());
        process.go_on();
        assert_eq!(task.await.unwrap().as_secs(), 5);
    }
}
