//! The plain HTTP endpoints: `/health`, `/livez`, `/readyz`, `/version`, `/metrics` and `/debug/vars`.
//!
//! [`Endpoints`] maps a path to a response. It queries the member through the trait [`member::Member`], so
//! every response can be tested without a running member. The sockets are in [`crate::frontend::net`], and
//! the metric families in [`crate::frontend::metrics`]. `access.rs` and `path.rs` hold the rules that precede
//! every endpoint.

pub(crate) mod access;
mod compression;
mod counters;
pub(crate) mod health;
pub(crate) mod member;
pub(crate) mod path;
#[cfg(test)]
mod tests;
mod variables;

use std::sync::{Arc, OnceLock};

use http::{HeaderValue, Method, Request, StatusCode, header};
use kelson_raft::node::Node;
use kelson_shared::base::query::Query;
use kelson_shared::base::reply::{Reply, TEXT_PLAIN, not_found, plain_text, reply};
use kelson_shared::base::version::SERVER_VERSION;
use kelson_shared::status::wait::{Reason, Wait};
use kelson_shared::tls::Certificates;
use parking_lot::Mutex;

use self::counters::Counters;
use self::health::Probe;
use self::member::{Member, Starting};
use self::variables::Variables;
use crate::frontend::metrics::Services;
use crate::security::auth::policy;

/// The set of endpoints that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Surface {
    /// Client listeners: all.
    Client,
    /// Metrics listeners: health and metrics alone.
    Metrics,
}

/// The HTTP endpoints of one member. Cheap to clone; serves from before the member runs.
#[derive(Clone)]
pub(crate) struct Endpoints {
    shared: Arc<Shared>,
}

/// Says what a member waits for.
type WaitSource = Arc<dyn Fn() -> Wait + Send + Sync>;

struct Shared {
    /// Set until the member serves clients.
    wait: Mutex<Option<WaitSource>>,
    member: OnceLock<Box<dyn Member>>,
    services: OnceLock<Services>,
    variables: OnceLock<Variables>,
    counters: Counters,
    certificates: Certificates,
}

impl Default for Endpoints {
    fn default() -> Self {
        Self::new()
    }
}

impl Endpoints {
    /// Endpoints of a member that is still starting.
    pub(crate) fn new() -> Self {
        Self {
            shared: Arc::new(Shared {
                wait: Mutex::default(),
                member: OnceLock::new(),
                services: OnceLock::new(),
                variables: OnceLock::new(),
                counters: Counters::default(),
                certificates: Certificates::default(),
            }),
        }
    }

    /// From now on the endpoints speak of `member`. A second call changes nothing.
    pub(crate) fn serve(&self, member: impl Member) {
        // A server has one member for life.
        let _ = self.shared.member.set(Box::new(member));
    }

    /// Makes the readiness probes report what `source` returns, until [`Self::end_wait`].
    pub(crate) fn set_wait(&self, source: impl Fn() -> Wait + Send + Sync + 'static) {
        *self.shared.wait.lock() = Some(Arc::new(source));
    }

    /// Records that the member serves clients.
    pub(crate) fn end_wait(&self) {
        *self.shared.wait.lock() = None;
    }

    fn wait(&self) -> Option<Wait> {
        let source = self.shared.wait.lock().clone();
        source.map(|source| source())
    }

    /// Returns what the member waits for, to a request that has arrived before it served clients.
    pub(crate) fn wait_or_starting(&self) -> Wait {
        self.wait().unwrap_or_else(|| Wait::named(Reason::Starting))
    }

    /// Returns the response to a probe that a wait decides. A restart would not end the wait, so the member
    /// is alive.
    fn answer_waiting(&self, path: &str, query: &Query) -> Option<Reply> {
        let (wait, has_node) = (self.wait()?, self.shared.member.get().is_some());
        match path {
            "/health" if query.first("serializable") != "true" => Some(wait.reply()),
            "/readyz" if !query.has("exclude") => Some(wait.reply()),
            "/health" if !has_node => Some(reply(StatusCode::OK, TEXT_PLAIN, health::HEALTHY)),
            "/livez" if !has_node => Some(plain_text(StatusCode::OK, "ok\n")),
            _ => None,
        }
    }

