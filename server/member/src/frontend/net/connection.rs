//! Serves HTTP/2 and HTTP/1.1 on one port. A connection that opens with the HTTP/2 preface carries gRPC or
//! plain HTTP requests, distinguished by their content type; any other connection is HTTP/1.1.
//!
//! Shutdown has two phases. *Drain* stops accepting, sends GOAWAY on every HTTP/2 connection and ends the
//! calls that would never finish, while the others may complete. *Cut* drops the remaining connections.
//!
//! A member that is unable to serve sends etcd's Go client the same GOAWAY, but ends no call. It has two
//! steps (RFC 9113, section 6.8): the first refuses no stream, and the second follows a round trip later. So
//! a call that crosses it on the wire is still served.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::{BoxFuture, Either, OptionFuture};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Version, header};
use http_body_util::{BodyExt, Either as EitherBody, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use kelson_raft::runtime::wakeups::batched;
use kelson_shared::base::key_text::bounded;
use kelson_shared::base::workers::Pool;
use kelson_shared::config::Keepalive;
use kelson_shared::config::http::HttpSettings;
use kelson_storage::limits::REQUEST_BYTES_DEFAULT;
use parking_lot::Mutex;
use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::coalesce::CoalescingWriter;
use super::hangup::HangupDetector;
use super::idle::{TrackedBody, Usage};
use super::inbound::InboundFilter;
use super::linger::Linger;
use super::listener::{Accepted, Established, Listener};
use super::progress::ProgressWriter;
use super::request_body::RequestBody;
use super::stream::Stream;
use super::web::{self, Web};
use super::{first_request, head};
use crate::api::router::Router;
use crate::frontend::gateway::{self, GatewayBody, Session};
use crate::frontend::http::access::{self, Arrival};
use crate::frontend::http::{Endpoints, Surface};
use crate::rpc::Rpc;
use crate::rpc::fairness::BACKLOG_BYTES_MAX;
use crate::rpc::grpc::encode::ReplyBody;
use crate::rpc::grpc::slices::Sliced;
use crate::rpc::woken::when_woken;
use crate::security::auth::Peer;
use crate::watch::Library;

/// Bytes by which a stream's flow-control window exceeds `--max-request-bytes`, so that a request of the
/// maximum size needs no extra round trip. Source: etcd `grpcOverheadBytes`.
const STREAM_WINDOW_MARGIN_BYTES: usize = 512 * 1024;
/// Bytes that a client may send on all streams of a connection before the server takes them.
///
/// It exceeds the backlog, so that it never limits a burst of requests, or keeps a renewal from arriving.
/// Also, h2 closes a connection whose unread small DATA frames, at about 250 bytes each, exceed half of this
/// window. That is more than a stream's default window holds, so flow control slows a burst of keepalives
/// first.
const CONNECTION_WINDOW_BYTES: u32 = BACKLOG_BYTES_MAX as u32 + 256 * 1024 * 1024;
/// Largest header list of a request. Source: grpc-go's `defaultServerMaxHeaderListSize` is 16 MiB; metadata
/// of etcd clients is a token and little else.
const HEADER_LIST_BYTES_MAX: u32 = 64 * 1024;
/// Streams that a client may have opened and reset before hyper has accepted them. [`InboundFilter`] keeps
/// them to those of about one read, at 13 bytes per reset.
const PENDING_RESETS_MAX: usize = 16 * 1024;
/// Streams that h2 may reset for protocol errors during the life of a connection. They include DATA for a
/// stream that was refused long before, so hyper's 1,024 can end an old connection of a correct client.
const ERROR_RESETS_MAX: usize = 64 * 1024;
/// Largest request line and headers of HTTP/1.1, which is also the size of a connection's buffers. hyper
/// allows 100 headers and a target of 65,534 bytes.
const HTTP1_HEAD_BYTES_MAX: usize = 408 * 1024;
/// Time for an HTTP/1.1 client to send its headers. Source: etcd sets 5 minutes (`grpc` mux `http.Server`).
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(300);
/// Ping timeout that stands for "no limit".
const PING_TIMEOUT_NEVER: Duration = Duration::from_secs(u32::MAX as u64);

/// The two steps of stopping.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stop {
    /// Finish what is under way.
    pub drain: CancellationToken,
    /// Drop what is left.
    pub cut: CancellationToken,
}

