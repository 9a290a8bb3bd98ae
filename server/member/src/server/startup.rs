//! The first two phases of startup: binding the ports, and starting the Raft node on the data directory.

use std::sync::Arc;

use kelson_migration::adoption::etcd_paths;
use kelson_raft::environment::Environment;
use kelson_raft::node::Node;
use kelson_raft::runtime::executor::Executor;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::base::encryption;
use kelson_shared::base::workers::Workers;
use kelson_shared::config::Config;
use kelson_shared::config::tls_policy::Policy;
use kelson_shared::data::copies;
use kelson_shared::data::data_dir::DataDir;
use kelson_shared::data::marks::Marks;
use kelson_shared::status::wait::{Reason, Wait};
use kelson_shared::tls::peers::PeerTransport;
use kelson_shared::tls::{Acceptor, Rejections, setup};
use kelson_storage::disk::EncodedDisk;
use kelson_storage::encoding::Encoding;
use kelson_storage::error::Fault;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use super::decision::Mark;
use super::listeners::Listeners;
use super::plaintext_backups::{self, Withheld};
use super::prepare::{Preparation, Prepared};
use super::{Host, ServerError, plan};
use crate::frontend::http::{Endpoints, Surface};
use crate::frontend::net::connection::{Http2Settings, Site, Stop};
use crate::frontend::net::listener::Listener;
use crate::frontend::net::lobby::{Lobby, Opening};
use crate::security::auth::Authenticator;

/// A member that has its ports and serves metrics and probes, and has not opened its data yet.
pub(super) struct Bound {
    pub(super) authenticator: Authenticator,
    pub(super) rejections: Arc<Rejections>,
    /// Shared by the listeners that have TLS.
    pub(super) acceptor: Option<Acceptor>,
    pub(super) clients: ClientPorts,
    pub(super) workers: Workers,
    pub(super) endpoints: Endpoints,
    pub(super) metrics_site: Site,
    pub(super) accepting: JoinSet<()>,
}

