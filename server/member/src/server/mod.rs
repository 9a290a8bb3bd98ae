//! The server process: builds, connects, owns and stops every part of a member.
//!
//! Startup (`startup.rs`) binds the ports (`listeners.rs`), and runs one loop (`prepare.rs`) that gathers
//! facts (`gather/`, `discovery/`), decides (`decision/`) and acts, until the member has a directory to start
//! on. It then starts the Raft node (`plan.rs`), the watch hub and the lease keeper, and publishes the
//! member's name and client URLs (`publish.rs`). Probes are served from the start, and say what the member
//! waits for (`waiting.rs`). Other client connections are held until publication has been applied; then
//! [`systemd`] is notified and `auto_compaction.rs` starts. A member that restarts without a quorum accepts
//! clients earlier (`without_quorum.rs`), but is not reported as ready. The only voter of a cluster starts
//! a second time if its archive shows that its data is an old copy (`reverted.rs`).
//!
//! A graceful shutdown, triggered by a signal or by the member's removal, transfers leadership, drains
//! client calls, archives the last changes, and then stops the node and its log. A fault ends the process
//! with exit code 1. `host.rs` separates what only a whole process may do from what an embedded member does.

mod auto_compaction;
mod decision;
mod discovery;
#[cfg(debug_assertions)]
pub mod fail_points;
mod gather;
mod host;
mod inheritance;
mod listeners;
mod lone_start;
mod plaintext_backups;
mod plan;
mod prepare;
mod publish;
mod reverted;
mod startup;
pub mod systemd;
mod waiting;
mod without_quorum;

use std::future::Future;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use kelson_archive::member::{ArchiveThread, Options};
use kelson_raft::config::RecoveryRevision;
use kelson_raft::network::transport::Transport;
use kelson_raft::node::Node;
use kelson_raft::runtime::wakeups::batched;
use kelson_shared::base::encryption::KeySource;
use kelson_shared::base::signals::Signals;
use kelson_shared::base::version::{KELSON_VERSION, SERVER_VERSION};
use kelson_shared::base::workers::{Pool, Workers};
use kelson_shared::config::bootstrap::Bootstrap;
use kelson_shared::config::{Config, urls};
use kelson_shared::data::backup_space::own_directories;
use kelson_shared::data::data_dir::DataDir;
use kelson_shared::data::marks;
use kelson_shared::data::marks::Marks;
use kelson_shared::data::owner::follow_member;
use kelson_shared::tls::peers::PeerTransport;
use kelson_storage::error::Fault;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};

use self::decision::Mark;
pub use self::gather::refusal_before_claim;
pub use self::host::Host;
use self::plaintext_backups::Withheld;
use self::startup::{Bound, ClientPorts, start_node};
use crate::api::router::Router;
use crate::api::services::prefix_quota::PrefixQuotas;
use crate::api::services::{Limits, ServiceContext, failover, near_quota, quota};
use crate::api::traces::Tracer;
use crate::backup::schedule::Schedule;
use crate::frontend::gateway::Gateway;
use crate::frontend::http::member::Running;
use crate::frontend::http::{Endpoints, Surface};
use crate::frontend::metrics::{Facts, Services};
use crate::frontend::net::connection::{Site, Stop};
use crate::frontend::net::web::Web;
use crate::frontend::status_page::StatusPage;
use crate::lease::LeaseKeeper;
use crate::logging::FATAL;
use crate::security::auth::Authenticator;
use crate::security::auth::enable::RootPassword;
use crate::watch::{WatchHub, WatchOptions};

/// Time that service tasks get to finish, after the connections have drained and before the node stops.
const LAST_TASKS_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that the node gets to transfer its leadership and write a checkpoint. Its data is safe without
/// either. The time starts again whenever the writing advances.
const NODE_STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The cause of an unrequested stop.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// Startup failed. The text gives the cause and the remedy.
    #[error("{0}")]
    Start(String),
    /// The member failed: its disk, its data, or its consensus.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// An essential task panicked. The log has the message.
    #[error("a server task panicked")]
    TaskPanicked,
}