/// HTTP/2 settings that flags decide.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Http2Settings {
    /// Streams of one connection.
    pub max_concurrent_streams: u32,
    /// Pings to silent clients.
    pub keepalive: Keepalive,
}

/// What a listener serves.
#[derive(Clone)]
pub(crate) struct Site {
    /// gRPC; none on listeners that have none.
    pub grpc: Option<Router>,
    /// Plain HTTP; none on listeners that have gRPC alone.
    pub endpoints: Option<(Surface, Endpoints)>,
    /// The rules for web pages on a listener that has only the endpoints.
    pub endpoint_rules: Arc<HttpSettings>,
    /// HTTP/2 settings.
    pub http2: Http2Settings,
    /// When to stop.
    pub stop: Stop,
    /// Owner of the connections' tasks.
    pub tasks: TaskTracker,
}

/// The state of one connection that its plain HTTP requests need.
struct HttpContext {
    web: Option<Arc<Web>>,
    arrival: Arrival,
    usage: Arc<Usage>,
    /// The WebSocket session that takes over once hyper has upgraded the connection.
    session: Mutex<Option<Session>>,
}

/// The body of any response.
type ResponseBody = EitherBody<SiteBody, GatewayBody>;

impl Site {
    /// Serves `listener` until the drain begins. Connections live on in `tasks`.
    pub(crate) async fn serve(self, listener: Listener) {
        self.serve_with(listener, None, Pool::default()).await;
    }

    /// As [`serve`](Self::serve). With `web`, requests pass its access rules, and plain ones can reach its
    /// gateway. Connections are served by `workers`, if there are any.
    pub(crate) async fn serve_with(self, listener: Listener, web: Option<Arc<Web>>, workers: Pool) {
        let builder = Arc::new(builder(self.http2, web.as_deref()));
        let site = Arc::new(self);
        loop {
            let accepted = tokio::select! {
                biased;
                () = site.stop.drain.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            let (builder, shared, web) = (builder.clone(), site.clone(), web.clone());
            site.place(accepted, &workers, move |accepted| connection(accepted, builder, shared, web));
        }
    }

    /// Spawns the task that `serve` makes of `accepted`, on one of `workers` if there are any.
    pub(super) fn place<F: Future<Output = ()> + Send + 'static>(
        &self,
        accepted: Accepted,
        workers: &Pool,
        serve: impl FnOnce(Accepted) -> F + Send + 'static,
    ) {
        let Some(worker) = workers.place() else {
            self.tasks.spawn(serve(accepted).boxed());
            return;
        };
        let placed = worker.clone();
        let serving = async move {
            match accepted.reregister() {
                Ok(accepted) => serve(accepted).await,
                Err(error) => tracing::warn!(%error, "cannot pass a connection to a worker thread"),
            }
            drop(placed);
        };
        self.tasks.spawn_on(batched(serving).boxed(), &worker);
    }

    /// Serves a connection that was held during startup, and whose input begins with `read`.
    pub(super) async fn serve_held(self, established: Established, read: BytesMut, web: Arc<Web>) {
        let builder = builder(self.http2, Some(&web));
        serve_until_evicted(established, read, &builder, Arc::new(self), Some(web)).await;
    }

