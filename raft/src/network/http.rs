//! The response to an HTTP request on the peer port, with which operators and guides for etcd test the link
//! between members.

use std::io;

use super::frame::{Frame, FrameReader, FrameWriter};

/// The response to every request. No member of etcd or Kelson may take it for etcd's. So it has no
/// `X-Etcd-Cluster-ID` header, its body is not JSON, and its status is neither 403 nor 410, by which etcd's
/// peers learn of their removal.
const NOT_FOUND: &str = "HTTP/1.1 404 Not Found\r\n\
    Content-Type: text/plain; charset=utf-8\r\n\
    Content-Length: 74\r\n\
    Connection: close\r\n\
    \r\n\
    This is the peer port of a Kelson member. Its peers do not use HTTP here.\n";

/// Most bytes of a request that are read after the response. Closing a socket with unread bytes resets the
/// connection, and the client may then lose the response.
const DISCARDED_BYTES_MAX: u64 = 1024 * 1024;

/// Returns the first frame of an accepted connection. An HTTP request gets [`NOT_FOUND`], and is an error.
/// The caller must set a timeout.
pub(crate) async fn first_frame(reader: &mut FrameReader, writer: &mut FrameWriter) -> io::Result<Frame> {
    let frame = reader.require().await;
    if frame.is_ok() || !is_request(reader.unread()) {
        return frame;
    }
    writer.close_with(NOT_FOUND.as_bytes()).await?;
    reader.discard(DISCARDED_BYTES_MAX).await?;
    Err(io::Error::other("received an HTTP request on the peer port"))
}

/// Whether `bytes` begin with an HTTP method and a space. No frame does, because these bytes would make its
/// length excessive.
fn is_request(bytes: &[u8]) -> bool {
    let letters = bytes.iter().take_while(|byte| byte.is_ascii_uppercase()).count();
    letters >= 3 && bytes.get(letters) == Some(&b' ')
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::network::connection::Connection;

    /// Sends `bytes` to an accepted connection. Returns the error of its first frame, and the response.
    async fn exchange(bytes: &[u8]) -> (String, String) {
        let (mut client, server) = tokio::io::duplex(4096);
        let serving = async {
            let (reader, writer) = tokio::io::split(server);
            let mut server = Connection::bare(Box::new(reader), Box::new(writer));
            let frame = first_frame(&mut server.reader, &mut server.writer).await;
            frame.unwrap_err().to_string()
        };
        let asking = async move {
            client.write_all(bytes).await.unwrap();
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            response
        };
        tokio::join!(serving, asking)
    }

    #[tokio::test]
    async fn every_request_gets_the_fixed_response_whose_length_is_right() {
        let with_body = format!("POST /raft HTTP/1.1\r\n\r\n{}", "x".repeat(100_000));
        for request in ["GET /version HTTP/1.1\r\n\r\n", "OPTIONS * HTTP/1.0\r\n\r\n", &with_body] {
            assert_eq!(exchange(request.as_bytes()).await.1, NOT_FOUND);
        }
        let (head, body) = NOT_FOUND.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())));
    }

    #[tokio::test]
    async fn other_bytes_get_no_response_and_an_http_response_is_named() {
        for (bytes, expected) in [
            (&b"\xff\xff\xff\xff and more"[..], "invalid frame length"),
            (b"HTTP/1.1 400 Bad request\r\n\r\n", "responded in HTTP"),
        ] {
            let (error, response) = exchange(bytes).await;
            assert!(error.contains(expected), "{error}");
            assert_eq!(response, "");
        }
    }
}
