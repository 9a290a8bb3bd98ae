//! [`Executor`]: starts every task and thread of a member, so that a simulation can run them itself and a
//! shutdown can end them all.
//!
//! In production, tasks run on the current runtime, blocking work on its pool, and each `Worker` on its own
//! thread. In a simulation, all three run as tasks of a [`SimProcess`].
//!
//! Tasks and blocking work are boxed, because tokio's task is instantiated several times for each type that
//! it runs.

use std::any::Any;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kelson_storage::error::Fault;
use kelson_storage::sys::pass_thread::PassThread;
use kelson_storage::sys::throttle;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

use super::sim_process::{Job, SimProcess};

/// The name of the thread that writes the WAL.
pub(crate) const WAL_THREAD: &str = "kelson-wal";

/// Runs a member's tasks, workers and blocking calls. The default is the production executor.
#[derive(Clone, Default)]
pub struct Executor {
    process: Option<Arc<SimProcess>>,
    offloads_payloads: bool,
}

impl Executor {
    /// Returns an executor that runs everything as tasks of `process`, which can be killed or suspended at
    /// any time.
    pub fn simulated(process: Arc<SimProcess>) -> Self {
        Self { process: Some(process), offloads_payloads: false }
    }

    /// Returns a production executor for a member with cores to spare. Large peer frames are encoded, sent
    /// and received, and large entries are applied, on the blocking pool, which leaves the consensus thread
    /// to consensus.
    pub fn with_spare_cores() -> Self {
        Self { process: None, offloads_payloads: true }
    }

    /// Whether this executor is [`Executor::simulated`].
    pub(crate) fn is_simulated(&self) -> bool {
        self.process.is_some()
    }

    /// Whether this executor is [`Executor::with_spare_cores`].
    pub(crate) fn offloads_payloads(&self) -> bool {
        self.offloads_payloads
    }

    /// Returns an empty set of tasks that run on this executor.
    pub fn tasks(&self) -> Tasks {
        Tasks { process: self.process.clone(), set: Arc::default() }
    }

    /// Polls `future` as part of the member, so that the tasks it spawns belong to the member too.
    pub async fn within<F>(&self, future: F) -> F::Output
    where
        F: Future + Send,
        F::Output: Send,
    {
        match &self.process {
            None => future.await,
            Some(process) => process.clone().scope(future).await,
        }
    }

    /// Runs `work`, which may block on the disk, off the runtime.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Blocked> {
        self.blocking_as(Job::DiskCall, work).await
    }

    /// Like [`Executor::blocking`], and tells a simulation which kind of `job` it is.
    pub(crate) async fn blocking_as<T: Send + 'static>(
        &self,
        job: Job,
        work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Blocked> {
        let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
        let running = match &self.process {
            None => tokio::task::spawn_blocking(work),
            Some(process) => process.spawn_blocking(job, work),
        };
        match running.await {
            Ok(done) => done
                .downcast::<Result<T, Fault>>()
                .expect("it is the output of `work`")
                .map_err(Blocked::Fault),
            Err(error) => Err(Blocked::Interrupted(error.to_string())),
        }
    }

    /// Returns a thread for all steps of a pass over `bytes` of data. In a simulation, each step stays part
    /// of its blocking call.
    pub(crate) fn pass_thread(&self, bytes: u64) -> PassThread {
        match self.process {
            None => PassThread::start("kelson-bulk", bytes),
            Some(_) => PassThread::default(),
        }
    }

    /// Runs `step`, which may block on the disk, on `thread`. It continues if the future is dropped.
    pub(crate) async fn blocking_on<T: Send + 'static>(
        &self,
        thread: &PassThread,
        step: impl FnOnce() -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Blocked> {
        let thread = thread.clone();
        self.blocking(move || thread.run(step)).await
    }

    /// Runs two pieces of blocking work in parallel. A simulation runs them in order, as does a process that
    /// cannot start a thread.
    pub(crate) fn both<A, B: Send>(
        &self,
        first: impl FnOnce() -> A,
        second: impl Fn() -> B + Sync,
    ) -> (A, B) {
        std::thread::scope(|scope| {
            let spawn = || std::thread::Builder::new().spawn_scoped(scope, &second).ok();
            let thread = self.process.is_none().then(spawn).flatten();
            let first = first();
            match thread {
                Some(thread) => {
                    (first, thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                }
                None => (first, second()),
            }
        })
    }

    /// Returns a random number, which in a simulation comes from the process's seed.
    pub fn random(&self) -> u64 {
        self.process.as_ref().map_or_else(rand::random, |process| process.random())
    }

    /// Returns the wall clock in microseconds since the Unix epoch. A simulated process without one gets 0.
    #[expect(clippy::disallowed_methods, reason = "this is where the wall clock is injected")]
    pub fn unix_micros(&self) -> u64 {
        if let Some(process) = &self.process {
            return process.unix_micros();
        }
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        since.map_or(0, |since| u64::try_from(since.as_micros()).unwrap_or(0))
    }

    /// Creates the signal for a worker that this executor will run.
    pub(crate) fn signal(&self) -> Signal {
        match self.process {
            None => Signal::Thread(Condvar::new()),
            Some(_) => Signal::Task(Notify::new()),
        }
    }

    /// Starts `worker` on a thread named `name`, or as a task in a simulation.
    pub(crate) fn start(&self, name: &str, worker: impl Worker) -> Result<Running, Fault> {
        match &self.process {
            None => std::thread::Builder::new()
                .name(name.to_owned())
                .spawn(move || run_thread(worker))
                .map(Running::Thread)
                .map_err(|source| Fault::io("start thread", std::path::Path::new(name), source)),
            Some(process) => {
                let task = run_task(name.to_owned(), Box::new(worker), process.clone());
                Ok(Running::Task(process.spawn(Box::pin(task))))
            }
        }
    }
}

