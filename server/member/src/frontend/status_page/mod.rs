//! The status page: its files, its data as JSON, and its login. `docs/monitoring.md` describes them.
//!
//! | file | role |
//! |---|---|
//! | `assets/` | the page, as plain HTML, CSS and JavaScript modules |
//! | [`report`] | the JSON document |
//! | `collect.rs`, `problems.rs`, `breakdown.rs` | building the document; its list of problems; its tables by prefix |
//! | `restart.rs` | test dials and flawed certificates, which show whether a restart would work |
//! | [`units`] | sizes and durations as text |
//! | `history.rs`, `samples.rs` | the task that samples request counters, and the keys that are written and read |
//!
//! The files hold no data, so they are public. No response has CORS headers, whatever `--cors` allows: a
//! browser presents its client certificate on behalf of any page, so another origin must not be able to read
//! the result.

mod breakdown;
mod collect;
mod history;
pub mod problems;
mod quorum;
pub mod report;
mod restart;
mod samples;
pub mod units;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Body;
use kelson_proto::etcdserverpb::AuthenticateRequest;
use serde::Serialize;

use self::history::History;
use self::report::{Failure, Login, Session};
use crate::api::router::Router;
use crate::base::key_text;
use crate::base::manual::MANUAL_URL;
use crate::config::Config;
use crate::frontend::http::query::Query;
use crate::frontend::http::wait::Wait;
use crate::frontend::http::{Reply, not_found, reply};
use crate::rpc::errors::{ClientError, Code};
use crate::security::auth::{Peer, policy};
use crate::security::tls::Certificates;

/// The path of the [`report::Report`].
pub const REPORT_PATH: &str = "/status/json";
/// The path that exchanges a [`Login`] for a [`Session`].
pub const LOGIN_PATH: &str = "/status/login";

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The path, content type and content of each file.
const FILES: [(&str, &str, &str); 11] = [
    ("/status", "text/html; charset=utf-8", include_str!("assets/index.html")),
    ("/status/style.css", "text/css; charset=utf-8", include_str!("assets/style.css")),
    ("/status/icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
    ("/status/api.js", SCRIPT, include_str!("assets/api.js")),
    ("/status/app.js", SCRIPT, include_str!("assets/app.js")),
    ("/status/chart.js", SCRIPT, include_str!("assets/chart.js")),
    ("/status/dom.js", SCRIPT, include_str!("assets/dom.js")),
    ("/status/format.js", SCRIPT, include_str!("assets/format.js")),
    ("/status/prefix.js", SCRIPT, include_str!("assets/prefix.js")),
    ("/status/verdict.js", SCRIPT, include_str!("assets/verdict.js")),
    ("/status/views.js", SCRIPT, include_str!("assets/views.js")),
];

/// The headers of every response. Trusted Types make the browser refuse any assignment of a string as markup.
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

/// Longest prefix that can be requested, in bytes. Each row of the response repeats it.
const PREFIX_BYTES_MAX: usize = 1024;
/// Largest body of a login, in bytes: twice the longest user name.
const LOGIN_BYTES_MAX: usize = 64 * 1024;
/// Time for the body of a login to arrive.
const LOGIN_BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether `path` is the page's, or below it.
pub(crate) fn owns(path: &str) -> bool {
    path == "/status" || path.starts_with("/status/")
}

/// Responds with the page's file at `path`.
pub fn file(path: &str) -> Reply {
    if path == "/status/" {
        let mut redirect = with_header(Reply::default(), header::LOCATION, "../status");
        *redirect.status_mut() = StatusCode::TEMPORARY_REDIRECT;
        return redirect;
    }
    let Some(&(_, kind, text)) = FILES.iter().find(|(known, ..)| *known == path) else {
        return not_found();
    };
    let content = match path {
        "/status" => Bytes::from(text.replace("{MANUAL_URL}", MANUAL_URL)),
        _ => Bytes::from(text),
    };
    reply(StatusCode::OK, HeaderValue::from_static(kind), content)
}

/// Responds to a request for a path that the page [`owns`], while the member does not serve yet.
pub fn answer_waiting(method: &Method, path: &str, wait: Wait) -> Reply {
    protect(refuse_route(method, path).unwrap_or_else(|| match path {
        REPORT_PATH | LOGIN_PATH => json(StatusCode::SERVICE_UNAVAILABLE, &wait.explained()),
        _ => file(path),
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

/// Returns the bytes of a `prefix` in a request, or why it is refused.
pub fn parse_prefix(prefix: &str) -> Result<Vec<u8>, String> {
    match key_text::unescape(prefix) {
        Some(prefix) if prefix.len() <= PREFIX_BYTES_MAX => Ok(prefix),
        Some(_) => Err(format!("a prefix has at most {PREFIX_BYTES_MAX} bytes")),
        None => Err(r"in a prefix, a backslash must begin \\ or \xNN".to_owned()),
    }
}

/// Adds the headers that keep other origins and injected markup out.
pub fn protect(mut response: Reply) -> Reply {
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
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
        let history = Arc::new(History::new());
        let sampling = history.clone().sample(router.context().clone());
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
            (None, _) => file(path),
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
        let context = self.router.context();
        let mut report =
            collect::report(context, &self.history, &self.certificates, &self.settings, &prefix, shows_keys)
                .await;
        if query.first("dial") == "true" {
            let advertised = &self.settings.advertised_peer_urls;
            report.failed_dials = Some(self.test_dials.run(&context.node, advertised).await);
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
        if !self.router.context().reader().is_auth_enabled() {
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

/// Responds with a [`Failure`].
pub fn failure(status: StatusCode, error: &str) -> Reply {
    json(status, &Failure { error: error.to_owned() })
}

/// Responds with `document`.
pub fn json(status: StatusCode, document: &impl Serialize) -> Reply {
    let json = serde_json::to_string(document).expect("the documents have no map and no custom serializer");
    let body = format!("{}\n", crate::base::escape::json_for_terminal(&json));
    reply(status, HeaderValue::from_static("application/json"), body)
}

fn with_header(mut reply: Reply, name: HeaderName, value: &'static str) -> Reply {
    reply.headers_mut().insert(name, HeaderValue::from_static(value));
    reply
}
