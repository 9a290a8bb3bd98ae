//! What correct HTTP/2 clients do that is rare: odd authorities, compression and bursts.

use std::io::{Read, Write};
use std::task::{Poll, ready};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use futures::StreamExt;
use futures::stream::{self, SelectAll};
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use kelson_launcher::client::{put, single};
use kelson_launcher::in_time;
use kelson_proto::etcdserverpb as pb;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::api::bad_input::raw_http2::{self as raw, frame, literal, opening};
use crate::api::differences::Difference;
use crate::api::harness::Cluster;

const RANGE: &str = "/etcdserverpb.KV/Range";

/// Returns `message` with its gRPC prefix.
pub fn framed(format: u8, message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).expect("a short message");
    [&[format][..], &length.to_be_bytes(), message].concat()
}

/// The frames of a Range call with the header block `block`.
fn range_call(stream: u32, block: &[u8]) -> Vec<u8> {
    let message = framed(0, &single("k").encode_to_vec());
    [
        frame(raw::HEADERS, raw::END_HEADERS, stream, block),
        frame(raw::DATA, raw::END_STREAM, stream, &message),
    ]
    .concat()
}

/// Reads frames until stream `id` delivers a message, which only a successful call does.
async fn expect_message(connection: &mut (impl AsyncReadExt + Unpin), id: u32, what: &str) {
    loop {
        let mut header = [0; 9];
        in_time("a frame", connection.read_exact(&mut header)).await.expect(what);
        let [high, middle, low, kind, flags, stream @ ..] = header;
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        in_time("its payload", connection.read_exact(&mut payload)).await.expect(what);
        assert_ne!(kind, raw::GOAWAY, "{what}: {}", payload.escape_ascii());
        if u32::from_be_bytes(stream) == id {
            assert!(kind != raw::RST_STREAM && flags & raw::END_STREAM == 0, "{what}: the call failed");
            if kind == raw::DATA {
                return;
            }
        }
    }
}

#[tokio::test]
async fn any_authority_is_accepted_and_can_be_referred_to_later() {
    let cluster = Cluster::single().await;
    let mut connection = TcpStream::connect(cluster.endpoint(0)).await.expect("the port is open");
    connection.set_nodelay(true).expect("a TCP socket");
    connection.write_all(&opening()).await.expect("the connection is open");
    let plain = [
        "localhost:2379",
        "run%2Fetcd.sock",
        "a:1,b:2",
        "#initially=[a:1;b:2]",
        "unix:///a",
        "::1:2379",
        "",
        "é ü",
    ];
    let mut fields: Vec<(&str, Vec<u8>)> = Vec::new();
    // Enough to evict the first ones from the table, with the name as an index and as a literal.
    for (authority, name) in
        plain.repeat(3).into_iter().zip([&b"\x41"[..], b"\x40\x0a:authority", b"\x41"].repeat(8))
    {
        let mut field = Vec::new();
        literal(&mut field, name, authority);
        fields.push((authority, field));
    }
    // The name, and the value `https://www.example.com` of RFC 7541, appendix C.6.1.
    let huffman = b"\x40\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f\x91\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3";
    fields.push(("Huffman-coded", huffman.to_vec()));
    for ((authority, field), id) in fields.into_iter().zip((1..).step_by(4)) {
        let mut block = vec![0x83, 0x86];
        literal(&mut block, b"\x44", RANGE);
        block.extend(field);
        literal(&mut block, b"\x5f", "application/grpc");
        literal(&mut block, b"\x40\x02te", "trailers");
        let indexed = [0x83, 0x86, 0x80 | 65, 0x80 | 64, 0x80 | 63, 0x80 | 62];
        for (id, block) in [(id, &block[..]), (id + 2, &indexed)] {
            connection.write_all(&range_call(id, block)).await.expect("the connection is open");
            expect_message(&mut connection, id, authority).await;
        }
    }
}

#[tokio::test]
async fn calls_that_are_cancelled_together_leave_the_connection_open() {
    // More than the server lets wait for it at any one time.
    const CALLS: u32 = 20_000;
    let cluster = Cluster::single().await;
    let mut first = vec![0x83, 0x86];
    literal(&mut first, b"\x44", RANGE);
    literal(&mut first, b"\x41", "localhost");
    literal(&mut first, b"\x5f", "application/grpc");
    let indexed = [0x83, 0x86, 0x80 | 64, 0x80 | 63, 0x80 | 62];
    let mut burst = [opening(), range_call(1, &first)].concat();
    for id in (1..=CALLS).map(|call| 2 * call + 1) {
        const CANCEL: [u8; 4] = [0, 0, 0, 8];
        burst.extend(frame(raw::HEADERS, raw::END_HEADERS, id, &indexed));
        burst.extend(frame(raw::RST_STREAM, 0, id, &CANCEL));
    }
    let last = 2 * CALLS + 3;
    burst.extend(range_call(last, &indexed));
    let mut connection = TcpStream::connect(cluster.endpoint(0)).await.expect("the port is open");
    let (mut reader, mut writer) = connection.split();
    let (written, ()) =
        tokio::join!(writer.write_all(&burst), expect_message(&mut reader, last, "the call after the burst"));
    written.expect("the connection is open");
}

