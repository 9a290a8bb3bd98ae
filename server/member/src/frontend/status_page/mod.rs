//! The status page: its files, its data as JSON, and its login. `docs/monitoring.md` describes the page, and
//! `kelson_shared::status::report` the JSON.
//!
//! | file | role |
//! |---|---|
//! | `collect.rs`, `problems.rs`, `breakdown.rs` | building the document; its list of problems; its tables by prefix |
//! | `restart.rs` | test dials and flawed certificates, which show whether a restart would work |
//! | `history.rs`, `samples.rs` | the task that samples request counters, and the keys that are written and read |
//!
//! With auth, the report needs the root role, by a token in the header `token` or `Authorization`, or by the
//! common name of the client's certificate, and each request for it adds a line to the audit log. These paths
//! are never served on `--listen-metrics-urls`.

mod breakdown;
mod collect;
mod history;
pub(crate) mod problems;
mod quorum;
mod restart;
mod samples;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Body;
use kelson_proto::etcdserverpb::AuthenticateRequest;
use kelson_shared::base::query::Query;
use kelson_shared::base::reply::{Reply, not_found};
use kelson_shared::config::Config;
use kelson_shared::rpc::errors::{ClientError, Code};
use kelson_shared::status::page::{
    LOGIN_PATH, REPORT_PATH, Server, failure, file, json, parse_prefix, protect, with_header,
};
use kelson_shared::status::report::{Login, Session};
use kelson_shared::status::wait::Wait;
use kelson_shared::tls::Certificates;

use self::history::History;
use crate::api::router::Router;
use crate::security::auth::{Peer, policy};

/// Largest body of a login, in bytes: twice the longest user name.
const LOGIN_BYTES_MAX: usize = 64 * 1024;
/// Time for the body of a login to arrive.
const LOGIN_BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether `path` is the page's, or below it.
pub(crate) fn owns(path: &str) -> bool {
    path == "/status" || path.starts_with("/status/")
}

/// Responds to a request for a path that the page [`owns`], while the member does not serve yet.
pub fn answer_waiting(method: &Method, path: &str, wait: Wait) -> Reply {
    protect(refuse_route(method, path).unwrap_or_else(|| match path {
        REPORT_PATH | LOGIN_PATH => json(StatusCode::SERVICE_UNAVAILABLE, &wait.explained()),
        _ => file(path, Server::Member),
    }))
}

/// Returns the response to an unknown path or a wrong method.
fn refuse_route(method: &Method, path: &str) -> Option<Reply> {
    if policy::row(path).is_none() {
        return Some(not_found());
    }
    let allowed = if path == LOGIN_PATH { "POST" } else { "GET" };
    let is_allowed = method == allowed || (method == Method::HEAD && allowed == "GET");
    (!is_allowed).then(|| {
        let refusal = failure(StatusCode::METHOD_NOT_ALLOWED, "method not allowed");
        with_header(refusal, header::ALLOW, allowed)
    })
}

/// The status page of one member.
pub(crate) struct StatusPage {
    router: Router,
    history: Arc<History>,
    certificates: Certificates,
    settings: collect::Settings,
    test_dials: restart::TestDials,
}

impl StatusPage {
    /// Returns the certificates that the page reports.
    pub(crate) fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// Returns the page of the member behind `router`, and the endless future that samples its history.
    pub(crate) fn start(
        router: Router,
        certificates: Certificates,
        settings: &Config,
    ) -> (Self, impl Future<Output = ()> + use<>) {
        let http_url = collect::http_url(&settings.listen.client_http, &settings.advertise_client_urls);
        router.member().node.report_http_url(http_url);
        let history = Arc::new(History::new());
        let sampling = history.clone().sample(router.member().clone());
        let page = Self {
            router,
            history,
            certificates,
            settings: collect::Settings::of(settings),
            test_dials: restart::TestDials::default(),
        };
        (page, sampling)
    }

