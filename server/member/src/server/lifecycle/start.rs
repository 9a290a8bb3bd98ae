//! Starts a member: from binding its ports to serving its clients.

use std::sync::Arc;

use kelson_raft::network::transport::Transport;
use kelson_shared::config::Config;
use kelson_shared::data::marks::Marks;
use kelson_storage::error::Fault;
use tracing::{info, warn};

use super::stop::log_removal;
use super::{Clients, Server, Startup, first_failure};
use crate::api::services::failover;
use crate::api::traces::Tracer;
use crate::frontend::gateway::Gateway;
use crate::frontend::http::Surface;
use crate::frontend::net::connection::Site;
use crate::frontend::net::web::Web;
use crate::frontend::status_page::StatusPage;
use crate::security::auth::enable::RootPassword;
use crate::server::decision::Mark;
use crate::server::plaintext_backups::Withheld;
use crate::server::startup::{Bound, start_node};
use crate::server::{
    Ending, Host, ServerError, gather, lone_start, publish, reverted, waiting, without_quorum,
};

impl Server {
    /// Starts a member. `found` is what the previous attempt has found out. `may_discard` says that none has
    /// ended with an empty directory that the cluster refused, which bounds the attempts. `withheld` and
    /// `has_run` were determined before the first attempt.
    pub(in crate::server) async fn start(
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
        let (mut server, member, clients) = Self::assemble(config, bound, &transport, node, data_dir);
        if let Some(tracer) = tracer {
            server.tracer = Some(member.tracer.get_or_init(|| tracer).clone());
        }
        let mut clients = Some(clients);
        let may_discard = may_discard && gather::flags(config).joins();
        match server.join(config, root, host, &*transport, &mut clients).await {
            Ok(true) => {}
            Ok(false) => return Ok(Startup::Ended(Ending::Exit(server.end().await))),
            Err(cause) => {
                drop((clients, member));
                let is_refusal = matches!(cause, ServerError::Fault(Fault::Removed | Fault::Unusable { .. }));
                return Ok(Startup::Ended(match is_refusal && may_discard && server.node.is_empty() {
                    true => server.start_over(cause).await,
                    false => server.fail(config, cause, true).await,
                }));
            }
        }
        if let Some(lost) = reverted::lost_revision(config, &server.node, has_run).await {
            drop((clients, member));
            return Ok(Startup::Ended(server.stop_to_raise(lost).await));
        }
        let marks = Marks::of(config);
        let instance = config.self_add.as_ref().map(|self_add| marks.set_instance(&self_add.instance));
        let recorded = marks.set_cluster_known(false).and(instance.transpose());
        recorded.map_err(|fault| ServerError::Start(fault.to_string()))?;
        server.start_member_tasks(config, &member, withheld);
        if server.node.has_replica_flag() && !server.node.is_replica() {
            warn!("--replica has no effect, because this member is a voter; it was promoted or forced");
        }
        info!("ready to serve client requests");
        server.open(config, &mut clients);
        server.start_cluster_tasks();
        host.ready();
        Ok(Startup::Serving(Box::new(server)))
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
        let Some(Clients { metrics_site, router, ports, endpoints }) = clients.take() else {
            return;
        };
        self.spawn_until_drained(failover::report_changes(self.node.clone()));
        let certificates = endpoints.certificates().clone();
        let gateway =
            Gateway::new(router.clone(), self.config.limits.max_request_bytes, self.stop.drain.clone());
        let (status_page, sampling) = StatusPage::start(router.clone(), certificates, config);
        if self.config.http.status_page {
            self.spawn_until_drained(sampling);
        }
        let web = Arc::new(Web::new(self.config.http.clone(), router.clone(), gateway, status_page));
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
            grpc: ports.grpc_only.is_empty().then(|| router.clone()),
            endpoints: Some((Surface::Client, endpoints)),
            ..metrics_site.clone()
        };
        ports.opening.send_replace(Some((http_site, web.clone())));
        let grpc_site = Site { grpc: Some(router), endpoints: None, ..metrics_site };
        for listener in ports.grpc_only {
            let serving =
                grpc_site.clone().serve_with(listener, Some(web.clone()), self.workers.pool().clone());
            self.accepting.spawn(serving);
        }
    }
}