/// Returns why a start would fail on the keys of `--auth-token`.
pub fn check_token_keys(config: &Config) -> Option<String> {
    Authenticator::new(&config.auth, None).err()
}

/// Runs a member until a signal stops it or it fails. It logs any failure, and returns the process's exit
/// code.
pub async fn run(config: Config) -> ExitCode {
    follow_member(&config.data_dir);
    let exit = match Signals::listen() {
        Ok(signals) => run_in(Host::Process(signals), config).await,
        Err(cause) => failed(&ServerError::Start(format!("cannot listen for signals: {cause}"))),
    };
    exit.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// How a member ended: gracefully, or with a failure that has been logged.
pub type Exit = Result<(), String>;

/// Runs a member until `host` stops it, it is removed from its cluster, or it fails.
pub async fn run_in(mut host: Host, mut config: Config) -> Exit {
    log_configuration(&config);
    let withheld = match plaintext_backups::refuse_new_destination(&config, false).await {
        Ok(withheld) => withheld,
        Err(cause) => return failed(&ServerError::Start(cause)),
    };
    let has_run = reverted::has_run(&config);
    let (mut found, mut may_discard) = (None, true);
    loop {
        let ending =
            match Server::start(&config, &mut host, found.take(), may_discard, withheld, has_run).await {
                Ok(Startup::Serving(server)) => server.serve(&config, &mut host).await,
                Ok(Startup::Ended(ending)) => ending,
                Err(cause) => return failed(&cause),
            };
        match ending {
            Ending::Exit(exit) => return exit,
            Ending::DecideAgain(mark) => {
                may_discard &= !matches!(mark, Some(Mark::RefusedEmpty(_)));
                found = mark;
            }
            Ending::Raise(revision) => {
                config.recovery_revision = revision;
                host.node_stopped();
                reverted::await_closed_database(&config).await;
            }
        }
    }
}

/// How a startup ended.
enum Startup {
    Serving(Box<Server>),
    Ended(Ending),
}

/// What follows once a member has released its ports and its directory.
enum Ending {
    /// The member was stopped, or has failed.
    Exit(Exit),
    /// Its node has found out something about the directory, which is this mark if the directory may lack it.
    DecideAgain(Option<Mark>),
    /// Its data is an old copy, and it starts again with this setting to raise its revision.
    Raise(RecoveryRevision),
}

/// Logs etcd's lines for a member that was removed, and what the operator can do. That is no failure: the
/// process exits with code 0.
fn log_removal(config: &Config) {
    warn!(error = %Fault::Removed, "server error");
    warn!("data-dir" = %config.data_dir.display(), "data-dir used by this member must be removed");
    let path = |name| config.data_dir.join("member").join(name);
    warn!(
        "this member does not vote again on this data; to use it, replace it: see docs/recovery/member-down.md. If it was removed \
         by a mistaken --force-new-cluster, keep the data instead: stop the forced member for good, rename {} to {}, and start \
         this member",
        path(marks::REMOVED).display(),
        path(marks::WAS_REMOVED).display()
    );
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
    metrics_site: Site<Router>,
    front: Router,
    ports: ClientPorts,
    endpoints: Endpoints,
}

impl Server {
    /// Starts a member. `found` is what the previous attempt has found out. `may_discard` says that none has
    /// ended with an empty directory that the cluster refused, which bounds the attempts. `withheld` and
    /// `has_run` were determined before the first attempt.
    async fn start(
        config: &Config,
        host: &mut Host,
        found: Option<Mark>,
        may_discard: bool,
        withheld: Withheld,
        has_run: bool,
    ) -> Result<Startup, ServerError> {
        let (bound, transport) = Bound::bind(&Arc::new(config.clone())).map_err(ServerError::Start)?;
        let root = RootPassword::read(config).map_err(ServerError::Start)?;
        let tracer = config.traces.as_ref().map(Tracer::start).transpose();
        let tracer = tracer.map_err(ServerError::Start)?;
        let is_removed = found == Some(Mark::Removed);
        let (node, data_dir) =
            match start_node(config, &transport, &bound.endpoints, found, withheld, host).await {
                Ok(Some(started)) => started,
                Ok(None) => return Ok(Startup::Ended(Ending::Exit(Ok(())))),
                Err(ServerError::Fault(Fault::Removed)) if is_removed => {
                    return Ok(Startup::Ended(Ending::Exit(Ok(()))));
                }
                Err(ServerError::Fault(Fault::Removed)) => {
                    log_removal(config);
                    bound.release().await;
                    return Ok(Startup::Ended(Ending::DecideAgain(Some(Mark::Removed))));
                }
                Err(cause) => return Err(cause),
            };
        node.set_bulletin(bound.authenticator.time_exchange.clone());
        bound.endpoints.set_wait(waiting::of_node(config, &node));
        let (mut server, context, clients) = Self::assemble(config, bound, &transport, node, data_dir);
        if let Some(tracer) = tracer {
            server.tracer = Some(context.shared.tracer.get_or_init(|| tracer).clone());
        }
        let mut clients = Some(clients);
        let may_discard = may_discard && gather::flags(config).joins();
        match server.join(config, root, host, &*transport, &mut clients).await {
            Ok(true) => {}
            Ok(false) => return Ok(Startup::Ended(Ending::Exit(server.end().await))),
            Err(cause) => {
                drop((clients, context));
                let is_refusal = matches!(cause, ServerError::Fault(Fault::Removed | Fault::Unusable { .. }));
                return Ok(Startup::Ended(match is_refusal && may_discard && server.node.is_empty() {
                    true => server.start_over(cause).await,
                    false => server.fail(config, cause, true).await,
                }));
            }
        }
        if let Some(lost) = reverted::lost_revision(config, &server.node, has_run).await {
            drop((clients, context));
            return Ok(Startup::Ended(server.stop_to_raise(lost).await));
        }
        let marks = Marks::of(config);
        let instance = config.self_add.as_ref().map(|self_add| marks.set_instance(&self_add.instance));
        let recorded = marks.set_cluster_known(false).and(instance.transpose());
        recorded.map_err(|fault| ServerError::Start(fault.to_string()))?;
        server.start_member_tasks(config, &context, withheld);
        if server.node.has_replica_flag() && !server.node.is_replica() {
            warn!("--replica has no effect, because this member is a voter; it was promoted or forced");
        }
        info!("ready to serve client requests");
        server.open(config, &mut clients);
        server.start_cluster_tasks();
        host.ready();
        Ok(Startup::Serving(Box::new(server)))
    }

    /// Builds the services over a running `node`, and connects the metrics and probes to them.
    fn assemble(
        config: &Config,
        bound: Bound,
        transport: &Arc<PeerTransport>,
        node: Node,
        data_dir: DataDir,
    ) -> (Self, Arc<ServiceContext>, Clients) {
        let endpoints = bound.endpoints;
        let mut vital = JoinSet::new();
        let (context, faults) =
            services(config, &node, bound.authenticator, bound.workers.pool(), &mut vital);
        context.set_response_memory_bytes(config.response_memory_bytes);
        context.shared.fairness.set_enabled(config.fairness);
        (context.shared.failover).set_enabled(config.client_failover);
        (context.shared.failover).set_moves_all_watches(config.fails_over_all_watches);
        (context.node).report_client_failover(config.fails_over_all_watches);
        let rules = &config.quotas.prefix_rules;
        if !rules.all().is_empty() {
            context.shared.prefix_quotas.get_or_init(|| Arc::new(PrefixQuotas::new(rules.clone())));
        }
        let certificates = endpoints.certificates();
        let monitor = certificates.monitor(&config.security, bound.acceptor, transport.clone(), node.clone());
        endpoints.export_services(Services {
            budget: context.budget.clone(),
            fairness: context.shared.fairness.clone(),
            failover: context.shared.failover.clone(),
            backups: context.shared.backups.clone(),
            archive: context.shared.archive.clone(),
            near_quota: context.shared.near_quota.clone(),
            prefix_quotas: context.shared.prefix_quotas.get().cloned(),
            reader: node.reader().clone(),
        });
        endpoints.export_variables(node.clone(), config.arguments.clone());
        endpoints.serve(Running {
            node: node.clone(),
            watch_hub: context.watch_hub.clone(),
            facts: Facts {
                quota_backend_bytes: config.cluster.quota_backend_bytes.unwrap_or(0),
                feature_gates: config.feature_gates.clone(),
                rejections: bound.rejections,
                grpc: context.grpc.clone(),
                requests: context.requests.clone(),
                leases: context.leases.clone(),
                extensive: config.extensive_metrics,
            },
        });
        let server = Self {
            config: Arc::new(config.clone()),
            node,
            data_dir,
            stop: bound.metrics_site.stop.clone(),
            connections: bound.metrics_site.tasks.clone(),
            service_tasks: context.tasks.clone(),
            accepting: bound.accepting,
            vital,
            faults,
            workers: bound.workers,
            archive: None,
            lost_revisions: None,
            tracer: None,
        };
        server.spawn_until_drained(monitor);
        server.spawn_until_drained(inheritance::respond(config, server.node.clone(), transport));
        let context = Arc::new(context);
        let clients = Clients {
            metrics_site: bound.metrics_site,
            front: Router::new(context.clone()),
            ports: bound.clients,
            endpoints,
        };
        (server, context, clients)
    }

    /// Runs `task` until it ends or the server drains.
    fn spawn_until_drained(&self, task: impl Future<Output: Send> + Send + 'static) {
        let drain = self.stop.drain.clone();
        self.service_tasks.spawn(async move { drop(drain.run_until_cancelled(task).await) }.boxed());
    }

    /// Starts the tasks that look after this member's quota, token keys, backups and archive.
    fn start_member_tasks(&mut self, config: &Config, context: &Arc<ServiceContext>, withheld: Withheld) {
        self.spawn_until_drained(quota::watch(context.clone()));
        if config.quotas.compacts_near_quota {
            self.spawn_until_drained(near_quota::run(context.clone()));
        }
        self.spawn_until_drained(crate::api::services::auth::maintain_tokens(context.clone()));
        let (metrics, faults) = (context.shared.backups.clone(), context.faults.clone());
        let is_plaintext = plaintext_backups::is_unintended(config);
        (metrics.is_plaintext).store(is_plaintext, std::sync::atomic::Ordering::Relaxed);
        if let Some(backups) = Schedule::new(config, self.node.clone(), withheld.schedule, metrics, faults) {
            self.spawn_until_drained(backups.run());
        }
        let archive = config.archive.clone();
        if let Some(location) = archive.location {
            self.node.report_archive_retention(archive.retention);
            // A cluster that was restored or has grown would not get its present id from its flags again.
            let mut cluster_ids = vec![self.node.cluster_id()];
            cluster_ids.extend(Bootstrap::from_flags(config).map(|initial| initial.cluster_id));
            cluster_ids.dedup();
            let (lost_revisions, receiver) = mpsc::channel(1);
            self.lost_revisions = Some(receiver);
            let (node, options) = (
                self.node.clone(),
                Options {
                    needs_precedent: withheld.archive,
                    cluster_ids,
                    lost_revisions: reverted::may_raise(config).then_some(lost_revisions),
                    allows_plaintext: archive.allows_plaintext,
                    ..Options::new(archive.retention, archive.recipients)
                },
            );
            let (metrics, faults) = (context.shared.archive.clone(), context.faults.clone());
            let started = ArchiveThread::start(
                node,
                location,
                (&self.config.data_dir, own_directories(&self.config)),
                options,
                metrics,
                faults,
            );
            self.archive = started.inspect_err(|error| error!(%error, "cannot start archiving")).ok();
        }
    }

    /// Stops a node that `cause` has ended, so that startup can decide again.
    async fn start_over(mut self, cause: ServerError) -> Ending {
        let was_empty = self.node.is_empty();
        self.drain().await;
        if let Some(archive) = self.archive.take() {
            archive.finish().await;
        }
        self.node.shutdown().await;
        self.workers.stop().await;
        match (was_empty, self.node.is_empty()) {
            (true, true) => Ending::DecideAgain(Some(Mark::RefusedEmpty(cause.to_string()))),
            (true, false) => Ending::Exit(failed(&cause)),
            (false, _) => Ending::DecideAgain(None),
        }
    }

    /// Stops a member whose archive has the revision `lost`, which its data lacks, so that it can start again
    /// and raise its revision. It does not wait for calls in flight, because each write reuses a revision.
    async fn stop_to_raise(mut self, lost: u64) -> Ending {
        warn!(
            revision = self.node.reader().revision(),
            "archived-revision" = lost,
            "the archive has changes that this cluster has not made, so the data directory is an old copy; starting again \
             to raise the revision. To get those changes back, restore from the archive; see docs/recovery/restore.md"
        );
        self.stop.cut.cancel();
        self.archive = None;
        self.drain().await;
        self.vital.shutdown().await;
        self.node.shutdown().await;
        self.workers.stop().await;
        if let Some(tracer) = self.tracer.take() {
            tracer.stop().await;
        }
        match reverted::request(&self.config, &self.node, lost) {
            Ok(revision) => Ending::Raise(revision),
            Err(fault) => Ending::Exit(failed(&fault.into())),
        }
    }

    /// Ends a member that cannot go on: gracefully if it was removed, and otherwise immediately. Startup
    /// decides again about an old copy, and about a member that learns of its removal while it `is_starting`.
    async fn fail(self, config: &Config, cause: ServerError, is_starting: bool) -> Ending {
        match cause {
            ServerError::Fault(Fault::Removed) => {}
            ServerError::Fault(Fault::Unusable { .. }) if gather::disk::records(&self.config).is_old_copy => {
                warn!(error = %cause, "stopping consensus on an old copy of the data directory");
                self.stop.cut.cancel();
                return self.start_over(cause).await;
            }
            _ => return Ending::Exit(failed(&cause)),
        }
        log_removal(&self.config);
        // It joins again only after a restart, which systemd's unit denies to the status 0.
        let self_add = config.self_add.as_ref();
        if self_add.is_some_and(|self_add| self_add.rejoin_delay.is_some()) {
            kelson_shared::base::signals::assume_termination();
        }
        match self.end().await {
            Ok(()) if is_starting && gather::flags(config).has_instance => {
                Ending::DecideAgain(Some(Mark::Removed))
            }
            exit => Ending::Exit(exit),
        }
    }

    /// Waits until this member's name and URLs are published. Returns `false` if a signal comes first.
    /// Without a quorum it may open `clients` meanwhile.
    async fn join(
        &mut self,
        config: &Config,
        root: Option<RootPassword>,
        host: &mut Host,
        transport: &dyn Transport,
        clients: &mut Option<Clients>,
    ) -> Result<bool, ServerError> {
        let node = self.node.clone();
        let shared_config = self.config.clone();
        let mut publication = std::pin::pin!(async {
            publish::publish(node.clone(), shared_config).await;
            lone_start::await_objections(&node, config).await;
            // Auth, the archive and the quota's alarm need it, and have no wait of their own.
            node.reach_baseline_level().await;
            crate::security::auth::startup::settle(&node, config).await;
            match &root {
                Some(root) => root.enable_auth(&node).await,
                None => Ok(()),
            }
        });
        loop {
            tokio::select! {
                published = &mut publication => return published.map(|()| true).map_err(ServerError::Start),
                () = waiting::superseded(config, &node, transport), if !self.data_dir.has_joined() => {
                    let what = "the peers run a cluster that this member does not belong to".to_owned();
                    return Err(Fault::Unusable { path: config.data_dir.clone(), what }.into());
                }
                cause = first_failure(&node, &mut self.vital, &mut self.faults) => return Err(cause),
                signal = host.stop_signal() => {
                    info!(signal, "received signal; shutting down");
                    return Ok(false);
                }
                () = without_quorum::may_serve(&node, config), if clients.is_some() => {
                    warn!("no quorum; serving serializable reads, status and snapshots from local data, which may be stale");
                    self.open(config, clients);
                }
            }
        }
    }

    /// Starts to serve clients, unless it has already.
    fn open(&mut self, config: &Config, clients: &mut Option<Clients>) {
        let Some(Clients { metrics_site, front, ports, endpoints }) = clients.take() else {
            return;
        };
        self.spawn_until_drained(failover::report_changes(self.node.clone()));
        let certificates = endpoints.certificates().clone();
        let gateway =
            Gateway::new(front.clone(), self.config.limits.max_request_bytes, self.stop.drain.clone());
        let (status_page, sampling) = StatusPage::start(front.clone(), certificates, config);
        if self.config.http.status_page {
            self.spawn_until_drained(sampling);
        }
        let web = Arc::new(Web::new(self.config.http.clone(), front.clone(), gateway, status_page));
        endpoints.end_wait();
        for (traffic, address, is_secure, serves_plaintext) in ports.addresses {
            if is_secure {
                info!(traffic, address, "serving client traffic securely");
            }
            if serves_plaintext {
                warn!(traffic, address, "serving client traffic insecurely; this is strongly discouraged!");
            }
        }
        let http_site = Site {
            grpc: ports.grpc_only.is_empty().then(|| front.clone()),
            endpoints: Some((Surface::Client, endpoints)),
            ..metrics_site.clone()
        };
        ports.opening.send_replace(Some((http_site, web.clone())));
        let grpc_site = Site { grpc: Some(front), endpoints: None, ..metrics_site };
        for listener in ports.grpc_only {
            let serving =
                grpc_site.clone().serve_with(listener, Some(web.clone()), self.workers.pool().clone());
            self.accepting.spawn(serving);
        }
    }

    /// Starts the tasks that propose for the whole cluster.
    fn start_cluster_tasks(&self) {
        if let Some(settings) = self.config.cluster.auto_compaction {
            let compacting = auto_compaction::run(self.node.clone(), settings);
            self.spawn_until_drained(compacting);
        }
        let agreement = publish::agree_on_version(self.node.clone());
        self.spawn_until_drained(agreement);
    }

    /// Serves until a signal, a failure, or the discovery that its data is an old copy.
    async fn serve(mut self, config: &Config, host: &mut Host) -> Ending {
        tokio::select! {
            signal = host.stop_signal() => info!(signal, "received signal; shutting down"),
            cause = first_failure(&self.node, &mut self.vital, &mut self.faults) => return self.fail(config, cause, false).await,
            Some(lost) = async { self.lost_revisions.as_mut()?.recv().await } => return self.stop_to_raise(lost).await,
        }
        Ending::Exit(self.end().await)
    }

    /// Shuts down gracefully. A fault during the drain aborts that.
    async fn end(mut self) -> Exit {
        let (name, data_dir) = (self.config.name.clone(), self.config.data_dir.display().to_string());
        info!(name, "data-dir" = data_dir, "closing etcd server");
        let (node, config) = (self.node.clone(), self.config.clone());
        let mut faults = std::mem::replace(&mut self.faults, mpsc::unbounded_channel().1);
        let graceful = async {
            self.node.announce_stop();
            // The transfer comes first, so that clients which reconnect find members that know a leader.
            self.node.hand_over().await;
            self.drain().await;
            if let Some(archive) = self.archive.take() {
                if node.members().len() == 1 {
                    // This ends the expiry of leases. A change after the last segment would be a gap.
                    self.vital.shutdown().await;
                }
                archive.finish().await;
            }
        };
        tokio::select! {
            () = graceful => {}
            fault = fault_other_than_removal(&node, &config) => return failed(&fault.into()),
            Some(fault) = faults.recv() => return failed(&fault.into()),
        }
        if let Some(path) = node.missing_file() {
            error!(
                path = %path.display(),
                "stopping although a file of this member is missing; the data directory is incomplete without it; see \
                 docs/recovery/member-down.md#files-were-deleted"
            );
        }
        if !node.shutdown_unless_stalled(NODE_STOP_TIMEOUT).await {
            error!(took = ?NODE_STOP_TIMEOUT, "the node did not stop in time");
            return Err("the node did not stop in time".into());
        }
        // Their tasks keep the database open.
        let _ = tokio::time::timeout(LAST_TASKS_TIMEOUT, self.workers.stop()).await;
        if let Some(tracer) = self.tracer.take() {
            tracer.stop().await;
        }
        info!(name, "data-dir" = data_dir, "closed etcd server");
        Ok(())
    }

    /// Lets calls in flight finish, for up to the request timeout, and then closes their connections.
    async fn drain(&mut self) {
        self.stop.drain.cancel();
        // The accept loops end immediately, which closes their listeners.
        while self.accepting.join_next().await.is_some() {}
        self.connections.close();
        if tokio::time::timeout(self.node.request_timeout(), self.connections.wait()).await.is_err() {
            warn!(connections = self.connections.len(), "dropping connections that did not finish in time");
            self.stop.cut.cancel();
            self.connections.wait().await;
        }
        self.service_tasks.close();
        // These tasks are best-effort, such as deleting the key of a lock waiter.
        let _ = tokio::time::timeout(LAST_TASKS_TIMEOUT, self.service_tasks.wait()).await;
    }
}

/// Builds the services' context, and starts the watch hub and the lease keeper in `vital`.
fn services(
    config: &Config,
    node: &Node,
    authenticator: Authenticator,
    workers: &Pool,
    vital: &mut JoinSet<ServerError>,
) -> (ServiceContext, mpsc::UnboundedReceiver<Fault>) {
    let watch_options =
        WatchOptions::new(config.watch_progress_notify_interval, config.limits.max_request_bytes);
    let (watch_hub, watching) = WatchHub::start(node.clone(), watch_options);
    // Both tasks return without an error only at shutdown, which is no failure.
    let worker = workers.place();
    let runtime = worker.as_deref().cloned().unwrap_or_else(tokio::runtime::Handle::current);
    let watching = async move {
        let _placed = worker;
        match watching.await {
            Ok(()) => std::future::pending().await,
            Err(fault) => fault.into(),
        }
    };
    vital.spawn_on(batched(watching).boxed(), &runtime);
    let (leases, expiring) = LeaseKeeper::start(node.clone(), config.lease_checkpoint_interval);
    vital.spawn(
        batched(async move {
            expiring.await;
            std::future::pending().await
        })
        .boxed(),
    );
    let limits = Limits {
        max_request_bytes: config.limits.max_request_bytes,
        max_txn_ops: config.limits.max_txn_ops,
        quota_backend_bytes: config
            .cluster
            .quota_backend_bytes
            .map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX)),
        warning_unary_request_duration: config.warning_unary_request_duration,
    };
    ServiceContext::with_authenticator(node.clone(), watch_hub, leases, limits, rand::random(), authenticator)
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