    /// hyper moves this future several times for each request: that of a call that ends by itself is no
    /// larger than the service's.
    fn answer(
        self: &Arc<Self>,
        context: &Arc<HttpContext>,
        request: Request<Incoming>,
    ) -> impl Future<Output = Response<ResponseBody>> + use<> {
        if head::is_over_http2(&request) {
            let response = self.dispatch(context, request).map(head::without_content);
            return Either::Right(
                response.map(|reply| reply.map(|body| EitherBody::Left(SiteBody::Plain(body)))).boxed(),
            );
        }
        Either::Left(self.dispatch(context, request))
    }

    /// Passes `request` to the gRPC service or to the HTTP endpoints.
    fn dispatch(
        self: &Arc<Self>,
        context: &Arc<HttpContext>,
        request: Request<Incoming>,
    ) -> impl Future<Output = Response<ResponseBody>> + use<> {
        // These rules apply to gRPC too, because a web page chooses its content type.
        if let Some(web) = &context.web
            && let Some(refusal) = web.refuse(&context.arrival, &request)
        {
            let refusal = refusal.map(|body| EitherBody::Left(SiteBody::Plain(body)));
            return Either::Right(std::future::ready(refusal).boxed());
        }
        let is_call = self.endpoints.is_none() || is_grpc(&request);
        let grpc = if is_call { self.grpc.as_ref() } else { None };
        // Only the responses of `web` are tracked.
        if grpc.is_some() || context.web.is_none() {
            context.usage.keep();
        }
        let Some(grpc) = grpc else {
            return Either::Right(self.clone().plain(context.clone(), request).boxed());
        };
        let rpc = Rpc::parse(request.uri().path());
        let call = grpc.begin(rpc, request.map(Router::body));
        if rpc.is_some_and(Rpc::is_endless) {
            let call = self.clone().endless_call(call);
            return Either::Right(call.map(|response| response.map(EitherBody::Left)).boxed());
        }
        Either::Left(call.map(|response| response.map(|body| EitherBody::Left(SiteBody::Call(body)))))
    }

    async fn plain(
        self: Arc<Self>,
        context: Arc<HttpContext>,
        request: Request<Incoming>,
    ) -> Response<ResponseBody> {
        let request = request.map(|body| RequestBody::new(body, self.tasks.clone(), self.stop.drain.clone()));
        let reply = match (&self.endpoints, &context.web) {
            (Some((_, endpoints)), Some(web)) => {
                let is_shared = request.version() == Version::HTTP_2;
                let in_flight = context.usage.begin_request();
                let (mut response, session) = web.answer(endpoints, self.grpc.is_some(), request).await;
                if session.is_some() {
                    *context.session.lock() = session;
                }
                if is_shared {
                    response = response
                        .map(|body| Sliced::new(TrackedBody { body, request: in_flight }).boxed_unsync());
                }
                return response.map(EitherBody::Right);
            }
            (Some((surface, endpoints)), None) => {
                match access::refuse(&self.endpoint_rules, &context.arrival, &request) {
                    Some(refusal) => refusal,
                    None => web::answer_endpoint(endpoints, *surface, &request).await,
                }
            }
            (None, _) => kelson_shared::base::reply::not_found(),
        };
        reply.map(|body| EitherBody::Left(SiteBody::Plain(body)))
    }

    async fn endless_call(
        self: Arc<Self>,
        call: BoxFuture<'static, Response<ReplyBody>>,
    ) -> Response<SiteBody> {
        let drain = &self.stop.drain;
        tokio::select! {
            biased;
            () = drain.cancelled() => stopped(),
            response = call => response.map(|body| SiteBody::Endless {
                body: Some(body),
                drained: drain.clone().cancelled_owned().boxed(),
            }),
        }
    }
}

/// Whether `request` is a gRPC call. The gateway ignores the content type, so its paths never are.
fn is_grpc(request: &Request<Incoming>) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
        && !gateway::owns(request.uri().path())
}

/// Spawns the task of an HTTP/2 stream on the connection's thread.
#[derive(Clone, Copy)]
struct StreamExecutor;

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        TokioExecutor::new().execute(batched(stream));
    }
}

