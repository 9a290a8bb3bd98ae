//! Tests of write coalescing.

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::timeout;

use super::*;

/// Notes how long each write to a socket was.
struct Noted {
    stream: DuplexStream,
    writes: Arc<Mutex<Vec<usize>>>,
}

impl AsyncRead for Noted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Noted {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &bytes))?;
        self.writes.lock().expect("no test panics in it").push(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// HTTP/2's preface, and settings that change none.
const OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// `GET http:/` by HPACK's static table, on the first stream.
const GET: &[u8] = b"\0\0\x03\x01\x05\0\0\0\x01\x82\x86\x84";
const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0gathered";

/// How long each write is with which a server answers `sent`, on a connection that is open; a reply has
/// trailers and a body of so many bytes.
async fn answered(sent: &[u8], body_bytes: usize) -> Vec<usize> {
    let (mut client, stream) = tokio::io::duplex(64 * 1024);
    let writes = Arc::new(Mutex::new(Vec::new()));
    let service = hyper::service::service_fn(move |_: Request<Incoming>| async move {
        sleep(PONG_HELD_MAX / 2).await;
        let trailers = HeaderMap::from_iter([(http::header::AGE, HeaderValue::from_static("0"))]);
        let body = Full::new(Bytes::from(vec![7; body_bytes])).with_trailers(ready(Some(Ok(trailers))));
        Ok::<_, Infallible>(Response::new(body))
    });
    let noted = Noted { stream, writes: writes.clone() };
    let builder = Builder::new(TokioExecutor::new());
    let (writer, flusher) = CoalescingWriter::new(noted, true);
    let connection = pin!(builder.serve_connection(TokioIo::new(writer), service));
    let ask = async {
        for bytes in [OPENING, sent] {
            writes.lock().expect("nobody panics in it").clear();
            client.write_all(bytes).await.expect("there is room");
            // The clock stands still as long as there is anything to do.
            let mut received = Vec::new();
            while let Ok(Ok(1..)) = timeout(Duration::from_secs(1), client.read_buf(&mut received)).await {}
        }
    };
    tokio::select! {
        _ = flusher.run(connection) => {}
        () = ask => {}
    }
    let writes = writes.lock().expect("nobody panics in it");
    writes.clone()
}

#[tokio::test(start_paused = true)]
async fn a_short_reply_is_one_write() {
    for body_bytes in [0, 10, 300, 1000, 1024, 5000, 16 * 1024] {
        let writes = answered(GET, body_bytes).await;
        assert_eq!(writes.len(), 1, "{body_bytes} B: {writes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_frame_goes_out_with_its_header() {
    let writes = answered(GET, 3 * 16 * 1024).await;
    assert_eq!(writes.len(), 2, "{writes:?}");
    assert!(writes[0] > 2 * 16 * 1024 && writes[1] > 16 * 1024, "{writes:?}");
}

/// Returns a connection that writes `bytes`, flushes them, and then has nothing to do.
async fn write_and_idle(mut writer: CoalescingWriter<DuplexStream>, bytes: &[u8]) -> io::Result<()> {
    writer.write_all(bytes).await?;
    writer.flush().await?;
    std::future::pending().await
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_finishes_a_flush_that_the_socket_has_delayed() {
    for is_http2 in [true, false] {
        let (mut client, stream) = tokio::io::duplex(100);
        let (writer, flusher) = CoalescingWriter::new(stream, is_http2);
        let (connection, mut received) = (pin!(write_and_idle(writer, &[7; 5000])), [0; 5000]);
        tokio::select! {
            ended = flusher.run(connection) => panic!("{ended:?}"),
            read = timeout(Duration::from_secs(1), client.read_exact(&mut received)) => read.unwrap().unwrap(),
        };
        assert_eq!(received, [7; 5000]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_flush_ends_the_connection() {
    let (client, stream) = tokio::io::duplex(100);
    drop(client);
    let (writer, flusher) = CoalescingWriter::new(stream, true);
    let connection = pin!(write_and_idle(writer, b"lost"));
    let ended = timeout(Duration::from_secs(1), flusher.run(connection)).await;
    assert_eq!(ended.unwrap().unwrap_err().kind(), io::ErrorKind::BrokenPipe);
}

#[tokio::test(start_paused = true)]
async fn the_answer_to_a_ping_goes_out_with_the_next_reply_or_soon() {
    let reply = answered(GET, 10).await[0];
    assert_eq!(answered(&[PING, GET].concat(), 10).await, [PONG_BYTES + reply]);
    assert_eq!(answered(PING, 10).await, [PONG_BYTES]);
}

#[tokio::test]
async fn bytes_arrive_in_order_through_a_narrow_stream() {
    let (mut client, stream) = tokio::io::duplex(777);
    let (mut writer, _flusher) = CoalescingWriter::new(stream, true);
    let lengths = [1, 9, 16_384, 9, 5000, 20_000, 30_000, 300, 16_385, 2, 3, 4];
    let sent: Vec<u8> = (0..lengths.iter().sum::<usize>()).map(|index| (index % 251) as u8).collect();
    let all = sent.clone();
    let write = async move {
        let mut rest = &all[..];
        for length in lengths {
            let (bytes, after) = rest.split_at(length);
            writer.write_all(bytes).await.expect("the client reads");
            rest = after;
        }
        // Whoever ends a stream has not always flushed it.
        writer.shutdown().await.expect("the client reads");
    };
    let mut received = Vec::new();
    let (_, read) = tokio::join!(write, client.read_to_end(&mut received));
    read.expect("the stream ends");
    assert!(received == sent, "{} of {} bytes", received.len(), sent.len());
}

#[tokio::test]
async fn only_a_small_buffer_outlasts_its_response() {
    let (mut writer, _) = CoalescingWriter::new(Vec::new(), false);
    for (bytes, kept_bytes) in [(15_000, 0), (2_000, 2_000)] {
        writer.write_all(&vec![7; bytes]).await.unwrap();
        writer.flush().await.unwrap();
        assert_eq!(writer.buffered.lock().held.capacity(), kept_bytes);
    }
    assert_eq!(writer.buffered.lock().stream, [7; 17_000]);
}
