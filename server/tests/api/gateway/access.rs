//! `--cors`, `--host-whitelist` and `--enable-grpc-gateway`.

use kelson_launcher::membership::unused_url;

use super::client::Connection;
use crate::api::differences::Difference;
use crate::api::harness::Cluster;

const ALLOW_ORIGIN: &str = "access-control-allow-origin";

#[tokio::test]
async fn every_origin_is_allowed_by_default() {
    let cluster = Cluster::single().await;
    let mut connection = Connection::open(&cluster).await;
    for target in [
        "OPTIONS /v3/kv/range",
        "POST /v3/kv/range",
        "GET /health",
        "GET /nothing",
    ] {
        let (head, _) = connection.exchange(target, &["Host: any.example"], "").await;
        assert_eq!(head.header(ALLOW_ORIGIN), Some("*"), "{target}");
        assert_eq!(
            head.header("access-control-allow-methods"),
            Some("POST, GET, OPTIONS, PUT, DELETE")
        );
        assert_eq!(
            head.header("access-control-allow-headers"),
            Some("accept, content-type, authorization")
        );
    }
}

#[tokio::test]
async fn flags_restrict_origins_and_hosts_and_turn_the_gateway_off() {
    let flags = [
        "--cors=http://a.example:80,https://b.example:443",
        "--host-whitelist=localhost,::1",
        "--enable-grpc-gateway=false",
    ];
    // The cluster is ready once gRPC works, whose authority is 127.0.0.1.
    let cluster = Cluster::fresh(1, &flags).await;
    let mut connection = Connection::open(&cluster).await;
    for (origin, is_allowed) in [("https://b.example:443", true), ("https://b.example:444", false)] {
        let (head, _) = connection
            .exchange("GET /livez", &[&format!("Origin: {origin}")], "")
            .await;
        assert_eq!(
            (head.status, head.header(ALLOW_ORIGIN)),
            (200, is_allowed.then_some(origin))
        );
    }
    for (host, status) in [
        ("localhost:1", 200),
        ("[::1]:1", 200),
        ("127.0.0.1:1", 421),
        ("localhost.example", 421),
    ] {
        let (head, _) = connection
            .exchange("OPTIONS /", &[&format!("Host: {host}")], "")
            .await;
        assert_eq!(head.status, status, "{host}");
    }
    // The gRPC message of a put of the key `k`.
    let (path, put) = ("POST /etcdserverpb.KV/Put", "\0\0\0\0\x03\x0a\x01k");
    let headers = ["Host: other:1", "Content-Type: application/grpc"];
    let (head, _) = Connection::open(&cluster)
        .await
        .exchange(path, &headers, put)
        .await;
    assert_eq!((head.status, cluster.client(0).get("k").await), (421, None));
    let (head, body) = connection.exchange("GET /version", &["Host: other:1"], "").await;
    assert_eq!(head.header("x-content-type-options"), Some("nosniff"));
    assert!(
        body.contains("\n  - e.g. etcd --host-whitelist \"other\"\n"),
        "{body}"
    );
    let (head, body) = connection.exchange("POST /v3/kv/range", &[], "{}").await;
    assert_eq!((head.status, body.as_str()), (404, "404 page not found\n"));
}

#[tokio::test]
async fn the_host_whitelist_applies_on_a_listener_for_grpc_alone() {
    if !Difference::GrpcOverHttp1.applies() {
        return;
    }
    let separate = format!("--listen-client-http-urls={}", unused_url());
    let cluster = Cluster::fresh(1, &["--host-whitelist=localhost", &separate]).await;
    for (host, status) in [("Host: other", 421), ("Host: localhost", 200)] {
        let mut connection = Connection::open(&cluster).await;
        let headers = [host, "Content-Type: application/grpc"];
        connection
            .send("POST /etcdserverpb.KV/Put", &headers, "\0\0\0\0\x03\x0a\x01k")
            .await;
        assert_eq!(connection.head().await.status, status);
        assert_eq!(cluster.client(0).get("k").await.is_some(), status == 200);
    }
}
