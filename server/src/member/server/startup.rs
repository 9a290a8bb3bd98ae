//! The first two phases of startup: binding the ports, and starting the Raft node on the data directory.

use std::sync::Arc;

use kelson_raft::environment::Environment;
use kelson_raft::executor::Executor;
use kelson_raft::node::Node;
use kelson_storage::disk::EncodedDisk;
use kelson_storage::encoding::Encoding;
use kelson_storage::error::Fault;
use tokio::task::JoinSet;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use super::join::Removed;
use super::listeners::{self, Listeners};
use super::{Host, ServerError, plan};
use crate::api::router::Router;
use crate::base::blocking::spawn_blocking;
use crate::base::encryption;
use crate::base::workers::Workers;
use crate::config::tls_policy::Policy;
use crate::config::{Config, Settings};
use crate::data::data_dir::DataDir;
use crate::data::import::{adoption, restore};
use crate::frontend::http::{Endpoints, Surface};
use crate::frontend::net::connection::{Http2Settings, Site, Stop};
use crate::security::auth::Authenticator;
use crate::security::tls::Rejections;
use crate::security::tls::peers::PeerTransport;

/// A member that has its ports and serves metrics, and has not opened its data yet.
pub(super) struct Bound {
    pub(super) authenticator: Authenticator,
    pub(super) rejections: Arc<Rejections>,
    /// The client listeners. Those for metrics are in `accepting`.
    pub(super) listeners: Listeners,
    pub(super) workers: Workers,
    pub(super) endpoints: Endpoints,
    pub(super) metrics_site: Site<Router>,
    pub(super) accepting: JoinSet<()>,
}

impl Bound {
    /// Reads the keys and certificates, and binds the ports. Also returns the transport to the peers.
    pub(super) fn bind(config: &Config) -> Result<(Self, Arc<PeerTransport>), String> {
        let (policy, _) = Policy::new(&config.security.policy)?;
        let authenticator = Authenticator::new(&config.auth, config.log_rotation.as_ref())?;
        let rejections = Arc::new(Rejections::default());
        let mut listeners = Listeners::bind(config, &policy, &rejections)?;
        restore::refuse_unfinished(&config.data_dir).map_err(|fault| fault.to_string())?;
        let workers = Workers::start(config.worker_threads)
            .map_err(|cause| format!("cannot start the worker threads: {cause}"))?;
        let endpoints = Endpoints::new();
        let metrics_site = Site {
            grpc: None,
            endpoints: Some((Surface::Metrics, endpoints.clone())),
            http2: Http2Settings {
                max_concurrent_streams: config.limits.max_concurrent_streams,
                keepalive: config.keepalive,
            },
            stop: Stop::default(),
            tasks: TaskTracker::new(),
        };
        let mut accepting = JoinSet::new();
        for listener in listeners.metrics.drain(..) {
            accepting.spawn(metrics_site.clone().serve(listener));
        }
        let transport = listeners::peers(config, &policy, rejections.clone())?;
        let bound = Self {
            authenticator,
            rejections,
            listeners,
            workers,
            endpoints,
            metrics_site,
            accepting,
        };
        Ok((bound, Arc::new(transport)))
    }

    /// Closes the ports, so that they can be bound again.
    pub(super) async fn release(mut self) {
        self.metrics_site.stop.drain.cancel();
        self.accepting.shutdown().await;
        self.workers.stop().await;
    }
}

/// Adopts etcd's data if there is any, claims the data directory and starts the node. Returns `None` if a signal came
/// first. A member that was removed fails with [`Fault::Removed`].
pub(super) async fn start_node(
    settings: &Settings,
    transport: &Arc<PeerTransport>,
    host: &mut Host,
) -> Result<Option<(Node, DataDir)>, ServerError> {
    let config = &settings.config;
    let Some(encoding) = unless_stopped(host, load_encoding(settings)).await else {
        return Ok(None);
    };
    let encoding = encoding.map_err(ServerError::Start)?;
    let Some(adopted) = unless_stopped(host, adoption::adopt(settings, &**transport)).await else {
        return Ok(None);
    };
    adopted.map_err(|fault| ServerError::Start(fault.to_string()))?;
    if encoding.keys.active_id().is_some() {
        for path in encryption::unconverted_copies(&config.data_dir, config.wal_dir.as_deref()) {
            warn!(path = %path.display(), "this copy of the data is not converted to the encryption key; delete it once you do not need it");
        }
    }
    let mut data_dir = DataDir::claim(config).map_err(ServerError::Start)?;
    if Removed::of(settings)
        .forbids_start()
        .map_err(ServerError::Start)?
    {
        return Err(Fault::Removed.into());
    }
    let Some(plan) = unless_stopped(host, plan::plan(settings, &mut data_dir, &**transport)).await else {
        return Ok(None);
    };
    let mut plan = plan.map_err(ServerError::Start)?;
    plan.options.archives = settings.archive.location.is_some();
    let environment = Environment {
        disk: EncodedDisk::over(config.disk(), encoding),
        transport: transport.clone(),
        wal_segment_bytes: host.wal_segment_bytes(),
        executor: if config.worker_threads > 0 {
            Executor::with_spare_cores()
        } else {
            Executor::default()
        },
        ..Environment::real(&plan.node)
    };
    let node = match unless_stopped(host, Node::start_with(environment, plan.node, plan.options)).await {
        Some(Ok(node)) => node,
        Some(Err(Fault::Removed)) => return Err(Fault::Removed.into()),
        Some(Err(fault)) => return Err(ServerError::Start(fault.to_string())),
        None => return Ok(None),
    };
    host.node_started(&node);
    if !data_dir.recorded().is_some_and(|recorded| recorded.started) {
        data_dir.record(plan.identity, true).map_err(ServerError::Start)?;
    }
    Ok(Some((node, data_dir)))
}

/// Reads the encryption keys off the runtime, and checks them before anything in the data directory changes.
async fn load_encoding(settings: &Settings) -> Result<Encoding, String> {
    let (storage, member) = (settings.storage.clone(), settings.config.data_dir.join("member"));
    let wal = settings
        .config
        .wal_dir
        .clone()
        .unwrap_or_else(|| member.join("wal"));
    let loading = spawn_blocking(move || {
        let keys = storage.keys.load()?;
        encryption::check_keys(&keys, &member.join("snap").join("db"), &wal)
            .map_err(|fault| fault.to_string())?;
        Ok::<_, String>(Encoding::new(storage.compresses, keys))
    });
    let encoding = loading.await.map_err(|error| error.to_string())??;
    let ids: Vec<_> = encoding.keys.ids().map(|id| id.to_string()).collect();
    if !ids.is_empty() {
        let encrypts = encoding.keys.active_id().is_some();
        info!(keys = ids.join(","), encrypts, "loaded the encryption keys");
    }
    Ok(encoding)
}

/// Runs `start`, unless a signal comes first.
async fn unless_stopped<T>(host: &mut Host, start: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        started = start => Some(started),
        signal = host.stop_signal() => {
            info!(signal, "received signal; shutting down");
            None
        }
    }
}