fn builder(settings: Http2Settings, web: Option<&Web>) -> Builder<StreamExecutor> {
    let request_bytes = web.map_or(REQUEST_BYTES_DEFAULT, Web::max_request_bytes);
    let stream_window = request_bytes
        .max(REQUEST_BYTES_DEFAULT)
        .saturating_add(STREAM_WINDOW_MARGIN_BYTES)
        .min(BACKLOG_BYTES_MAX as usize);
    let mut builder = Builder::new(StreamExecutor);
    builder
        .http1()
        .timer(TokioTimer::new())
        .max_buf_size(HTTP1_HEAD_BYTES_MAX)
        .header_read_timeout(HEADER_READ_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        // gRPC has none, and each reply would carry it.
        .auto_date_header(false)
        .initial_stream_window_size(stream_window as u32)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .max_local_error_reset_streams(ERROR_RESETS_MAX)
        .max_concurrent_streams(settings.max_concurrent_streams)
        .keep_alive_interval(settings.keepalive.interval)
        .keep_alive_timeout(settings.keepalive.timeout.unwrap_or(PING_TIMEOUT_NEVER));
    builder
}

/// Serves one connection to its end.
async fn connection(
    mut accepted: Accepted,
    builder: Arc<Builder<StreamExecutor>>,
    site: Arc<Site>,
    web: Option<Arc<Web>>,
) {
    // Declared first, so that it is dropped after the socket.
    let _permit = accepted.take_permit();
    let shaken = tokio::select! {
        biased;
        () = site.stop.drain.cancelled() => return,
        shaken = accepted.handshake() => shaken,
    };
    if let Some(established) = shaken {
        serve_until_evicted(established, BytesMut::new(), &builder, site, web).await;
    }
}

/// Serves a connection after its handshake, until it ends, is evicted, or its certificate is no longer
/// trusted. Its input begins with `read`.
async fn serve_until_evicted(
    Established { stream, recheck }: Established,
    read: BytesMut,
    builder: &Builder<StreamExecutor>,
    site: Arc<Site>,
    web: Option<Arc<Web>>,
) {
    let (peer, certificate) = stream.peer();
    let certificates = match (&web, &site.endpoints) {
        (Some(web), _) => Some(web.certificates()),
        (None, endpoints) => endpoints.as_ref().map(|(_, endpoints)| endpoints.certificates()),
    };
    let address = peer.address().map(|address| address.ip());
    let _listed = (certificates.zip(certificate)).map(|(all, own)| all.clients.connect(own, address));
    let connection = peer.connection().clone();
    let (remote, name) = (peer.address(), peer.common_name().cloned());
    let rejected = recheck.map(|recheck| when_woken(recheck.rejected().boxed()));
    tokio::select! {
        biased;
        () = connection.evicted() => {}
        Some(error) = OptionFuture::from(rejected) => tracing::warn!(
            remote = remote.map(tracing::field::display),
            "common-name" = name.as_deref().map(bounded),
            %error,
            "closing a client connection whose certificate is no longer trusted"
        ),
        () = serve_http(stream, read, peer, builder, site, web) => {}
    }
}

/// Serves the requests of a connection after its handshake.
async fn serve_http(
    mut stream: Stream,
    mut read: BytesMut,
    peer: Peer,
    builder: &Builder<StreamExecutor>,
    site: Arc<Site>,
    web: Option<Arc<Web>>,
) {
    let stop = site.stop.clone();
    let detecting = first_request::is_http2(&mut stream, &mut read);
    let Some(is_http2) = stop.drain.run_until_cancelled(detecting).await.flatten() else {
        return;
    };
    let (peer, lingers) = (Arc::new(peer), Arc::new(AtomicBool::new(false)));
    let library = Arc::new(SetOnce::new());
    // HTTP/1.1 has no GOAWAY, and closing an idle connection could fail a request that is on its way.
    let goaway = match &web {
        Some(web) if is_http2 => Some(web.router().goaway_due(peer.clone(), library.clone())),
        _ => None,
    };
    let context = Arc::new(HttpContext {
        web,
        arrival: stream.arrival(),
        usage: Arc::default(),
        session: Mutex::new(None),
    });
    let stream = Linger::new(ProgressWriter::new(stream, peer.connection().clone()), lingers.clone());
    let service = hyper::service::service_fn({
        let context = context.clone();
        move |mut request: Request<Incoming>| {
            if !library.initialized() {
                // Nothing else sets it.
                let _ = library.set(Library::of(request.headers()));
            }
            request.extensions_mut().insert(peer.clone());
            site.answer(&context, request).map(Ok::<_, Infallible>)
        }
    });
    let (stream, flusher) = CoalescingWriter::new(stream, is_http2);
    let stream = TokioIo::new(InboundFilter::new(HangupDetector::new(stream, read)));
    let mut connection = pin!(builder.serve_connection_with_upgrades(stream, service));
    let ended = tokio::select! {
        ended = flusher.run(connection.as_mut()) => Some(ended),
        () = stop.drain.cancelled() => None,
        Some(()) = OptionFuture::from(goaway) => {
            lingers.store(true, Ordering::Relaxed);
            None
        }
    };
    let ended = match ended {
        Some(ended) => ended,
        None => {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                ended = flusher.run(connection) => ended,
                () = stop.cut.cancelled() => return,
                () = context.usage.idle(), if is_http2 && stop.drain.is_cancelled() => return,
            }
        }
    };
    if let Err(error) = ended {
        // Clients go away in many ways; none is this member's concern.
        tracing::debug!(error, "connection closed with an error");
        return;
    }
    // In this task, so that a WebSocket keeps the connection's permit and shutdown waits for it.
    let session = context.session.lock().take();
    if let Some(session) = session {
        stop.cut.run_until_cancelled(session).await;
    }
}

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