/// Resolves with the node's fault. A removal does not interrupt a shutdown that has begun.
async fn fault_other_than_removal(node: &Node, config: &Config) -> Fault {
    loop {
        match node.fault().await {
            Fault::Removed => log_removal(config),
            fault => return fault,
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
        "reclaim-space" = config.reclaim_space,
        "heartbeat-interval" = ?config.cluster.heartbeat,
        "election-timeout" = ?config.cluster.election_timeout,
        "leader-priority" = config.leader_priority.number(),
        "pre-vote" = config.cluster.pre_vote,
        "initial-cluster" = config.cluster.initial_cluster,
        "initial-cluster-token" = config.cluster.token,
        "quota-backend-bytes" = config.cluster.quota_backend_bytes.unwrap_or(0),
        "quota-prefix-bytes" = %config.quotas.prefix_rules,
        "compact-near-quota" = config.quotas.compacts_near_quota,
        "max-request-bytes" = config.limits.max_request_bytes,
        "max-txn-ops" = config.limits.max_txn_ops,
        "max-concurrent-streams" = config.limits.max_concurrent_streams,
        "unsafe-no-fsync" = config.unsafe_no_fsync,
        compression = config.storage.compresses,
        "encryption-keys" = config.storage.keys != KeySource::None,
        fairness = config.fairness,
        "archive-url" = config.archive.location.as_ref().map(tracing::field::display),
        "starting an etcd server"
    );
    if config.quotas.prefix_rules.limits_of(b"compact_rev_key").next().is_some() {
        warn!(
            "a rule of --quota-prefix-bytes covers compact_rev_key; kube-apiserver cannot compact while that key is refused"
        );
    }
    for flaw in &config.quotas.flawed_rules {
        warn!(rule = flaw.rule, "a rule of --quota-prefix-bytes {}", flaw.cause);
    }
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