    /// Adds the metrics of `services` to `/metrics`. A second call changes nothing.
    pub(crate) fn export_services(&self, services: Services) {
        self.shared.services.get_or_init(|| services);
    }

    /// Adds the state of `node` and the member's redacted `arguments` to `/debug/vars`. A second call changes
    /// nothing.
    pub(crate) fn export_variables(&self, node: Node, arguments: Vec<String>) {
        self.shared.variables.get_or_init(|| Variables { node, arguments });
    }

    /// Returns the certificate expiries that `/metrics` exports. They are empty until their monitor runs.
    pub(crate) fn certificates(&self) -> &Certificates {
        &self.shared.certificates
    }

    fn member(&self) -> &dyn Member {
        self.shared.member.get().map_or(&Starting, AsRef::as_ref)
    }

    /// Answers one request. Bodies of requests are not read: no endpoint takes one.
    pub(crate) async fn answer<B>(&self, surface: Surface, request: &Request<B>) -> Reply {
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let path = request.uri().path();
        if !policy::is_public_route(path) {
            return not_found();
        }
        if path == "/metrics" {
            return self.metrics(request.headers());
        }
        let route = match path {
            "/health" => Route::Health,
            "/version" if surface == Surface::Client => Route::Version,
            "/debug/vars" if surface == Surface::Client => Route::Variables,
            _ => match Probe::find(path) {
                Some(probe) => Route::Probe(probe),
                None => return not_found(),
            },
        };
        if request.method() != Method::GET {
            return method_not_allowed();
        }
        if let Some(reply) = self.answer_waiting(path, &query) {
            return reply;
        }
        match route {
            Route::Health => health::health(self.member(), &query, &self.shared.counters).await,
            Route::Probe(probe) => health::probe(self.member(), &probe, &query, &self.shared.counters).await,
            Route::Version => self.version(),
            Route::Variables => {
                let kind = HeaderValue::from_static("application/json; charset=utf-8");
                reply(StatusCode::OK, kind, variables::document(self.shared.variables.get()))
            }
        }
    }

    fn version(&self) -> Reply {
        let cluster = self.member().cluster_version();
        let storage = if cluster.is_some() { self.member().storage_version() } else { "unknown" };
        let cluster = cluster.as_deref().unwrap_or("not_decided");
        let body =
            format!(r#"{{"etcdserver":"{SERVER_VERSION}","etcdcluster":"{cluster}","storage":"{storage}"}}"#);
        reply(StatusCode::OK, HeaderValue::from_static("application/json"), body)
    }

    fn metrics(&self, request: &http::HeaderMap) -> Reply {
        let mut text = kelson_shared::base::metrics_text::Text::default();
        self.member().metrics(&mut text);
        self.shared.counters.write(&mut text);
        crate::frontend::metrics::health::certificates(&mut text, self.certificates());
        if let Some(services) = self.shared.services.get() {
            services.write(&mut text);
        }
        crate::frontend::metrics::build(&mut text);
        crate::frontend::metrics::process::write(&mut text);
        crate::frontend::metrics::descriptors::write(&mut text, kelson_shared::base::descriptors::budget());
        text.counter(
            "kelson_log_dropped_lines_total",
            "Log lines dropped because a log output was blocked or failing.",
            crate::logging::dropped_lines(),
        );
        let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
        compression::negotiated(request, kind, text.finish())
    }
}

/// Whether `path` is that of a health probe, or of a single check such as `/livez/serializable_read`.
pub(crate) fn is_health_path(path: &str) -> bool {
    let is_check = path.starts_with("/livez/") || path.starts_with("/readyz/");
    is_check || ["/health", "/livez", "/readyz"].contains(&path)
}

enum Route {
    Health,
    Probe(Probe),
    Version,
    Variables,
}

fn method_not_allowed() -> Reply {
    let mut reply = plain_text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    reply.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
    reply
}