/// gRPC's Unavailable, in the words of etcd's `ErrGRPCStopped`: clients go on elsewhere.
fn stopped_status(headers: &mut HeaderMap) {
    headers.insert(GRPC_STATUS, HeaderValue::from_static("14"));
    headers.insert(GRPC_MESSAGE, HeaderValue::from_static("etcdserver: server stopped"));
}

fn stopped() -> Response<SiteBody> {
    let mut response = Response::new(SiteBody::Plain(Full::default()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    stopped_status(headers);
    response
}

/// A reply's body.
pub(crate) enum SiteBody {
    /// Of an HTTP endpoint.
    Plain(Full<Bytes>),
    /// Of a call that ends by itself.
    Call(ReplyBody),
    /// Of a call that the drain ends.
    Endless {
        /// None once it has ended.
        body: Option<ReplyBody>,
        /// Resolves when the drain begins.
        drained: BoxFuture<'static, ()>,
    },
}

impl Body for SiteBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            Self::Plain(body) => Pin::new(body).poll_frame(cx),
            Self::Call(body) => Pin::new(body).poll_frame(cx),
            Self::Endless { body, drained } => {
                let Some(running) = body else {
                    return Poll::Ready(None);
                };
                if drained.poll_unpin(cx).is_pending() {
                    return Pin::new(running).poll_frame(cx);
                }
                *body = None;
                let mut trailers = HeaderMap::new();
                stopped_status(&mut trailers);
                Poll::Ready(Some(Ok(Frame::trailers(trailers))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Plain(body) => body.is_end_stream(),
            Self::Call(body) => body.is_end_stream(),
            Self::Endless { body, .. } => body.as_ref().is_none_or(Body::is_end_stream),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Plain(body) => body.size_hint(),
            Self::Call(body) => body.size_hint(),
            Self::Endless { .. } => SizeHint::default(),
        }
    }
}
