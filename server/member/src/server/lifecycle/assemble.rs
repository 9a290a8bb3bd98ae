//! Builds the services of a member over its running node.

use std::sync::Arc;

use futures::FutureExt;
use kelson_raft::node::Node;
use kelson_raft::runtime::wakeups::batched;
use kelson_shared::base::workers::Pool;
use kelson_shared::config::Config;
use kelson_shared::data::data_dir::DataDir;
use kelson_shared::tls::peers::PeerTransport;
use kelson_storage::error::Fault;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{Clients, Server};
use crate::api::router::Router;
use crate::api::services::prefix_quota::PrefixQuotas;
use crate::api::services::{Limits, Member};
use crate::frontend::http::member::Running;
use crate::frontend::metrics::{Facts, Services};
use crate::lease::LeaseKeeper;
use crate::security::auth::Authenticator;
use crate::server::startup::Bound;
use crate::server::{ServerError, inheritance};
use crate::watch::{WatchHub, WatchOptions};

impl Server {
    /// Builds the services over a running `node`, and connects the metrics and probes to them.
    pub(super) fn assemble(
        config: &Config,
        bound: Bound,
        transport: &Arc<PeerTransport>,
        node: Node,
        data_dir: DataDir,
    ) -> (Self, Arc<Member>, Clients) {
        let endpoints = bound.endpoints;
        let mut vital = JoinSet::new();
        let (member, faults) = services(config, &node, bound.authenticator, bound.workers.pool(), &mut vital);
        member.set_response_memory_bytes(config.response_memory_bytes);
        member.fairness.set_enabled(config.fairness);
        member.failover.set_enabled(config.client_failover);
        member.failover.set_moves_all_watches(config.fails_over_all_watches);
        member.node.report_client_failover(config.fails_over_all_watches);
        let rules = &config.quotas.prefix_rules;
        if !rules.all().is_empty() {
            member.prefix_quotas.get_or_init(|| Arc::new(PrefixQuotas::new(rules.clone())));
        }
        let certificates = endpoints.certificates();
        let monitor = certificates.monitor(&config.security, bound.acceptor, transport.clone(), node.clone());
        endpoints.export_services(Services {
            budget: member.budget.clone(),
            fairness: member.fairness.clone(),
            failover: member.failover.clone(),
            backups: member.backups.clone(),
            archive: member.archive.clone(),
            reserve: member.reserve.clone(),
            near_quota: member.near_quota.clone(),
            prefix_quotas: member.prefix_quotas.get().cloned(),
            reader: node.reader().clone(),
        });
        endpoints.export_variables(node.clone(), config.arguments.clone());
        endpoints.serve(Running {
            node: node.clone(),
            watch_hub: member.watch_hub.clone(),
            facts: Facts {
                quota_backend_bytes: config.cluster.quota_backend_bytes.unwrap_or(0),
                feature_gates: config.feature_gates.clone(),
                rejections: bound.rejections,
                grpc: member.grpc.clone(),
                requests: member.requests.clone(),
                leases: member.leases.clone(),
                extensive: config.extensive_metrics,
            },
        });
        let server = Self {
            config: Arc::new(config.clone()),
            node,
            data_dir,
            stop: bound.metrics_site.stop.clone(),
            connections: bound.metrics_site.tasks.clone(),
            service_tasks: member.tasks.clone(),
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
        let clients = Clients {
            metrics_site: bound.metrics_site,
            router: Router::new(member.clone()),
            ports: bound.clients,
            endpoints,
        };
        (server, member, clients)
    }
}

/// Builds the state that the handlers share, and starts the watch hub and the lease keeper in `vital`.
fn services(
    config: &Config,
    node: &Node,
    authenticator: Authenticator,
    workers: &Pool,
    vital: &mut JoinSet<ServerError>,
) -> (Arc<Member>, mpsc::UnboundedReceiver<Fault>) {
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
        compacts_near_quota: config.quotas.compacts_near_quota,
        warning_unary_request_duration: config.warning_unary_request_duration,
    };
    Member::new(node.clone(), watch_hub, leases, limits, rand::random(), authenticator)
}
