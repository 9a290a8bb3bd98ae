//! The server process: builds, connects, owns and stops every part of a member.
//!
//! Startup binds the ports (`listeners.rs`), converts etcd's data directory if it finds one
//! (`import/adoption/`), claims the data directory, determines the member's ids (`plan.rs`,
//! `join/`), starts the Raft node, the watch hub and the lease keeper, and publishes the member's name and client
//! URLs (`publish.rs`). The metrics listeners serve before the node starts. Client connections wait in the listen
//! backlog until publication has been applied; then [`systemd`] is notified and `auto_compaction.rs` starts. A
//! member that restarts without a quorum accepts clients earlier (`without_quorum.rs`), but is not reported as ready.
//!
//! A graceful shutdown, triggered by [`signals`] or by the member's removal, transfers leadership, drains client
//! calls, and then stops the node and its log. A fault ends the process with exit code 1. `host.rs` separates
//! what only a whole process may do from what an embedded member does.

mod auto_compaction;
#[cfg(debug_assertions)]
pub mod fail_points;
mod host;
mod join;
mod listeners;
mod plan;
mod publish;
pub mod signals;
pub mod systemd;
mod without_quorum;

use std::future::Future;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use kelson_raft::environment::Environment;
use kelson_raft::network::transport::Transport;
use kelson_raft::node::Node;
use kelson_raft::runtime::wakeups::batched;
use kelson_storage::error::Fault;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};

pub(crate) use self::host::Host;
use self::signals::Signals;
use crate::auth::Authenticator;
use crate::backup::schedule::Schedule;
use crate::config::Config;
use crate::config::tls_policy::Policy;
use crate::config::urls;
use crate::data_dir::DataDir;
use crate::gateway::Gateway;
use crate::http::member::Running;
use crate::http::{Endpoints, Surface};
use crate::import::{adoption, restore};
use crate::lease::LeaseKeeper;
use crate::logging::FATAL;
use crate::metrics::Facts;
use crate::net::connection::{Http2Settings, Site, Stop};
use crate::net::listener::Listener;
use crate::net::web::Web;
use crate::router::Router;
use crate::services::{Limits, ServiceContext, quota};
use crate::status_page::StatusPage;
use crate::tls::Rejections;
use crate::version::{KELSON_VERSION, SERVER_VERSION};
use crate::watch::{WatchHub, WatchOptions};
use crate::workers::{Pool, Workers};

use self::listeners::Listeners;

/// How long the last tasks may take once clients have been served and before the node is stopped.
const LAST_TASKS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node may take to hand over leadership and write its checkpoint. Its data is safe without.
const NODE_STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a server ended that was not asked to.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// It never started; the text says why, and what to do.
    #[error("{0}")]
    Start(String),
    /// The member failed: its disk, its data, or its consensus.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// A task that the server lives from panicked; the log has the panic.
    #[error("a server task panicked")]
    TaskPanicked,
}