/// A client that sends each message in a frame of its own, as Go's does. tonic would merge them.
pub struct Connection {
    requests: SendRequest<Bytes>,
    _driver: JoinSet<Result<(), h2::Error>>,
}

impl Connection {
    pub async fn open(cluster: &Cluster) -> Self {
        let stream = TcpStream::connect(cluster.endpoint(0)).await.expect("the port is open");
        stream.set_nodelay(true).expect("a TCP socket");
        let handshake = h2::client::Builder::new()
            .data_frame_budget(usize::MAX)
            .max_send_buffer_size(1 << 30)
            .initial_window_size(1 << 20)
            .handshake(stream);
        let (requests, connection) = handshake.await.expect("an HTTP/2 server");
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        Self { requests, _driver: driver }
    }

    pub async fn begin(&self, path: &str, encoding: &str) -> (ResponseFuture, SendStream<Bytes>) {
        self.begin_with_header(path, "grpc-encoding", encoding).await
    }

    async fn begin_with_header(
        &self,
        path: &str,
        name: &str,
        value: &str,
    ) -> (ResponseFuture, SendStream<Bytes>) {
        let request = http::Request::post(format!("http://localhost{path}"))
            .header("content-type", "application/grpc")
            .header(name, value);
        let mut requests = self.requests.clone().ready().await.expect("the connection is open");
        requests
            .send_request(request.body(()).expect("valid headers"), false)
            .expect("the connection is open")
    }

    /// Sends one framed message, and returns the status as `code message`.
    async fn put(&self, encoding: &str, message: Vec<u8>) -> String {
        let (response, mut body) = self.begin("/etcdserverpb.KV/Put", encoding).await;
        body.send_data(message.into(), true).expect("the stream is open");
        finish(response).await.1
    }
}

/// Returns the body of a response, and its status as `code message`.
pub async fn finish(response: ResponseFuture) -> (Vec<u8>, String) {
    let (head, mut body) = in_time("the response", response).await.expect("a response").into_parts();
    let (mut data, mut status) = (Vec::new(), head.headers);
    if !status.contains_key("grpc-status") {
        while let Some(chunk) = in_time("more of the response", body.data()).await {
            let chunk = chunk.expect("the connection is open");
            body.flow_control().release_capacity(chunk.len()).expect("it was received");
            data.extend(chunk);
        }
        status = body.trailers().await.expect("the connection is open").expect("trailers");
    }
    let text = |name| status.get(name).map_or("", |value| value.to_str().expect("ASCII"));
    (data, format!("{} {}", text("grpc-status"), text("grpc-message")))
}

#[tokio::test]
async fn a_short_response_passes_the_long_ones_of_its_connection() {
    const LONG: usize = 50;
    let cluster = Cluster::single().await;
    cluster.client(0).put("long", &"v".repeat(900_000)).await;
    // The gateway's response to a watch is one piece, as a gRPC message is.
    let watch = r#"{"create_request":{"key":"bG9uZw==","start_revision":1}}"#;
    let mut calls = vec![(RANGE, framed(0, &single("long").encode_to_vec()))];
    if Difference::Fairness.applies() {
        calls.push(("/v3/watch", watch.into()));
    }
    for (path, request) in calls {
        let connection = Connection::open(&cluster).await;
        let mut bodies = SelectAll::new();
        let call = async |path, request: Vec<u8>, is_long| {
            let (response, mut body) = connection.begin(path, "identity").await;
            body.send_data(request.into(), true).expect("the stream is open");
            let received = stream::once(response).map(|response| response.expect("a response").into_body());
            let chunks = received.flat_map(move |mut body| {
                stream::poll_fn(move |cx| {
                    let Some(chunk) = ready!(body.poll_data(cx)) else {
                        return Poll::Ready(None);
                    };
                    let bytes = chunk.expect("the connection is open").len();
                    body.flow_control().release_capacity(bytes).expect("it was received");
                    Poll::Ready(Some((is_long, bytes)))
                })
            });
            chunks.boxed()
        };
        for _ in 0..LONG {
            bodies.push(call(path, request.clone(), true).await);
        }
        let mut received = 0;
        while received < 5 << 20 {
            received += in_time("a long response", bodies.next()).await.expect("more").1;
        }
        bodies.push(call(RANGE, framed(0, &single("short").encode_to_vec()), false).await);
        let mut ahead = 0;
        while let (true, bytes) = in_time("a response", bodies.next()).await.expect("more") {
            ahead += bytes;
        }
        assert!(ahead < LONG * 900_000 / 4, "{path}: behind {ahead} bytes");
    }
}

