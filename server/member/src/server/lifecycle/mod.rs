//! [`Server`]: a running member, which owns its node, its connections and its tasks.
//!
//! | file | role |
//! |---|---|
//! | `start.rs` | the steps from binding the ports to serving clients |
//! | `assemble.rs` | builds the services over a node |
//! | `tasks.rs` | starts the background tasks |
//! | `stop.rs` | the graceful shutdown, and the stops after which the member starts again |

mod assemble;
mod start;
mod stop;
mod tasks;

use std::sync::Arc;

use kelson_archive::member::ArchiveThread;
use kelson_raft::node::Node;
use kelson_shared::base::workers::Workers;
use kelson_shared::config::Config;
use kelson_shared::data::data_dir::DataDir;
use kelson_storage::error::Fault;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::task::TaskTracker;
use tracing::info;

use super::startup::ClientPorts;
use super::{Ending, Host, ServerError};
use crate::api::router::Router;
use crate::api::traces::Tracer;
use crate::frontend::http::Endpoints;
use crate::frontend::net::connection::{Site, Stop};

/// How a startup ended.
pub(super) enum Startup {
    Serving(Box<Server>),
    Ended(Ending),
}

/// A member that is in the cluster and serves clients.
pub(super) struct Server {
    config: Arc<Config>,
    node: Node,
    /// The directory's lock, which keeps other processes out until the node has stopped.
    data_dir: DataDir,
    stop: Stop,
    /// The task of each connection.
    connections: TaskTracker,
    /// Background tasks of the services.
    service_tasks: TaskTracker,
    /// Accept loops.
    accepting: JoinSet<()>,
    /// Essential tasks. The server stops when one of them ends.
    vital: JoinSet<ServerError>,
    faults: mpsc::UnboundedReceiver<Fault>,
    workers: Workers,
    archive: Option<ArchiveThread>,
    /// The archiver's report that this member has lost a revision.
    lost_revisions: Option<mpsc::Receiver<u64>>,
    tracer: Option<Tracer>,
}

/// The client listeners and what they will serve.
struct Clients {
    metrics_site: Site,
    router: Router,
    ports: ClientPorts,
    endpoints: Endpoints,
}

impl Server {
    /// Serves until a signal, a failure, or the discovery that its data is an old copy.
    pub(super) async fn serve(mut self, config: &Config, host: &mut Host) -> Ending {
        tokio::select! {
            signal = host.stop_signal() => info!(signal, "received signal; shutting down"),
            cause = first_failure(&self.node, &mut self.vital, &mut self.faults) => return self.fail(config, cause, false).await,
            Some(lost) = async { self.lost_revisions.as_mut()?.recv().await } => return self.stop_to_raise(lost).await,
        }
        Ending::Exit(self.end().await)
    }
}

/// Resolves with the first failure of the node, a read or an essential task.
async fn first_failure(
    node: &Node,
    vital: &mut JoinSet<ServerError>,
    faults: &mut mpsc::UnboundedReceiver<Fault>,
) -> ServerError {
    tokio::select! {
        fault = node.fault() => fault.into(),
        Some(fault) = faults.recv() => fault.into(),
        Some(ended) = vital.join_next() => ended.unwrap_or(ServerError::TaskPanicked),
    }
}