/// Runs a member until it is told to stop, or fails. Says all there is to say in the log; the code is for the shell.
pub async fn run(config: Config) -> ExitCode {
    let exit = match Signals::listen() {
        Ok(signals) => run_in(Host::Process(signals), config).await,
        Err(cause) => failed(&ServerError::Start(format!("cannot listen for signals: {cause}"))),
    };
    exit.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// How a member ended: gracefully, or with a failure that has been logged.
pub(crate) type Exit = Result<(), String>;

/// Runs a member until `host` stops it, it is removed from its cluster, or it fails.
pub(crate) async fn run_in(mut host: Host, config: Config) -> Exit {
    let config = Arc::new(config);
    log_configuration(&config);
    let mut is_refused = false;
    loop {
        match Server::start(config.clone(), &mut host, is_refused).await {
            Ok(Startup::Serving(server)) => return server.serve(&mut host).await,
            Ok(Startup::Ended(exit)) => return exit,
            Ok(Startup::Refused) => is_refused = true,
            Err(cause) => return failed(&cause),
        }
    }
}

/// How a startup ended.
enum Startup {
    Serving(Box<Server>),
    /// The member was told to stop, or was removed.
    Ended(Exit),
    /// The cluster refused the member's id while its directory was empty. The directory is discarded, and the
    /// member starts over.
    Refused,
}

/// Logs etcd's lines for a member that was removed. That is no failure: the process exits with code 0.
fn log_removal() {
    warn!(error = %Fault::Removed, "server error");
    warn!("data-dir used by this member must be removed");
}

fn failed(cause: &ServerError) -> Exit {
    match cause {
        ServerError::Start(why) => {
            // The console format prints the message as it is, and a cause can quote a flag.
            let why = why.replace(char::is_control, " ");
            error!(target: FATAL, error = %cause, "failed to start: {why}");
        }
        cause => error!(target: FATAL, error = %cause, "stopping after a fatal error"),
    }
    Err(cause.to_string())
}

/// A member that is in the cluster and serves clients.
struct Server {
    config: Arc<Config>,
    node: Node,
    /// Held until the node has stopped: nobody else may open the data.
    data_dir: DataDir,
    stop: Stop,
    /// Connections.
    connections: TaskTracker,
    /// Work of services that outlives its call.
    service_tasks: TaskTracker,
    /// Accept loops.
    accepting: JoinSet<()>,
    /// Tasks that live as long as the server; whoever ends first ends it.
    vital: JoinSet<ServerError>,
    faults: mpsc::UnboundedReceiver<Fault>,
    workers: Workers,
}

/// The client listeners and what they will serve. Connections wait in the listen backlog until they are opened.
struct Clients {
    metrics_site: Site<Router>,
    front: Router,
    client: Vec<Listener>,
    client_http: Vec<Listener>,
    endpoints: Endpoints,
}

impl Server {
    /// Starts a member. `is_refused` says that the previous attempt ended with [`Startup::Refused`].
    async fn start(config: Arc<Config>, host: &mut Host, is_refused: bool) -> Result<Startup, ServerError> {
        let (policy, _) = Policy::new(&config.security.policy).map_err(ServerError::Start)?;
        let authenticator =
            Authenticator::new(&config.auth, config.log_rotation.as_ref()).map_err(ServerError::Start)?;
        let rejections = Arc::new(Rejections::default());
        let listeners = Listeners::bind(&config, &policy, &rejections).map_err(ServerError::Start)?;
        restore::refuse_unfinished(&config.data_dir)
            .map_err(|fault| ServerError::Start(fault.to_string()))?;

        let workers = Workers::start(config.worker_threads)
            .map_err(|cause| ServerError::Start(format!("cannot start the worker threads: {cause}")))?;
        let stop = Stop::default();
        let connections = TaskTracker::new();
        let endpoints = Endpoints::new();
        let site = Site {
            grpc: None::<Router>,
            endpoints: Some((Surface::Metrics, endpoints.clone())),
            http2: Http2Settings {
                max_concurrent_streams: config.limits.max_concurrent_streams,
                keepalive: config.keepalive,
            },
            stop: stop.clone(),
            tasks: connections.clone(),
        };
        let mut accepting = JoinSet::new();
        for listener in listeners.metrics {
            accepting.spawn(site.clone().serve(listener));
        }

        let transport = listeners::peers(&config, &policy, rejections.clone()).map_err(ServerError::Start)?;
        match unless_stopped(host, adoption::adopt(&config, &transport)).await {
            Some(adopted) => adopted.map_err(|fault| ServerError::Start(fault.to_string()))?,
            None => return Ok(Startup::Ended(Ok(()))),
        }
        let mut data_dir = DataDir::claim(&config).map_err(ServerError::Start)?;
        let planning = plan::plan(&config, &mut data_dir, &transport);
        let Some(plan) = unless_stopped(host, planning).await else {
            return Ok(Startup::Ended(Ok(())));
        };
        let plan = plan.map_err(ServerError::Start)?;
        let transport = Arc::new(transport);
        let environment = Environment {
            disk: Arc::new(config.disk()),
            transport: transport.clone(),
            wal_segment_bytes: host.wal_segment_bytes(),
            ..Environment::real(&plan.node)
        };
        let node = match unless_stopped(host, Node::start_with(environment, plan.node, plan.options)).await {
            Some(Ok(node)) => node,
            Some(Err(Fault::Removed)) => {
                log_removal();
                return Ok(Startup::Ended(Ok(())));
            }
            Some(Err(fault)) => return Err(ServerError::Start(fault.to_string())),
            None => return Ok(Startup::Ended(Ok(()))),
        };
        host.node_started(&node);
        if !data_dir.recorded().is_some_and(|recorded| recorded.started) {
            data_dir.record(plan.identity, true).map_err(ServerError::Start)?;
        }
        let mut vital = JoinSet::new();
        let (context, faults) = services(&config, &node, authenticator, workers.pool(), &mut vital);
        context.set_response_memory_bytes(config.response_memory_bytes);
        let reporter = node.clone();
        let report = move |expiry| reporter.report_certificate_expiry(expiry);
        let certificates = endpoints.certificates();
        let monitor = certificates.monitor(&config.security, listeners.acceptor, transport.clone(), report);
        context
            .tasks
            .spawn(stop.drain.clone().run_until_cancelled_owned(monitor));
        endpoints.serve(Running {
            node: node.clone(),
            watch_hub: context.watch_hub.clone(),
            facts: Facts {
                quota_backend_bytes: config.cluster.quota_backend_bytes.unwrap_or(0),
                feature_gates: config.feature_gates.clone(),
                rejections,
                grpc: context.grpc.clone(),
                requests: context.requests.clone(),
                leases: context.leases.clone(),
                extensive: config.extensive_metrics,
            },
        });
        let mut server = Self {
            service_tasks: context.tasks.clone(),
            config,
            node,
            data_dir,
            stop,
            connections,
            accepting,
            vital,
            faults,
            workers,
        };
        let may_start_over = plan::may_start_over(&server.config) && !is_refused;
        let context = Arc::new(context);
        let mut clients = Some(Clients {
            metrics_site: site,
            front: Router::new(context.clone()),
            client: listeners.client,
            client_http: listeners.client_http,
            endpoints,
        });
        match server.join(host, &*transport, &mut clients).await {
            Ok(true) => join::Known::of(&server.config)
                .clear()
                .map_err(ServerError::Start)?,
            Ok(false) => return Ok(Startup::Ended(server.end().await)),
            Err(ServerError::Fault(Fault::Removed | Fault::Unusable { .. }))
                if may_start_over && server.node.is_empty() =>
            {
                return server.start_over().await;
            }
            Err(cause) => return Ok(Startup::Ended(server.fail(cause).await)),
        }
        let watching = quota::watch(context.clone());
        server
            .service_tasks
            .spawn(server.stop.drain.clone().run_until_cancelled_owned(watching));
        let (metrics, faults) = (context.requests.backups.clone(), context.faults.clone());
        if let Some(backups) = Schedule::new(&server.config, server.node.clone(), metrics, faults) {
            let backups = server.stop.drain.clone().run_until_cancelled_owned(backups.run());
            server.service_tasks.spawn(backups);
        }
        info!("ready to serve client requests");
        server.open(&mut clients);
        server.start_cluster_tasks();
        host.ready();
        Ok(Startup::Serving(Box::new(server)))
    }

    /// Stops the node and discards its empty data directory.
    async fn start_over(mut self) -> Result<Startup, ServerError> {
        self.drain().await;
        self.node.shutdown().await;
        self.workers.stop().await;
        if !self.node.is_empty() {
            return Err(ServerError::Start(
                "the cluster refused this member; the log above says why".into(),
            ));
        }
        plan::discard_refused(&self.config, &mut self.data_dir).map_err(ServerError::Start)?;
        Ok(Startup::Refused)
    }

    /// Ends a member that cannot go on: gracefully if it was removed, and otherwise immediately.
    async fn fail(self, cause: ServerError) -> Exit {
        if !matches!(cause, ServerError::Fault(Fault::Removed)) {
            return failed(&cause);
        }
        log_removal();
        self.end().await
    }

    /// Waits until the cluster knows this member by name; false: told to stop first. Without a quorum it may open
    /// `clients` meanwhile.
    async fn join(
        &mut self,
        host: &mut Host,
        transport: &dyn Transport,
        clients: &mut Option<Clients>,
    ) -> Result<bool, ServerError> {
        let (node, config) = (self.node.clone(), self.config.clone());
        let mut publication = std::pin::pin!(async {
            publish::publish(node.clone(), config.clone()).await;
            crate::auth::startup::settle(&node, &config).await;
        });
        loop {
            tokio::select! {
                () = &mut publication => return Ok(true),
                () = plan::founded_in_vain(&config, &node, transport), if !self.data_dir.has_joined() => {
                    let what = "the peers run a cluster that this member does not belong to".to_owned();
                    return Err(Fault::Unusable { path: config.data_dir.clone(), what }.into());
                }
                cause = first_failure(&node, &mut self.vital, &mut self.faults) => return Err(cause),
                signal = host.stop_signal() => {
                    info!(signal, "received signal; shutting down");
                    return Ok(false);
                }
                () = without_quorum::may_serve(&node, &config), if clients.is_some() => {
                    warn!("no quorum; serving serializable reads, status and snapshots from local data, which may be stale");
                    self.open(clients);
                }
            }
        }
    }

    /// Starts to serve clients, unless it has already.
    fn open(&mut self, clients: &mut Option<Clients>) {
        let Some(Clients {
            metrics_site,
            front,
            client,
            client_http,
            endpoints,
        }) = clients.take()
        else {
            return;
        };
        let certificates = endpoints.certificates().clone();
        let endpoints = Some((Surface::Client, endpoints));
        let separate_http = !client_http.is_empty();
        let gateway = Gateway::new(
            front.clone(),
            self.config.limits.max_request_bytes,
            self.stop.drain.clone(),
        );
        let (status_page, sampling) = StatusPage::start(front.clone(), certificates);
        if self.config.http.status_page {
            self.service_tasks
                .spawn(self.stop.drain.clone().run_until_cancelled_owned(sampling));
        }
        let web = Arc::new(Web::new(self.config.http.clone(), gateway, status_page));
        let grpc_site = Site {
            grpc: Some(front),
            endpoints: endpoints.clone().filter(|_| !separate_http),
            ..metrics_site.clone()
        };
        let http_site = Site {
            endpoints,
            ..metrics_site
        };
        for (traffic, site, listeners) in [
            (
                if separate_http { "grpc" } else { "grpc+http" },
                grpc_site,
                client,
            ),
            ("http", http_site, client_http),
        ] {
            for listener in listeners {
                let address = listener.address();
                if listener.is_secure() {
                    info!(traffic, address, "serving client traffic securely");
                }
                if listener.serves_plaintext() {
                    warn!(
                        traffic,
                        address, "serving client traffic insecurely; this is strongly discouraged!"
                    );
                }
                self.accepting.spawn(site.clone().serve_with(
                    listener,
                    Some(web.clone()),
                    self.workers.pool().clone(),
                ));
            }
        }
    }

    /// Starts the tasks that propose for the whole cluster.
    fn start_cluster_tasks(&self) {
        if let Some(settings) = self.config.cluster.auto_compaction {
            let compacting = auto_compaction::run(self.node.clone(), settings);
            self.service_tasks
                .spawn(self.stop.drain.clone().run_until_cancelled_owned(compacting));
        }
        let agreement = publish::agree_on_version(self.node.clone());
        self.service_tasks
            .spawn(self.stop.drain.clone().run_until_cancelled_owned(agreement));
    }

    /// Serves until told to stop, or until something fails.
    async fn serve(mut self, host: &mut Host) -> Exit {
        tokio::select! {
            signal = host.stop_signal() => info!(signal, "received signal; shutting down"),
            cause = first_failure(&self.node, &mut self.vital, &mut self.faults) => return self.fail(cause).await,
        }
        self.end().await
    }

    /// Ends everything in order. A fault while clients are still being served cuts it short.
    async fn end(mut self) -> Exit {
        let (name, data_dir) = (
            self.config.name.clone(),
            self.config.data_dir.display().to_string(),
        );
        info!(name, "data-dir" = data_dir, "closing etcd server");
        let node = self.node.clone();
        let mut faults = std::mem::replace(&mut self.faults, mpsc::unbounded_channel().1);
        let in_order = async {
            // First: clients that are dropped come back to members that know a leader.
            self.node.hand_over().await;
            self.drain().await;
        };
        tokio::select! {
            () = in_order => {}
            fault = fault_other_than_removal(&node) => return failed(&fault.into()),
            Some(fault) = faults.recv() => return failed(&fault.into()),
        }
        if tokio::time::timeout(NODE_STOP_TIMEOUT, node.shutdown())
            .await
            .is_err()
        {
            error!(took = ?NODE_STOP_TIMEOUT, "the node did not stop in time; its log is safe on disk");
            return Err("the node did not stop in time".into());
        }
        // Their tasks keep the database open.
        let _ = tokio::time::timeout(LAST_TASKS_TIMEOUT, self.workers.stop()).await;
        info!(name, "data-dir" = data_dir, "closed etcd server");
        Ok(())
    }

    /// Lets clients finish, for as long as a request may take; then drops them.
    async fn drain(&mut self) {
        self.stop.drain.cancel();
        // The accept loops end at once, and their listeners with them.
        while self.accepting.join_next().await.is_some() {}
        self.connections.close();
        if tokio::time::timeout(self.node.request_timeout(), self.connections.wait())
            .await
            .is_err()
        {
            warn!(
                connections = self.connections.len(),
                "dropping connections that did not finish in time"
            );
            self.stop.cut.cancel();
            self.connections.wait().await;
        }
        self.service_tasks.close();
        // What is left is courtesy to other clients, such as giving up a place in a queue for a lock.
        let _ = tokio::time::timeout(LAST_TASKS_TIMEOUT, self.service_tasks.wait()).await;
    }
}

/// Builds what clients talk to, and starts the tasks it lives from.
fn services(
    config: &Config,
    node: &Node,
    authenticator: Authenticator,
    workers: &Pool,
    vital: &mut JoinSet<ServerError>,
) -> (ServiceContext, mpsc::UnboundedReceiver<Fault>) {
    let watch_options = WatchOptions::new(
        config.watch_progress_notify_interval,
        config.limits.max_request_bytes,
    );
    let (watch_hub, watching) = WatchHub::start(node.clone(), watch_options);
    // Both end well only when the node has stopped or nobody is left to serve; neither is a failure.
    let worker = workers.place();
    let runtime = worker
        .as_deref()
        .cloned()
        .unwrap_or_else(tokio::runtime::Handle::current);
    let watching = async move {
        let _placed = worker;
        match watching.await {
            Ok(()) => std::future::pending().await,
            Err(fault) => fault.into(),
        }
    };
    vital.spawn_on(batched(watching), &runtime);
    let (leases, expiring) =
        LeaseKeeper::start_with(node.clone(), config.feature_gates.lease_checkpoint_interval());
    vital.spawn(batched(async move {
        expiring.await;
        std::future::pending().await
    }));
    let limits = Limits {
        max_request_bytes: config.limits.max_request_bytes,
        max_txn_ops: config.limits.max_txn_ops,
        quota_backend_bytes: config
            .cluster
            .quota_backend_bytes
            .map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX)),
        warning_unary_request_duration: config.warning_unary_request_duration,
    };
    ServiceContext::with_authenticator(
        node.clone(),
        watch_hub,
        leases,
        limits,
        rand::random(),
        authenticator,
    )
}

