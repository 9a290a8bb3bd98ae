//! `--cors`, `--host-whitelist` and `--enable-grpc-gateway`.

use super::client::Connection;
use crate::harness::Cluster;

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
    let (head, body) = connection.exchange("GET /version", &["Host: other:1"], "").await;
    assert_eq!(head.header("x-content-type-options"), Some("nosniff"));
    assert!(
        body.contains("\n  - e.g. etcd --host-whitelist \"other\"\n"),
        "{body}"
    );
    let (head, body) = connection.exchange("POST /v3/kv/range", &[], "{}").await;
    assert_eq!((head.status, body.as_str()), (404, "404 page not found\n"));
}
