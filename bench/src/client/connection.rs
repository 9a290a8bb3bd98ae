//! [`Channel`]: an HTTP/2 connection for gRPC clients that uses far less CPU than the servers under test.
//!
//! tonic's channel adds a queue, two more tasks and several wrappers per request. In addition, h2 flushes
//! after every DATA frame of a few hundred bytes, so each request would cost a write, a packet and a wake-up
//! of the server. Like Go's gRPC client, this channel coalesces concurrent requests into one write.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use anyhow::Context as _;
use bytes::Bytes;
use h2::client::SendRequest;
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use http::uri::{Authority, Scheme};
use http::{Request, Response, Uri};
use hyper::body::{Body, Frame};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::tls::{self, Credentials};

/// What waits for company, at most. Longer: a slow server's requests gather here and not in its socket.
const HELD_BYTES_MAX: usize = 64 * 1024;
/// What a server may send on one call, and on all of them, before it is taken.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 24;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Opens `connections` connections, to the endpoints in turn. An endpoint is `HOST:PORT`, after
/// [`tls::SCHEME`] if it requires mutual TLS.
pub async fn connect(endpoints: &[String], connections: usize) -> anyhow::Result<Vec<Channel>> {
    let mut channels = Vec::new();
    for endpoint in endpoints.iter().cycle().take(connections) {
        let channel = Channel::open(endpoint).await.map_err(anyhow::Error::from_boxed);
        channels.push(channel.with_context(|| format!("cannot connect to {endpoint}"))?);
    }
    anyhow::ensure!(!channels.is_empty(), "no endpoint");
    Ok(channels)
}

/// What a gRPC client sends its calls on. Clones share the connection, which is made anew if it was lost.
#[derive(Clone)]
pub struct Channel(Arc<Shared>);

struct Shared {
    endpoint: String,
    authority: Authority,
    sender: Mutex<SendRequest<Bytes>>,
    /// The connection, and calls that have more to send. They end with the last clone and the last reply.
    tasks: Mutex<JoinSet<()>>,
    /// Held by the one that connects again.
    connecting: tokio::sync::Mutex<()>,
}

impl Channel {
    async fn open(endpoint: &str) -> Result<Self, Error> {
        Ok(Self::open_with_pings(endpoint).await?.0)
    }

    /// Connects, and waits until the server speaks HTTP/2. Go's client sends no call before that, so a member
    /// that listens but does not serve yet gets none.
    pub(super) async fn open_confirmed(endpoint: &str) -> Result<Self, Error> {
        let (channel, mut pings) = Self::open_with_pings(endpoint).await?;
        pings.ping(Ping::opaque()).await?;
        Ok(channel)
    }

    /// Connects, and also returns the handle that sends pings on this first connection.
    pub(crate) async fn open_with_pings(endpoint: &str) -> Result<(Self, PingPong), Error> {
        let mut tasks = JoinSet::new();
        let (sender, pings) = open(endpoint, &mut tasks).await?;
        let shared = Shared {
            endpoint: endpoint.to_owned(),
            authority: endpoint.trim_start_matches(tls::SCHEME).parse()?,
            sender: Mutex::new(sender),
            tasks: Mutex::new(tasks),
            connecting: tokio::sync::Mutex::default(),
        };
        Ok((Self(Arc::new(shared)), pings))
    }

    /// Whether the connection takes new calls: it is not lost, and the server has not sent GOAWAY.
    pub(super) fn is_open(&self) -> bool {
        let ready = self.0.sender.lock().poll_ready(&mut Context::from_waker(Waker::noop()));
        !matches!(ready, Poll::Ready(Err(_)))
    }
}

impl Shared {
    /// None if the connection is lost.
    async fn living_sender(&self) -> Option<SendRequest<Bytes>> {
        let sender = self.sender.lock().clone();
        sender.ready().await.ok()
    }

    async fn sender(&self) -> Result<SendRequest<Bytes>, Error> {
        if let Some(sender) = self.living_sender().await {
            return Ok(sender);
        }
        let _connecting = self.connecting.lock().await;
        // Somebody else may have connected meanwhile.
        if let Some(sender) = self.living_sender().await {
            return Ok(sender);
        }
        let mut tasks = JoinSet::new();
        let (sender, _) = open(&self.endpoint, &mut tasks).await?;
        *self.sender.lock() = sender.clone();
        *self.tasks.lock() = tasks;
        Ok(sender.ready().await?)
    }