#[tokio::test]
async fn a_burst_of_keepalives_on_one_stream_is_answered() {
    const KEEPALIVES: usize = 40_000;
    let cluster = Cluster::single().await;
    let id = cluster.client(0).grant(600).await;
    let connection = Connection::open(&cluster).await;
    let (response, mut body) = connection.begin("/etcdserverpb.Lease/LeaseKeepAlive", "identity").await;
    let request = Bytes::from(framed(0, &pb::LeaseKeepAliveRequest { id }.encode_to_vec()));
    for sent in 1..=KEEPALIVES {
        body.send_data(request.clone(), sent == KEEPALIVES).expect("the stream is open");
    }
    let (data, status) = finish(response).await;
    assert_eq!(status, "0 ");
    let (mut rest, mut count) = (&data[..], 0);
    while let Some(([0, 0, 0, 0, length], messages)) = rest.split_first_chunk() {
        let (message, after) = messages.split_at(usize::from(*length));
        assert_eq!(pb::LeaseKeepAliveResponse::decode(message).expect("a response").ttl, 600);
        (rest, count) = (after, count + 1);
    }
    assert_eq!(count, KEEPALIVES);
}

#[tokio::test]
async fn gzip_is_accepted_and_the_size_limit_applies_after_it() {
    let gzip = |bytes: &[u8]| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).expect("a vector takes everything");
        encoder.finish().expect("a vector takes everything")
    };
    let cluster = Cluster::single().await;
    let connection = Connection::open(&cluster).await;
    let value = "v".repeat(100_000);
    let request = put("k", &value).encode_to_vec();
    let compressed = gzip(&request);
    let two_members = [gzip(&request[..10]), gzip(&request[10..])].concat();
    let bomb = gzip(&vec![0; 2 * 1024 * 1024 + 1]);
    for (encoding, format, message, status) in [
        ("gzip", 0, &request[..], "0 "),
        ("gzip", 1, &compressed, "0 "),
        ("gzip", 1, &two_members, "0 "),
        ("gzip", 1, &bomb, "8 grpc: received message after decompression larger than max 2097152"),
        ("gzip", 1, &compressed[..100], "13 grpc: failed to read decompressed data: unexpected EOF"),
        ("gzip", 1, &request[..100], "13 grpc: failed to decompress the message: gzip: invalid header"),
        ("gzip", 2, &compressed, "13 grpc: received unexpected payload format 2"),
        ("identity", 1, &compressed, "13 grpc: compressed flag set with identity or empty encoding"),
        ("br", 1, &compressed, "12 grpc: Decompressor is not installed for grpc-encoding \"br\""),
    ] {
        assert_eq!(connection.put(encoding, framed(format, message)).await, status);
    }
    let (response, mut body) = connection.begin("/etcdserverpb.Lease/LeaseKeepAlive", "gzip").await;
    let keepalive = framed(1, &gzip(&pb::LeaseKeepAliveRequest { id: 7 }.encode_to_vec()));
    body.send_data(keepalive.repeat(2).into(), true).expect("the stream is open");
    let (data, status) = finish(response).await;
    // The responses are equal. etcd compresses them, and Kelson does not.
    let (prefix, message) = data[data.len() / 2..].split_at(5);
    let mut plain = message.to_vec();
    if prefix[0] == 1 {
        plain.clear();
        GzDecoder::new(message).read_to_end(&mut plain).expect("gzip");
    }
    let second = pb::LeaseKeepAliveResponse::decode(&plain[..]).expect("two responses");
    assert_eq!((second.id, status.as_str()), (7, "0 "));
    let stored = cluster.client(0).get("k").await.expect("the key exists");
    assert!(stored.value == value && stored.version == 3);
}

#[tokio::test]
async fn put_whose_deadline_has_passed_has_no_effect() {
    let cluster = Cluster::single().await;
    let connection = Connection::open(&cluster).await;
    let expired = "4 context deadline exceeded";
    for (timeout, status) in [("0m", expired), ("00n", expired), ("060S", "0 "), ("10M", "0 ")] {
        let message = put(timeout, "v").encode_to_vec();
        let framed = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat();
        let (response, mut body) =
            connection.begin_with_header("/etcdserverpb.KV/Put", "grpc-timeout", timeout).await;
        body.send_data(framed.into(), true).expect("the stream is open");
        assert_eq!(finish(response).await.1, status, "{timeout}");
        assert_eq!(cluster.client(0).get(timeout).await.is_none(), status == expired);
    }
}
