//! [`PassThread`]: one thread for all steps of a long pass over data, such as the transfer of a snapshot.
//!
//! Each thread allocates from one of jemalloc's arenas, which returns its free pages to the kernel when its
//! last thread ends. A new thread for each step would therefore fault its memory in again each time. Steps on
//! changing threads also leave free memory in several arenas, where the next step cannot reuse it. A member
//! that receives 1 million keys would need 226 MiB instead of 156.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{self, Receiver, SyncSender};

use parking_lot::Mutex;

use super::throttle;

type Job = Box<dyn FnOnce() + Send>;

/// A handle to a thread that runs steps one after another. The thread ends with the last clone of its handle.
///
/// The default has no thread, and runs each step on the caller's. A simulation needs that.
#[derive(Clone, Debug, Default)]
pub struct PassThread {
    jobs: Option<SyncSender<Job>>,
}

/// The result of a step that has been handed to a [`PassThread`].
///
/// The mutex is never locked. It makes this type `Sync`, and with it the public types that hold one.
pub(crate) struct Pending<T>(Mutex<Receiver<std::thread::Result<T>>>);

impl PassThread {
    /// Starts a thread called `name` for a pass over `bytes` of data, which decide [its
    /// priority](throttle::lower_priority). If no thread can be started, the steps run on the caller's.
    pub fn start(name: &str, bytes: u64) -> Self {
        let (jobs, queued) = mpsc::sync_channel::<Job>(1);
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            throttle::lower_priority(bytes);
            queued.into_iter().for_each(|job| job());
        });
        Self { jobs: thread.is_ok().then_some(jobs) }
    }

    /// Runs `step`, and blocks until it has ended.
    pub fn run<T: Send + 'static>(&self, step: impl FnOnce() -> T + Send + 'static) -> T {
        self.begin(step).wait()
    }

    /// Hands `step` to the thread. All that `step` owns has been dropped by the time its result is ready.
    pub(crate) fn begin<T: Send + 'static>(&self, step: impl FnOnce() -> T + Send + 'static) -> Pending<T> {
        let (done, result) = mpsc::sync_channel(1);
        // The send fails only if nobody waits for the result.
        let job = move || drop(done.send(catch_unwind(AssertUnwindSafe(step))));
        match &self.jobs {
            Some(jobs) => jobs.send(Box::new(job)).expect("the thread outlives its handles"),
            None => job(),
        }
        Pending(Mutex::new(result))
    }
}

impl<T> Pending<T> {
    /// Blocks until the step has ended. A panic of the step continues here.
    pub(crate) fn wait(self) -> T {
        let result = self.0.into_inner().recv().expect("the thread runs every step");
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Blocks until the step has ended, and ignores how.
    pub(crate) fn discard(self) {
        drop(self.0.into_inner().recv());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_steps_run_on_one_other_thread_unless_there_is_none() {
        let current = || std::thread::current().id();
        let thread = PassThread::start("pass", 0);
        let first = thread.run(current);
        assert_ne!(first, current());
        assert!(catch_unwind(AssertUnwindSafe(|| thread.run(|| panic!("a step fails")))).is_err());
        assert_eq!(thread.run(current), first);
        assert_eq!(PassThread::default().run(current), current());
    }
}