    async fn call(self: Arc<Self>, request: Request<tonic::body::Body>) -> Result<Response<Reply>, Error> {
        let (mut head, body) = request.into_parts();
        let mut uri = head.uri.into_parts();
        uri.scheme = Some(Scheme::HTTP);
        uri.authority = Some(self.authority.clone());
        head.uri = Uri::from_parts(uri)?;
        let mut sender = self.sender().await?;
        let (response, stream) = sender.send_request(Request::from_parts(head, ()), false)?;
        let mut sending = Sending { body, stream, held: None };
        let sent = poll_fn(|cx| Poll::Ready(Pin::new(&mut sending).poll(cx))).await;
        if sent.is_pending() {
            self.tasks.lock().spawn(sending);
        }
        Ok(response.await?.map(|stream| Reply { stream, has_data: true, _channel: self }))
    }
}

async fn open(endpoint: &str, tasks: &mut JoinSet<()>) -> Result<(SendRequest<Bytes>, PingPong), Error> {
    let stream = TcpStream::connect(endpoint.trim_start_matches(tls::SCHEME)).await?;
    stream.set_nodelay(true)?;
    if endpoint.starts_with(tls::SCHEME) {
        handshake(Credentials::shared()?.connect(stream).await?, tasks).await
    } else {
        handshake(stream, tasks).await
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    tasks: &mut JoinSet<()>,
) -> Result<(SendRequest<Bytes>, PingPong), Error> {
    let (sender, mut connection) = h2::client::Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .enable_push(false)
        .handshake(Gathered::new(stream))
        .await?;
    let pings = connection.ping_pong().expect("this is the first call");
    // Calls are told why it ended.
    tasks.spawn(async move { drop(connection.await) });
    Ok((sender, pings))
}

impl tower::Service<Request<tonic::body::Body>> for Channel {
    type Response = Response<Reply>;
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        let shared = Arc::clone(&self.0);
        Box::pin(shared.call(request))
    }
}

/// Sends the messages of a call as they come.
struct Sending {
    body: tonic::body::Body,
    stream: SendStream<Bytes>,
    /// Not sent before it is known whether it is the last one: that says so itself, without a frame for it.
    held: Option<Bytes>,
}

impl Future for Sending {
    type Output = ();

    /// Errors are the reply's to tell.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => {
                    let data = frame.into_data().unwrap_or_default();
                    if let Some(before) = self.held.replace(data) {
                        let _ = self.stream.send_data(before, false);
                    }
                }
                Poll::Ready(Some(Err(_))) => {
                    self.stream.send_reset(Reason::CANCEL);
                    return Poll::Ready(());
                }
                Poll::Ready(None) => {
                    let last = self.held.take().unwrap_or_default();
                    let _ = self.stream.send_data(last, true);
                    return Poll::Ready(());
                }
                Poll::Pending => {
                    if let Some(data) = self.held.take() {
                        let _ = self.stream.send_data(data, false);
                    }
                    return self.stream.poll_reset(cx).map(drop);
                }
            }
        }
    }
}

/// The messages that a server sends, and its status.
pub struct Reply {
    stream: RecvStream,
    has_data: bool,
    _channel: Arc<Shared>,
}

impl Body for Reply {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if self.has_data {
            if let Some(data) = ready!(self.stream.poll_data(cx)) {
                let taken = data.and_then(|data| {
                    self.stream.flow_control().release_capacity(data.len())?;
                    Ok(Frame::data(data))
                });
                return Poll::Ready(Some(taken));
            }
            self.has_data = false;
        }
        let trailers = ready!(self.stream.poll_trailers(cx)).transpose();
        Poll::Ready(trailers.map(|trailers| trailers.map(Frame::trailers)))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}

/// A stream that writes when its task runs again. h2 reads first whenever it does.
struct Gathered<S> {
    stream: S,
    held: Vec<u8>,
    /// The task was told to run again, for what is held.
    is_due: bool,
}

impl<S: AsyncWrite + Unpin> Gathered<S> {
    fn new(stream: S) -> Self {
        Self { stream, held: Vec::new(), is_due: false }
    }

