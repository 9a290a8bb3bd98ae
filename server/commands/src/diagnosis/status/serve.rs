//! `kelson status --serve`: shows the status page to a browser that has no credentials of its own.
//!
//! Only reports are fetched from the cluster, and the page's files are this binary's. A request must name a
//! loopback host, which defeats DNS rebinding. Its path must begin with a random secret, which keeps out the
//! machine's other users.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::{Method, Request, StatusCode, header};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kelson_shared::base::query::Query;
use kelson_shared::base::reply::{Reply, not_found};
use kelson_shared::status::page::{REPORT_PATH, Server, failure, file, json, parse_prefix, protect};
use kelson_shared::status::report::Report;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::client::{Reports, parse};
use crate::common::output::{CommandError, print};

/// Most connections that are served at once. The others wait in the listen backlog.
const CONNECTIONS_MAX: usize = 64;

/// Time for which a connection may stay without a complete request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Time for which an endpoint may stay silent before the next one is asked too.
const HEAD_START: Duration = Duration::from_secs(1);

/// Time after which a request for the report fails. The page waits for 10 s, and then blames this command.
const REPORT_TIMEOUT: Duration = Duration::from_secs(8);

struct Site {
    reports: Reports,
    secret: String,
}

/// Serves the page on `port` of 127.0.0.1 until the process ends. It fails if no endpoint serves a report at
/// first.
pub(super) async fn serve(reports: Reports, port: u16) -> Result<(), CommandError> {
    fetch_report(&reports, "").await?;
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
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

/// Returns the first report that arrives. The endpoints are asked in their order, each as soon as the one
/// before it has failed or has used up its [`HEAD_START`], so that a frozen member cannot hold up the page.
async fn fetch_report(reports: &Reports, prefix: &str) -> anyhow::Result<Report> {
    let deadline = Instant::now() + REPORT_TIMEOUT;
    let mut endpoints = reports.endpoints().iter();
    let mut requests = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        if let Some(url) = endpoints.next() {
            requests.push(async move { (url, timeout_at(deadline, reports.of(url, prefix)).await) });
        }
        tokio::select! {
            response = requests.next() => match response {
                Some((_, Ok(Ok(json)))) => return parse(&json),
                Some((url, Ok(Err(cause)))) => failures.push(cause.at(url)),
                Some((url, Err(_))) => failures.push(format!("{url}: no response within {REPORT_TIMEOUT:?}")),
                None => bail!(failures.join("; ")),
            },
            () = sleep(HEAD_START) => {}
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
                match fetch_report(&self.reports, query.first("prefix")).await {
                    Ok(report) => json(StatusCode::OK, &report),
                    Err(cause) => failure(StatusCode::BAD_GATEWAY, &format!("{cause:#}")),
                }
            }
            (&Method::GET, _) => file(path, Server::Command),
            _ => failure(StatusCode::METHOD_NOT_ALLOWED, "method not allowed"),
        }
    }
}