    /// Responds to a request for a path that the page [`owns`]. `serves_keys` says whether the request's
    /// listener also serves the KV API, by gRPC or by the gateway.
    pub(crate) async fn answer<B>(&self, request: Request<B>, serves_keys: bool) -> Reply
    where
        B: Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static>,
    {
        let (request, body) = request.into_parts();
        let path = request.uri.path();
        let response = match (refuse_route(&request.method, path), path) {
            (Some(refusal), _) => refusal,
            (None, REPORT_PATH) => self.report(&request, serves_keys).await,
            (None, LOGIN_PATH) => self.log_in(&request, body).await,
            (None, _) => file(path, Server::Member),
        };
        protect(response)
    }

    async fn report(&self, request: &Parts, serves_keys: bool) -> Reply {
        let is_identified = match self.router.admit_route(request).await {
            Ok(actor) => actor.is_some(),
            Err(error) => return refusal(&error),
        };
        let peer = request.extensions.get::<Arc<Peer>>();
        // A listener for probes and metrics is often open to more hosts than the one for keys.
        let shows_keys = serves_keys || is_identified || peer.is_some_and(|peer| peer.has_certificate());
        let Some(query) = Query::parse_strictly(request.uri.query().unwrap_or_default()) else {
            let text = r"the query must be percent-encoded UTF-8 without a semicolon; in a prefix, \xNN stands for any byte";
            return failure(StatusCode::BAD_REQUEST, text);
        };
        let prefix = match parse_prefix(query.first("prefix")) {
            Ok(prefix) => prefix,
            Err(error) => return failure(StatusCode::BAD_REQUEST, &error),
        };
        let member = self.router.member();
        let mut report =
            collect::report(member, &self.history, &self.certificates, &self.settings, &prefix, shows_keys)
                .await;
        if query.first("dial") == "true" {
            let advertised = &self.settings.advertised_peer_urls;
            report.failed_dials = Some(self.test_dials.run(&member.node, advertised).await);
        }
        json(StatusCode::OK, &report)
    }

    async fn log_in<B>(&self, request: &Parts, body: B) -> Reply
    where
        B: Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static>,
    {
        // Another origin can send this content type only after a preflight request, which is refused.
        let kind = request.headers.get(header::CONTENT_TYPE);
        if !kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/json")) {
            return failure(StatusCode::UNSUPPORTED_MEDIA_TYPE, "the content type must be application/json");
        }
        let body = tokio::time::timeout(LOGIN_BODY_TIMEOUT, Limited::new(body, LOGIN_BYTES_MAX).collect());
        let body = body.await.ok().and_then(Result::ok).map(|body| body.to_bytes());
        // The parser's error is not passed on, because it can quote the password.
        let Some(Login { name, password }) = body.and_then(|body| serde_json::from_slice(&body).ok()) else {
            let text = "the body must be a JSON object of at most 64 KiB, with the strings name and password";
            return failure(StatusCode::BAD_REQUEST, text);
        };
        // Authenticate needs a quorum even to report that auth is disabled.
        if !self.router.member().reader().is_auth_enabled() {
            return json(StatusCode::OK, &Session { token: None });
        }
        match self.router.log_in(request, AuthenticateRequest { name, password }).await {
            Ok(token) => json(StatusCode::OK, &Session { token: Some(token) }),
            Err(error) => refusal(&error),
        }
    }
}

/// Returns status 401 if other credentials are needed, 403 if the user is known and not allowed, and
/// otherwise the status of a transient failure.
fn refusal(error: &ClientError) -> Reply {
    use ClientError::{AuthFailed, AuthNoPassword, AuthOldRevision, InvalidAuthToken, UserEmpty};
    match error {
        UserEmpty | InvalidAuthToken | AuthOldRevision | AuthFailed | AuthNoPassword => {
            with_header(failure(StatusCode::UNAUTHORIZED, error.text()), header::WWW_AUTHENTICATE, "Bearer")
        }
        ClientError::PermissionDenied | ClientError::UserNotFound => {
            failure(StatusCode::FORBIDDEN, error.text())
        }
        _ if error.code() == Code::ResourceExhausted => failure(StatusCode::TOO_MANY_REQUESTS, error.text()),
        _ => failure(StatusCode::SERVICE_UNAVAILABLE, error.text()),
    }
}
