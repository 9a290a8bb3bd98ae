//! Fetches a member's report over HTTP/1.1. It dials and verifies certificates as members do among themselves, so it
//! accepts the same keys, chains and Unix sockets.

use std::collections::HashSet;
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use kelson_raft::network::transport::Transport;

use super::options::Options;
use crate::config::urls::Url;
use crate::connection_flags::tls_policy;
use crate::status_page::report::{Failure, Login, Session};
use crate::status_page::{LOGIN_PATH, REPORT_PATH};
use crate::tls::peers::PeerTransport;

/// Largest response that is read, in bytes. A report has less than 2 MiB.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

type AnyError = Box<dyn Error + Send + Sync>;

/// Returns the report of the first endpoint that serves one. The error has the cause for each endpoint.
pub(super) async fn fetch(options: &Options, login: Option<&Login>) -> Result<Bytes, String> {
    let flags = &options.connection;
    let transport = PeerTransport::new(&flags.tls, &tls_policy()?, Arc::default(), HashSet::new())?;
    let mut failures = Vec::new();
    for url in &flags.endpoints {
        let fetching = fetch_from(&transport, url, &options.prefix, login);
        let cause = match tokio::time::timeout(flags.timeout, fetching).await {
            Ok(Ok(report)) => return Ok(report),
            Ok(Err(error)) => {
                let causes = std::iter::successors(Some(&*error as &dyn Error), |error| (*error).source());
                causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
            }
            Err(_) => format!("no response within {:?}", flags.timeout),
        };
        failures.push(format!("{url}: {cause}"));
    }
    Err(failures.join("; "))
}

async fn fetch_from(
    transport: &PeerTransport,
    url: &Url,
    prefix: &str,
    login: Option<&Login>,
) -> Result<Bytes, AnyError> {
    let encoded: String = prefix.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let mut request = Request::get(format!("{REPORT_PATH}?prefix={encoded}"));
    if let Some(login) = login {
        let post = Request::post(LOGIN_PATH).header(header::CONTENT_TYPE, "application/json");
        let session = exchange(transport, url, post, serde_json::to_vec(login)?).await?;
        if let Session { token: Some(token) } = serde_json::from_slice(&session)? {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
    }
    exchange(transport, url, request, Vec::new()).await
}

/// Sends one request on a new connection, and returns the body of a successful response.
async fn exchange(
    transport: &PeerTransport,
    url: &Url,
    request: http::request::Builder,
    body: Vec<u8>,
) -> Result<Bytes, AnyError> {
    let host = if url.is_tcp() {
        url.authority()
    } else {
        "localhost"
    };
    let request = request
        .header(header::HOST, host)
        .body(Full::new(Bytes::from(body)))?;
    let (reader, writer) = transport.connect(url.as_str()).await?;
    let stream = TokioIo::new(tokio::io::join(reader, writer));
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    let receiving = async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?;
        Ok::<_, AnyError>((head.status, body.to_bytes()))
    };
    let (status, body) = tokio::select! {
        biased;
        received = receiving => received?,
        Err(error) = connection => return Err(error.into()),
    };
    let hint = match status {
        StatusCode::OK => return Ok(body),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            " (--user or --cert must name a user with the root role)"
        }
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => {
            " (the status page is on Kelson's client URLs, or on its --listen-client-http-urls, unless \
             --enable-status-page is false)"
        }
        _ => "",
    };
    let cause = serde_json::from_slice(&body).map_or_else(|_| status.to_string(), |Failure { error }| error);
    Err(format!("{cause}{hint}").into())
}
