//! [`Member`]: one embedded member, and the thread whose runtime it runs on.

use std::fmt;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use kelson_member::server::{self, Exit, Host};
use kelson_raft::node::Node;
use kelson_shared::config::Config;
use kelson_storage::feature_level::FeatureLevel;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::Error;

/// How long a stopping member waits for its node's threads, and then for its blocking calls.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// A member that can be started and stopped repeatedly. Dropping it stops it.
pub(super) struct Member {
    config: Config,
    /// The Raft node, while it runs.
    node: Arc<Mutex<Option<Node>>>,
    thread: Option<(CancellationToken, JoinHandle<Exit>)>,
}

impl Member {
    /// Returns a member that is not running yet.
    pub(super) fn new(config: Config) -> Self {
        Self { config, node: Arc::default(), thread: None }
    }

    /// Starts the member's thread. `ready` receives `Ok` when the member serves, and `Err` when it ends by
    /// itself.
    pub(super) fn start(&mut self, ready: mpsc::SyncSender<Result<(), String>>) -> Result<(), Error> {
        self.stop()?;
        let stop = CancellationToken::new();
        let (config, node, stopped) = (self.config.clone(), self.node.clone(), stop.clone());
        let thread = std::thread::Builder::new().name(self.config.name.clone()).spawn(move || {
            let name = config.name.clone();
            let exit = run(config, &node, ready.clone(), &stopped);
            let exit = exit.map_err(|cause| format!("{name}: {cause}"));
            if !stopped.is_cancelled() {
                let removed = || format!("{name} has been removed from the cluster");
                // Nothing receives this once startup is over.
                let _ = ready.try_send(Err(exit.clone().err().unwrap_or_else(removed)));
            }
            exit
        });
        self.thread = Some((stop, thread.map_err(Error::io("start a thread"))?));
        Ok(())
    }

    /// Stops the member if it runs, and waits for its threads. Returns the failure that it had ended with.
    pub(super) fn stop(&mut self) -> Result<(), Error> {
        let Some((stop, thread)) = self.thread.take() else {
            return Ok(());
        };
        stop.cancel();
        let panicked = |_| Err(format!("{} panicked", self.config.name));
        thread.join().unwrap_or_else(panicked).map_err(Error::Member)
    }

    pub(super) fn is_running(&self) -> bool {
        self.thread.as_ref().is_some_and(|(_, thread)| !thread.is_finished())
    }

    /// Whether the member runs and has applied the highest feature level.
    pub(super) fn has_all_features(&self) -> bool {
        let level = self.node.lock().as_ref().map(|node| node.reader().feature_level());
        level == Some(FeatureLevel::MAX)
    }

    /// Returns the Raft node, while the member runs.
    pub(super) fn node(&self) -> Option<Node> {
        self.node.lock().clone()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.node.lock().as_ref().is_some_and(|node| node.status().is_leader())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // The member has logged its failure, and `Cluster::stop` returns it to a caller that wants it.
        let _ = self.stop();
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member")
            .field("name", &self.config.name)
            .field("is_running", &self.is_running())
            .finish_non_exhaustive()
    }
}

/// Runs a member on this thread until it ends or `stop` is cancelled.
///
/// Connections are closed, not drained: their clients often run on the thread that waits for this one.
fn run(
    config: Config,
    node: &Arc<Mutex<Option<Node>>>,
    ready: mpsc::SyncSender<Result<(), String>>,
    stop: &CancellationToken,
) -> Exit {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot start the runtime: {error}"))?;
    let host = Host::Embedded { node: node.clone(), ready };
    let exit = runtime.block_on(async {
        let serving = Box::pin(server::run_in(host, config));
        let exit = stop.run_until_cancelled(serving).await.unwrap_or(Ok(()));
        // A daemon leaves the threads of a failed node to the end of its process, but this process goes on.
        let node = node.lock().take();
        if let Some(node) = node
            && tokio::time::timeout(STOP_TIMEOUT, node.halt()).await.is_err()
        {
            return exit.and(Err("the node did not stop in time".into()));
        }
        exit
    });
    runtime.shutdown_timeout(STOP_TIMEOUT);
    exit
}
