//! Reads the protocol of a connection, and the method and the path of its first request, without responding.

use bytes::BytesMut;
use futures::FutureExt;
use http::Method;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::stream::Stream;

/// What an HTTP/2 client sends first (RFC 9113, section 3.4).
pub(super) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Room for what the HTTP/2 library writes before the first request, in bytes.
const HANDSHAKE_BYTES_MAX: usize = 4096;

/// Extends `read` from `stream` until it shows whether the connection is HTTP/2; `None` if the connection
/// ends before.
pub(super) async fn is_http2(stream: &mut Stream, read: &mut BytesMut) -> Option<bool> {
    while read.len() < HTTP2_PREFACE.len() && HTTP2_PREFACE.starts_with(read) {
        stream.read_buf(read).await.ok().filter(|count| *count > 0)?;
    }
    Some(read.starts_with(HTTP2_PREFACE))
}

/// Returns the method and the path of the request that `read` begins with; `None` if they have not arrived
/// yet.
pub(super) fn method_and_path(read: &[u8]) -> Option<(Method, String)> {
    if read.starts_with(HTTP2_PREFACE) {
        return of_http2(read);
    }
    let mut words = read.splitn(3, |byte| b" ?".contains(byte));
    let (method, path, _rest) = (words.next()?, words.next()?, words.next()?);
    Some((Method::from_bytes(method).ok()?, String::from_utf8_lossy(path).into_owned()))
}

/// Replays `read` to a throwaway server in memory, because the headers are compressed.
fn of_http2(read: &[u8]) -> Option<(Method, String)> {
    let replay = async {
        let (mut client, server) = tokio::io::duplex(read.len() + HANDSHAKE_BYTES_MAX);
        client.write_all(read).await.ok()?;
        let mut connection = h2::server::handshake(server).await.ok()?;
        let (request, _) = connection.accept().await?.ok()?;
        Some((request.method().clone(), request.uri().path().to_owned()))
    };
    // It waits only for bytes that are missing, unless tokio makes it yield.
    tokio::task::unconstrained(replay).now_or_never()?
}