/// Runs `work` on the runtime's blocking pool, or as blocking work of the simulated process whose task calls
/// this. It is for code that holds no [`Executor`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match SimProcess::current() {
        None => tokio::task::spawn_blocking(work),
        Some(process) => process.spawn_blocking(Job::LongCall, work),
    }
}

/// Why blocking work has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Blocked {
    /// The work failed.
    #[error("{0}")]
    Fault(Fault),
    /// The runtime is shutting down, or the work panicked.
    #[error("interrupted: {0}")]
    Interrupted(String),
}

impl From<Blocked> for io::Error {
    fn from(blocked: Blocked) -> Self {
        Self::other(blocked.to_string())
    }
}

/// A loop that needs its own thread because it blocks on the disk.
pub(crate) trait Worker: Send + 'static {
    /// Does a bounded amount of work. It may block on the disk, but on nothing else.
    fn step(&mut self) -> Next;
    /// Blocks the thread until there is work, or for at most `limit`.
    fn wait(&self, limit: Option<Duration>);
    /// Returns the signal that is notified when there is work.
    fn signal(&self) -> &Signal;
    /// Whether requests rarely wait for this worker, so that its thread should be throttled in favor of
    /// others.
    fn is_background(&self) -> bool {
        false
    }
}

/// What a worker needs after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Run another step immediately.
    Again,
    /// Wait for the signal, or for at most this long.
    Wait(Option<Duration>),
    /// Exit.
    End,
}

/// Wakes a worker: a condition variable for a thread, a `Notify` for a simulated task.
pub(crate) enum Signal {
    Thread(Condvar),
    Task(Notify),
}

impl Signal {
    /// Wakes the worker. A simulated worker that is not waiting returns immediately from its next wait.
    pub(crate) fn notify(&self) {
        match self {
            Self::Thread(condvar) => {
                condvar.notify_one();
            }
            Self::Task(notify) => notify.notify_one(),
        }
    }

    /// Blocks a worker's thread for at most `limit`. The caller must have checked its condition under
    /// `guard`, or it can miss a notification.
    pub(crate) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>, limit: Option<Duration>) {
        let Self::Thread(condvar) = self else {
            unreachable!("only threads block, and a worker's signal comes from the executor that runs it");
        };
        match limit {
            Some(limit) => {
                condvar.wait_for(guard, limit);
            }
            None => condvar.wait(guard),
        }
    }

    async fn notified(&self) {
        match self {
            Self::Thread(_) => unreachable!("only simulated workers await their signal"),
            Self::Task(notify) => notify.notified().await,
        }
    }
}

fn run_thread(mut worker: impl Worker) {
    let is_background = worker.is_background();
    if is_background && let Err(error) = throttle::set_long_slice() {
        tracing::debug!(%error, "cannot change the scheduling of a background thread");
    }
    loop {
        if is_background {
            throttle::enable();
        }
        match worker.step() {
            Next::Again => {}
            Next::Wait(limit) => worker.wait(limit),
            Next::End => return,
        }
    }
}

/// Runs a worker in virtual time. The usual disk latency passes between two steps, and the process's
/// scheduler may add more within one.
async fn run_task(name: String, mut worker: Box<impl Worker>, process: Arc<SimProcess>) {
    loop {
        let next;
        let step = move || (worker.step(), worker);
        (next, worker) = process
            .run_blocking(if name == WAL_THREAD { Job::WalStep } else { Job::DatabaseStep }, step)
            .await;
        match next {
            Next::Again => {}
            Next::Wait(None) => worker.signal().notified().await,
            // Woken or not, it goes on.
            Next::Wait(Some(limit)) => {
                let _ = tokio::time::timeout(limit, worker.signal().notified()).await;
            }
            Next::End => return,
        }
        tokio::time::sleep(process.disk_latency()).await;
    }
}

/// The join handle of a worker.
pub(crate) enum Running {
    Thread(std::thread::JoinHandle<()>),
    Task(JoinHandle<()>),
}

impl Running {
    /// Waits for the worker to exit, which the caller must have requested. Returns `false` if it panicked or
    /// was aborted.
    pub(crate) async fn ended(self) -> bool {
        match self {
            Self::Thread(thread) => {
                tokio::task::spawn_blocking(move || thread.join().is_ok()).await.unwrap_or(false)
            }
            Self::Task(task) => task.await.is_ok(),
        }
    }
}

/// A set of tasks with one owner. They are aborted when the last clone is dropped.
#[derive(Clone)]
pub struct Tasks {
    process: Option<Arc<SimProcess>>,
    set: Arc<Mutex<JoinSet<()>>>,
}

impl Tasks {
    /// Spawns a task on the current runtime, and reaps the tasks that have finished.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.spawn_boxed(Box::pin(task))
    }

    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) -> AbortHandle {
        let mut set = self.set.lock();
        while set.try_join_next().is_some() {}
        match &self.process {
            None => set.spawn(task),
            Some(process) => {
                let task = set.spawn(process.clone().scope(task));
                process.own(task.clone());
                task
            }
        }
    }

    /// Aborts every task at its next await.
    pub fn abort_all(&self) {
        self.set.lock().abort_all();
    }
}
