//! [`Workers`]: the threads that serve client connections, so that the main thread is left to consensus and
//! apply.
//!
//! Each worker runs its own current-thread runtime. A connection stays on one worker, with all its requests,
//! so they share no task queue. Wake-ups between the threads are [batched](kelson_raft::runtime::wakeups).

use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;

use kelson_raft::runtime::wakeups::Relay;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// Maximum of `--worker-threads`.
pub(crate) const WORKERS_MAX: usize = 256;

/// Maximum of the default. Beyond it the main thread is the limit for every workload.
const DEFAULT_MAX: usize = 16;

/// Cores below which there are no workers by default: handing requests over would cost more than it gains.
const CORES_MIN: usize = 4;

/// Cores that the default leaves to the main, WAL and storage threads.
const CORES_RESERVED: usize = 2;

/// File descriptors of a worker's runtime.
pub(crate) const DESCRIPTORS_EACH: usize = 4;

/// Returns the default number of workers. It follows the CPU affinity and the cgroup's CPU limit.
pub(crate) fn default_count() -> usize {
    count_for(std::thread::available_parallelism().map_or(1, NonZeroUsize::get))
}

fn count_for(cores: usize) -> usize {
    if cores < CORES_MIN {
        return 0;
    }
    (cores - CORES_RESERVED).min(DEFAULT_MAX)
}

/// The worker threads. Dropping it stops them, without waiting.
pub struct Workers {
    pool: Pool,
    stop: DropGuard,
    /// Has a token for each thread.
    running: TaskTracker,
    /// The relay of the thread that started the workers.
    _relay: JoinSet<()>,
}

/// A handle for placing tasks on the workers. The default has none.
#[derive(Clone, Default)]
pub struct Pool(Arc<[Arc<Handle>]>);

impl Pool {
    /// Returns the runtime of the worker with the fewest tasks placed on it, or `None` if there are no
    /// workers. A task counts for as long as it holds the result.
    pub fn place(&self) -> Option<Arc<Handle>> {
        self.0.iter().min_by_key(|worker| Arc::strong_count(worker)).cloned()
    }
}

impl Workers {
    /// Starts `count` workers. It must be called on the member's main runtime.
    pub fn start(count: usize) -> io::Result<Self> {
        let (stopped, running) = (CancellationToken::new(), TaskTracker::new());
        let stop = stopped.clone().drop_guard();
        let start_one = |_| {
            let (stopped, token) = (stopped.clone(), running.token());
            let (started, handle) = std::sync::mpsc::sync_channel(1);
            // The thread builds its runtime, because one cannot be dropped here if the thread does not start.
            std::thread::Builder::new().name("kelson-worker".into()).spawn(move || {
                match Builder::new_current_thread().enable_all().build() {
                    Ok(runtime) => {
                        runtime.spawn(Relay::default());
                        let _ = started.send(Ok(Arc::new(runtime.handle().clone())));
                        runtime.block_on(stopped.cancelled());
                        // What still runs on its blocking pool is reading for clients that are gone.
                        runtime.shutdown_background();
                    }
                    Err(error) => drop(started.send(Err(error))),
                }
                drop(token);
            })?;
            handle.recv().map_err(io::Error::other)?
        };
        let pool = Pool((0..count).map(start_one).collect::<io::Result<_>>()?);
        running.close();
        let mut relay = JoinSet::new();
        if count > 0 {
            relay.spawn(Relay::default());
        }
        Ok(Self { pool, stop, running, _relay: relay })
    }

    /// Returns the handle for placing tasks.
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Stops the workers, and waits until they have dropped their tasks.
    pub async fn stop(self) {
        drop(self.stop);
        self.running.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn the_default_follows_the_cores() {
        assert_eq!([1, 2, 3, 4, 8, 16, 128].map(count_for), [0, 0, 0, 2, 6, 14, 16]);
    }

    #[tokio::test]
    async fn tasks_go_to_the_least_loaded_worker_and_end_with_it() {
        assert!(Workers::start(0).unwrap().pool().place().is_none());
        let workers = Workers::start(3).unwrap();
        let thread_of =
            async |worker: &Handle| worker.spawn(async { std::thread::current().id() }).await.unwrap();
        let mut placed: Vec<_> = (0..3).map(|_| workers.pool().place().unwrap()).collect();
        let mut threads = HashSet::from([std::thread::current().id()]);
        for worker in &placed {
            assert!(threads.insert(thread_of(worker).await));
        }
        let freed = thread_of(&placed.remove(1)).await;
        assert_eq!(thread_of(&workers.pool().place().unwrap()).await, freed);
        let endless = placed[0].spawn(std::future::pending::<()>());
        workers.stop().await;
        assert!(endless.is_finished());
    }
}
