//! `kelson status --serve`: shows the status page to a browser that has no credentials of its own.
//!
//! Only reports are fetched from the cluster, and the page's files are this binary's. A request must name a
//! loopback host, which defeats DNS rebinding. Its path must begin with a random secret, which keeps out the
//! machine's other users.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use http::{Method, Request, StatusCode, header};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kelson_shared::base::query::Query;
use kelson_shared::base::reply::{Reply, not_found};
use kelson_shared::status::page::{REPORT_PATH, failure, file, json, parse_prefix, protect};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::client::{Reports, parse};
use crate::common::output::{CommandError, print};

/// Most connections that are served at once. The others wait in the listen backlog.
const CONNECTIONS_MAX: usize = 64;

/// Time for which a connection may stay without a complete request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

struct Site {
    reports: Reports,
    secret: String,
}

/// Serves the page on `port` of 127.0.0.1 until the process ends. It fails if no endpoint serves a report at
/// first.
pub(super) async fn serve(reports: Reports, port: u16) -> Result<(), CommandError> {
    parse(&reports.first("").await?)?;
    let cannot_listen = |error| format!("cannot listen on 127.0.0.1:{port}: {error}");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(cannot_listen)?;
    let address = listener.local_addr().map_err(cannot_listen)?;
    let secret = format!("{:032x}", rand::random::<u128>());
    print(&format!("The status page is at http://{address}/{secret}/status\nCtrl-C stops it.\n"))?;
    let site = Arc::new(Site { reports, secret });
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => { connections.spawn(site.clone().serve(stream)); }
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

impl Site {
    async fn serve(self: Arc<Self>, stream: TcpStream) {
        let service = service_fn(|request: Request<_>| {
            let site = self.clone();
            let request = request.map(drop);
            async move { Ok::<_, Infallible>(protect(site.answer(&request).await)) }
        });
        let mut http = hyper::server::conn::http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
        // A browser that goes away is no failure.
        let _ = http.serve_connection(TokioIo::new(stream), service).await;
    }

    async fn answer(&self, request: &Request<()>) -> Reply {
        let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
        // Any port is accepted, so that the page can be reached through a tunnel.
        let name = host.map(|host| host.rsplit_once(':').map_or(host, |(name, _)| name));
        if !matches!(name, Some("127.0.0.1" | "localhost" | "[::1]")) {
            return failure(StatusCode::MISDIRECTED_REQUEST, "the host must be 127.0.0.1 or localhost");
        }
        let path = request.uri().path().strip_prefix('/').unwrap_or_default();
        let (secret, path) = path.split_at(path.find('/').unwrap_or(path.len()));
        if verify_slices_are_equal(secret.as_bytes(), self.secret.as_bytes()).is_err() {
            return not_found();
        }
        match (request.method(), path) {
            (&Method::GET, REPORT_PATH) => {
                let query = Query::parse(request.uri().query().unwrap_or_default());
                if let Err(error) = parse_prefix(query.first("prefix")) {
                    return failure(StatusCode::BAD_REQUEST, &error);
                }
                match self.reports.first(query.first("prefix")).await.and_then(|json| parse(&json)) {
                    Ok(report) => json(StatusCode::OK, &report),
                    Err(cause) => failure(StatusCode::BAD_GATEWAY, &format!("{cause:#}")),
                }
            }
            (&Method::GET, _) => file(path),
            _ => failure(StatusCode::METHOD_NOT_ALLOWED, "method not allowed"),
        }
    }
}
