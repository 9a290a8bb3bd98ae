//! [`Lobby`]: serves a client listener until the member does. It responds to probes, serves the status
//! page, and holds every other connection.
//!
//! A gRPC client keeps using its other endpoints while a connection sends nothing. It would send calls to one
//! that responds with `Unavailable`, and does not retry writes. Other HTTP/2 clients send their request
//! without waiting, which shows whether it is a probe.

use std::convert::Infallible;
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use http::{Method, Request};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kelson_shared::base::reply::Reply;
use kelson_shared::base::workers::Pool;
use kelson_shared::config::http::HttpSettings;
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::connection::Site;
use super::first_request::{self, HTTP2_PREFACE};
use super::head;
use super::listener::{Accepted, Established, Listener};
use super::stream::Stream;
use super::web::Web;
use crate::frontend::http::access::{self, Arrival};
use crate::frontend::http::{Endpoints, Surface, is_health_path};
use crate::frontend::status_page;

/// Most bytes that are read from a held connection, in order to notice its end.
const HELD_BYTES_MAX: usize = 16 * 1024;

/// Time for which an HTTP/2 connection may stay open after its probe. The client must acknowledge its end.
const GOAWAY_WAIT_MAX: Duration = Duration::from_secs(30);

/// Time for which an HTTP/2 connection takes further requests after one for the status page. A browser
/// repeats a refused request only twice, so one connection for each of the page's files can leave it empty.
const PAGE_LOAD_TIME: Duration = Duration::from_secs(5);

/// Whether `path` is served to `GET` requests, besides the status page.
fn is_probe_path(path: &str) -> bool {
    is_health_path(path) || path == "/metrics"
}

/// What a listener serves once the member does.
pub(crate) type Opening = Option<(Site, Arc<Web>)>;

/// The state of one listener's early connections.
#[derive(Clone)]
pub(crate) struct Lobby {
    /// Supplies the signals to stop, and owns the connections' tasks.
    pub site: Site,
    pub endpoints: Endpoints,
    pub settings: HttpSettings,
    pub opening: watch::Receiver<Opening>,
}

impl Lobby {
    /// Serves `listener` until the drain begins: by itself, and from the opening on through the member's
    /// site.
    pub(crate) async fn serve(self, listener: Listener, workers: Pool) {
        let lobby = Arc::new(self);
        let opened = loop {
            tokio::select! {
                biased;
                () = lobby.site.stop.drain.cancelled() => return,
                opened = lobby.opened() => break opened,
                accepted = listener.accept() => {
                    let shared = lobby.clone();
                    lobby.site.place(accepted, &workers, move |accepted| shared.connection(accepted));
                }
            }
        };
        if let Some((site, web)) = opened {
            site.serve_with(listener, Some(web), workers).await;
        }
    }

    /// Resolves with the member's site, or with `None` if it has given up starting.
    async fn opened(&self) -> Opening {
        self.opening.clone().wait_for(Option::is_some).await.ok()?.clone()
    }

    async fn connection(self: Arc<Self>, mut accepted: Accepted) {
        // Declared first, so that it is dropped after the socket.
        let _permit = accepted.take_permit();
        let holding = self.site.stop.drain.run_until_cancelled(self.hold(accepted));
        if let Some((established, read, (site, web))) = holding.await.flatten() {
            site.serve_held(established, read, web).await;
        }
    }

    /// Returns the connection and what was read from it once the member serves; `None` if it has ended
    /// before.
    async fn hold(self: &Arc<Self>, accepted: Accepted) -> Option<(Established, BytesMut, (Site, Arc<Web>))> {
        let (mut established, mut read) = (accepted.handshake().await?, BytesMut::new());
        while !self.is_probe(&read) {
            let has_room = read.len() < HELD_BYTES_MAX;
            tokio::select! {
                biased;
                opened = self.opened() => return Some((established, read, opened?)),
                count = established.stream.read_buf(&mut read), if has_room => count.ok().filter(|count| *count > 0)?,
            };
        }
        self.respond(established.stream, read).await;
        None
    }

    /// Whether `read` begins with a request that the lobby responds to.
    fn is_probe(&self, read: &[u8]) -> bool {
        let Some((method, path)) = first_request::method_and_path(read) else {
            return false;
        };
        [Method::GET, Method::HEAD].contains(&method) && is_probe_path(&path) || self.is_status_page(&path)
    }

    fn is_status_page(&self, path: &str) -> bool {
        self.settings.status_page && status_page::owns(path)
    }

    /// Responds to the request that begins with `read`, and ends the connection. The client's next one may
    /// then reach the member.
    async fn respond(self: &Arc<Self>, stream: Stream, read: BytesMut) {
        let (arrival, is_http2) = (Arc::new(stream.arrival()), read.starts_with(HTTP2_PREFACE));
        let is_page =
            first_request::method_and_path(&read).is_some_and(|(_, path)| self.is_status_page(&path));
        let has_request = CancellationToken::new();
        let (lobby, arrived) = (self.clone(), has_request.clone());
        let service = hyper::service::service_fn(move |request| {
            arrived.cancel();
            lobby.clone().answer(request, arrival.clone())
        });
        let (reader, writer) = tokio::io::split(stream);
        let stream = TokioIo::new(tokio::io::join(Cursor::new(read).chain(reader), writer));
        let served = if is_http2 {
            let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            let mut connection = std::pin::pin!(builder.serve_connection(stream, service));
            let is_done = async {
                has_request.cancelled().await;
                if is_page {
                    let _ = tokio::time::timeout(PAGE_LOAD_TIME, self.opened()).await;
                }
            };
            tokio::select! {
                served = connection.as_mut() => served,
                () = is_done => {
                    connection.as_mut().graceful_shutdown();
                    tokio::time::timeout(GOAWAY_WAIT_MAX, connection)
                        .await
                        .unwrap_or(Ok(()))
                }
            }
        } else {
            let mut builder = hyper::server::conn::http1::Builder::new();
            // With a timer, hyper gives the headers 30 s.
            builder.timer(TokioTimer::new()).keep_alive(false);
            builder.serve_connection(stream, service).await
        };
        if let Err(error) = served {
            tracing::debug!(%error, "connection closed with an error");
        }
    }

    async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        arrival: Arc<Arrival>,
    ) -> Result<Reply, Infallible> {
        let reply = match access::refuse(&self.settings, &arrival, &request) {
            Some(refusal) => refusal,
            None if is_probe_path(request.uri().path()) => {
                self.endpoints.answer(Surface::Client, &request).await
            }
            None if self.is_status_page(request.uri().path()) => {
                let wait = self.endpoints.wait_or_starting();
                status_page::answer_waiting(request.method(), request.uri().path(), wait)
            }
            None => self.endpoints.wait_or_starting().reply(),
        };
        Ok(if head::is_over_http2(&request) { head::without_content(reply) } else { reply })
    }
}