/// Resolves with the first thing that must not happen.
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

/// Resolves with the node's fault. A removal does not interrupt a shutdown that has begun.
async fn fault_other_than_removal(node: &Node) -> Fault {
    loop {
        match node.fault().await {
            Fault::Removed => log_removal(),
            fault => return fault,
        }
    }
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

fn log_configuration(config: &Config) {
    info!(
        "etcd-version" = SERVER_VERSION,
        "kelson-version" = KELSON_VERSION,
        name = config.name,
        "data-dir" = %config.data_dir.display(),
        "wal-dir" = %config.wal_dir.clone().unwrap_or_default().display(),
        "snapshot-count" = config.snapshot_count,
        "snapshot-catchup-entries" = config.snapshot_catchup_entries,
        "max-wals" = config.max_wals,
        "cache-bytes" = config.cache_bytes,
        "worker-threads" = config.worker_threads,
        "reclaim-space" = config.reclaims_space(),
        "heartbeat-interval" = ?config.cluster.heartbeat,
        "election-timeout" = ?config.cluster.election_timeout,
        "pre-vote" = config.cluster.pre_vote,
        "initial-cluster" = config.cluster.initial_cluster,
        "initial-cluster-token" = config.cluster.token,
        "quota-backend-bytes" = config.cluster.quota_backend_bytes.unwrap_or(0),
        "max-request-bytes" = config.limits.max_request_bytes,
        "max-txn-ops" = config.limits.max_txn_ops,
        "max-concurrent-streams" = config.limits.max_concurrent_streams,
        "unsafe-no-fsync" = config.unsafe_no_fsync,
        "starting an etcd server"
    );
    if config.unsafe_no_fsync {
        warn!("fsync is disabled (--unsafe-no-fsync): a crash of this machine can lose data");
    }
    info!(
        "initial-advertise-peer-urls" = urls::join(&config.cluster.advertise_peer_urls),
        "listen-peer-urls" = urls::join(&config.listen.peer),
        "advertise-client-urls" = urls::join(&config.advertise_client_urls),
        "listen-client-urls" = urls::join(&config.listen.client),
        "listen-client-http-urls" = urls::join(&config.listen.client_http),
        "listen-metrics-urls" = urls::join(&config.listen.metrics),
        "now serving peer/client/metrics"
    );
}