/// The client listeners, until the member serves on them.
pub(super) struct ClientPorts {
    /// Those that have only gRPC. Their connections wait in the listen backlog.
    pub(super) grpc_only: Vec<Listener>,
    /// Opens those that have HTTP, which accept from the start.
    pub(super) opening: watch::Sender<Opening>,
    /// The traffic and the address of each, and whether it has TLS and plaintext.
    pub(super) addresses: Vec<(&'static str, String, bool, bool)>,
}

impl Bound {
    /// Reads the keys and certificates, and binds the ports. Also returns the transport to the peers.
    pub(super) fn bind(config: &Config) -> Result<(Self, Arc<PeerTransport>), String> {
        let (policy, _) = Policy::new(&config.security.policy)?;
        let authenticator = Authenticator::new(&config.auth, config.log_rotation.as_ref())?;
        let rejections = Arc::new(Rejections::default());
        let listeners = Listeners::bind(config, &policy, &rejections)?;
        let workers = Workers::start(config.worker_threads)
            .map_err(|cause| format!("cannot start the worker threads: {cause}"))?;
        let endpoints = Endpoints::new();
        endpoints.set_wait(|| Wait::named(Reason::Starting));
        let metrics_site = Site {
            grpc: None,
            endpoints: Some((Surface::Metrics, endpoints.clone())),
            endpoint_rules: Arc::new(config.http.for_metrics()),
            http2: Http2Settings {
                max_concurrent_streams: config.limits.max_concurrent_streams,
                keepalive: config.keepalive,
            },
            stop: Stop::default(),
            tasks: TaskTracker::new(),
        };
        let mut accepting = JoinSet::new();
        if let Some(trust) = listeners.acceptor.as_ref().and_then(Acceptor::client_trust) {
            let (drain, following) = (metrics_site.stop.drain.clone(), trust.clone().follow_files());
            accepting.spawn(async move { drain.run_until_cancelled(following).await.unwrap_or(()) });
        }
        for listener in listeners.metrics {
            accepting.spawn(metrics_site.clone().serve(listener));
        }
        let (grpc_only, with_http, traffic) = match listeners.client_http.is_empty() {
            true => (Vec::new(), listeners.client, "grpc+http"),
            false => (listeners.client, listeners.client_http, "http"),
        };
        let all = (grpc_only.iter().map(|listener| ("grpc", listener)))
            .chain(with_http.iter().map(|listener| (traffic, listener)));
        let addresses = all.map(|(traffic, listener)| {
            (traffic, listener.address().to_owned(), listener.is_secure(), listener.serves_plaintext())
        });
        let clients =
            ClientPorts { addresses: addresses.collect(), grpc_only, opening: watch::Sender::new(None) };
        let lobby = Lobby {
            site: metrics_site.clone(),
            endpoints: endpoints.clone(),
            settings: config.http.clone(),
            opening: clients.opening.subscribe(),
        };
        for listener in with_http {
            accepting.spawn(lobby.clone().serve(listener, workers.pool().clone()));
        }
        let transport = setup::peers(config, &policy, rejections.clone())?;
        let bound = Self {
            authenticator,
            rejections,
            acceptor: listeners.acceptor,
            clients,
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

/// Decides how the member starts, and starts its node. Returns `None` if a signal came first, or if the
/// process must start again with the settings of its peers. A member that
/// was removed fails with [`Fault::Removed`]. `found` is what the previous node of this process has found out
/// about the directory. `withheld` is recorded there.
pub(super) async fn start_node(
    config: &Config,
    transport: &Arc<PeerTransport>,
    endpoints: &Endpoints,
    found: Option<Mark>,
    withheld: Withheld,
    host: &mut Host,
) -> Result<Option<(Node, DataDir)>, ServerError> {
    let preparing = async {
        // A key that cannot be read ends the start before anything changes.
        let encoding = load_encoding(config).await.map_err(ServerError::Start)?;
        let Some(prepared) = Preparation::new(config, &**transport, endpoints, found).run().await? else {
            return Ok(None);
        };
        // The data that was set aside may have had other keys.
        check_keys(config, &encoding).await.map_err(ServerError::Start)?;
        plaintext_backups::note_destinations(config, withheld).await;
        Ok::<_, ServerError>(Some((encoding, prepared)))
    };
    let Some((encoding, prepared)) = unless_stopped(host, preparing).await.transpose()?.flatten() else {
        return Ok(None);
    };
    let Prepared { data_dir, identity, founders } = prepared;
    if encoding.keys.active_id().is_some() {
        for path in copies::list(&config.data_dir, config.wal_dir.as_deref()) {
            warn!(path = %path.display(), "this copy of the data is not converted to the encryption key; delete it once you do not need it");
        }
    }
    info!(
        "local-member-id" = format_args!("{:x}", identity.member_id),
        "cluster-id" = format_args!("{:x}", identity.cluster_id),
        founding = !founders.is_empty(),
        "starting local member"
    );
    let node_config = plan::node_config(config, &data_dir, identity, founders).map_err(ServerError::Start)?;
    let environment = Environment {
        wal_segment_bytes: host.wal_segment_bytes(),
        executor: if config.worker_threads > 0 { Executor::with_spare_cores() } else { Executor::default() },
        ..Environment::real(EncodedDisk::over(config.disk(), encoding), transport.clone())
    };
    let node = match unless_stopped(host, Node::start(environment, node_config)).await {
        Some(Ok(node)) => node,
        Some(Err(Fault::Removed)) => return Err(Fault::Removed.into()),
        Some(Err(fault)) => return Err(ServerError::Start(fault.to_string())),
        None => return Ok(None),
    };
    host.node_started(&node);
    // Only now, because the node may refuse the force.
    if config.membership.force_new_cluster {
        Marks::of(config).forget_removal()?;
    }
    if !data_dir.recorded().is_some_and(|recorded| recorded.started) {
        data_dir.record(identity, true).map_err(ServerError::Start)?;
    }
    Ok(Some((node, data_dir)))
}

/// Checks off the runtime that the keys open the member's files, before any of them changes.
async fn check_keys(config: &Config, encoding: &Encoding) -> Result<(), String> {
    let (keys, (database, wal)) = (encoding.keys.clone(), etcd_paths(config));
    let checking = spawn_blocking(move || encryption::check_keys(&keys, &database, &wal));
    checking.await.map_err(|error| error.to_string())?.map_err(|fault| fault.to_string())
}

/// Reads the encryption keys off the runtime.
async fn load_encoding(config: &Config) -> Result<Encoding, String> {
    let storage = config.storage.clone();
    let loading =
        spawn_blocking(move || Ok::<_, String>(Encoding::new(storage.compresses, storage.keys.load()?)));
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