    fn poll_held(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.held))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.held.drain(..written);
        }
        // TLS keeps what the socket did not take.
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.is_due = false;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gathered<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.held.len() + bytes.len() > HELD_BYTES_MAX {
            ready!(self.poll_held(cx))?;
        }
        self.held.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.held.is_empty() && !self.is_due {
            self.is_due = true;
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_held(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Gathered<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_due
            && let Poll::Ready(Err(error)) = self.poll_held(cx)
        {
            return Poll::Ready(Err(error));
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

#[cfg(test)]
mod tests {
    use kelson_proto::etcdserverpb::kv_client::KvClient;
    use kelson_proto::etcdserverpb::lease_client::LeaseClient;
    use kelson_proto::etcdserverpb::{LeaseKeepAliveRequest, PutRequest};
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    /// Sends each call's messages back, and ends the connection after so many calls.
    async fn echo(listener: &TcpListener, calls: usize) -> Result<(), Error> {
        let mut connection = h2::server::handshake(listener.accept().await?.0).await?;
        for _ in 0..calls {
            let (request, mut reply) = connection.accept().await.ok_or("no call came")??;
            let mut out = reply.send_response(Response::new(()), false)?;
            let echoed = async {
                let mut messages = request.into_body();
                while let Some(message) = messages.data().await {
                    out.send_data(message?, false)?;
                }
                let ok = [("grpc-status".parse()?, "0".parse()?)];
                out.send_trailers(ok.into_iter().collect())?;
                Ok::<(), Error>(())
            };
            tokio::select! {
                echoed = echoed => echoed?,
                _ = poll_fn(|cx| connection.poll_closed(cx)) => return Err("the client left".into()),
            }
        }
        connection.graceful_shutdown();
        poll_fn(|cx| connection.poll_closed(cx)).await?;
        Ok(())
    }

    async fn listen() -> Result<(TcpListener, String), Error> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let endpoint = listener.local_addr()?.to_string();
        Ok((listener, endpoint))
    }

    #[tokio::test]
    async fn a_lost_connection_is_made_anew() -> Result<(), Error> {
        let (listener, endpoint) = listen().await?;
        let server = async {
            echo(&listener, 2).await?;
            echo(&listener, 1).await
        };
        let client = async {
            let channel = Channel::open(&endpoint).await?;
            let mut kv = KvClient::new(channel.clone());
            kv.put(PutRequest::default()).await?;
            kv.put(PutRequest::default()).await?;
            // The server says goodbye behind its answer.
            while channel.0.living_sender().await.is_some() {
                tokio::task::yield_now().await;
            }
            kv.put(PutRequest::default()).await?;
            drop((kv, channel));
            Ok::<(), Error>(())
        };
        tokio::try_join!(server, client)?;
        Ok(())
    }

    #[tokio::test]
    async fn a_call_goes_on_after_its_first_reply() -> Result<(), Error> {
        let (listener, endpoint) = listen().await?;
        let client = async {
            let mut lease = LeaseClient::new(Channel::open(&endpoint).await?);
            let (requests, outgoing) = mpsc::channel(1);
            let replies = lease.lease_keep_alive(ReceiverStream::new(outgoing)).await?;
            // The stream alone keeps the connection.
            drop(lease);
            let mut replies = replies.into_inner();
            for _ in 0..2 {
                requests.send(LeaseKeepAliveRequest::default()).await?;
                assert!(replies.message().await?.is_some());
            }
            drop(requests);
            assert!(replies.message().await?.is_none());
            Ok::<(), Error>(())
        };
        tokio::try_join!(echo(&listener, 1), client)?;
        Ok(())
    }

    #[tokio::test]
    async fn what_is_ready_together_is_one_write() -> Result<(), Error> {
        let (near, far) = tokio::io::duplex(1024);
        let (mut near, mut far) = (Gathered::new(near), far);
        let mut read = [0; 16];
        let mut woken = 0;
        poll_fn(|cx| {
            woken += 1;
            // As h2 does: read, then write and flush each frame.
            let reading = Pin::new(&mut near).poll_read(cx, &mut ReadBuf::new(&mut read));
            assert!(reading.is_pending());
            if woken == 2 {
                return Poll::Ready(());
            }
            for frame in [b"first", b"other"] {
                assert!(Pin::new(&mut near).poll_write(cx, frame).is_ready());
                assert!(Pin::new(&mut near).poll_flush(cx).is_ready());
            }
            assert!(Pin::new(&mut far).poll_read(cx, &mut ReadBuf::new(&mut read)).is_pending());
            Poll::Pending
        })
        .await;
        let count = tokio::io::AsyncReadExt::read(&mut far, &mut read).await?;
        assert_eq!(&read[..count], b"firstother");
        Ok(())
    }
}
