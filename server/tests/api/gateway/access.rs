//! `--cors`, `--host-whitelist` and `--enable-grpc-gateway`.

use kelson_launcher::membership::unused_url;

use super::client::Connection;
use crate::api::differences::Difference;
use crate::api::harness::Cluster;

const ALLOW_ORIGIN: &str = "access-control-allow-origin";

const BROWSER: &str = "User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0";
/// The name of a Service, which the member does not advertise.
const SERVICE: &str = "Host: etcd.default.svc:2379";
const SERVICE_ORIGIN: &str = "Origin: http://etcd.default.svc:2379";
const WEBSOCKET: [&str; 4] = [
    "Connection: Upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
];
/// A put of the key `k`.
const PUT: &str = r#"{"key":"aw=="}"#;

/// Sends one request on a new connection, and returns its status.
async fn status(cluster: &Cluster, target: &str, headers: &[&str]) -> u16 {
    let mut connection = Connection::open(cluster).await;
    let body = if target.starts_with("POST") { PUT } else { "" };
    connection.send(target, headers, body).await;
    connection.head().await.status
}

async fn websocket_status(cluster: &Cluster, headers: &[&str]) -> u16 {
    status(cluster, "GET /v3/watch", &[&WEBSOCKET, headers].concat()).await
}

#[tokio::test]
async fn a_page_of_another_origin_is_refused_unless_it_is_listed() {
    if !Difference::WebPagesAreRefused.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &["--cors=https://ui.example:443"]).await;
    for origin in ["https://news.example", "http://localhost:3000", "http://ui.example", "null"] {
        let origin = format!("Origin: {origin}");
        for target in ["POST /v3/kv/put", "OPTIONS /v3/kv/put", "GET /status/json", "OPTIONS /status/login"] {
            assert_eq!(status(&cluster, target, &[&origin]).await, 403, "{origin}: {target}");
        }
        assert_eq!(status(&cluster, "POST /status/login", &[&origin, "Content-Type: text/plain"]).await, 415);
        assert_eq!(websocket_status(&cluster, &[&origin]).await, 403, "{origin}");
    }
    // The page has the same name and port, but another scheme.
    let other_scheme = ["Origin: https://localhost", "Sec-Fetch-Site: cross-site"];
    assert_eq!(status(&cluster, "POST /v3/kv/put", &other_scheme).await, 403);
    assert_eq!(cluster.client(0).get("k").await, None);

    let behind_proxy = ["Origin: https://proxy.example", "Sec-Fetch-Site: same-origin"];
    assert_eq!(status(&cluster, "POST /v3/kv/put", &behind_proxy).await, 200);
    for origin in ["Origin: https://ui.example", "Origin: http://localhost"] {
        assert_eq!(status(&cluster, "POST /v3/kv/put", &[BROWSER, origin]).await, 200);
        assert_eq!(websocket_status(&cluster, &[BROWSER, origin]).await, 101);
    }
}

#[tokio::test]
async fn by_default_a_browser_needs_the_members_own_name_and_origin() {
    if !Difference::WebPagesAreRefused.applies() {
        return;
    }
    let cluster = Cluster::single().await;
    let mut connection = Connection::open(&cluster).await;
    for (headers, status, flag) in [
        ([BROWSER, "Origin: https://news.example"], 403, "--cors"),
        ([BROWSER, SERVICE], 421, "--host-whitelist"),
    ] {
        let (head, body) = connection.exchange("GET /status/json", &headers, "").await;
        assert_eq!((head.status, head.header(ALLOW_ORIGIN)), (status, None));
        assert!(body.contains(flag), "{body}");
    }
    // A page can replace the user agent, but cannot remove the others.
    for mark in [BROWSER, SERVICE_ORIGIN, "Sec-Fetch-Site: same-origin"] {
        for target in ["POST /v3/kv/put", "GET /status/json", "GET /debug/vars"] {
            assert_eq!(status(&cluster, target, &[SERVICE, mark]).await, 421, "{mark}: {target}");
        }
    }
    // A browser's GET has no origin. The last two are Firefox's `fetch` and `XMLHttpRequest`, imitating Node.
    for marks in [
        ["User-Agent: curl", "Accept: */*", "Accept-Language: en"],
        ["User-Agent: node", "Accept-Language: *", "Priority: u=4"],
        ["Accept-Language: *", "Accept-Encoding: gzip, deflate", "Connection: keep-alive"],
    ] {
        for (target, expected) in [
            ("GET /status/json", 421),
            ("GET /debug/vars", 421),
            ("POST /v3/kv/put", 200),
            ("GET /version", 200),
        ] {
            assert_eq!(
                status(&cluster, target, &[&[SERVICE], &marks[..]].concat()).await,
                expected,
                "{target}"
            );
        }
    }
    assert_eq!(websocket_status(&cluster, &[BROWSER, SERVICE, SERVICE_ORIGIN]).await, 421);
    for host in ["localhost.example", "127.0.0.1.example:2379"] {
        let host = format!("Host: {host}");
        assert_eq!(status(&cluster, "GET /status", &[BROWSER, &host]).await, 421);
    }
    for host in ["localhost:1", "10.0.0.1:2379", "[::1]:2379", "[::1]"] {
        let host = format!("Host: {host}");
        assert_eq!(status(&cluster, "GET /status", &[BROWSER, &host]).await, 200);
    }
}

#[tokio::test]
async fn programs_are_served_under_any_name_and_with_any_content_type() {
    let cluster = Cluster::single().await;
    for headers in [
        &["User-Agent: curl/7.88.1", "Content-Type: application/x-www-form-urlencoded"][..],
        &["User-Agent: Patroni/4.0.4 Python/3.11.2 Linux", "Accept-Encoding: identity"],
        &["User-Agent: lua-resty-http/0.17.2 (Lua) ngx_lua/10026", "Content-Type: text/plain"],
        &["User-Agent: node", "Accept-Language: *", "Sec-Fetch-Mode: cors"],
        &["User-Agent: node", "Accept-Language: *"],
        &["User-Agent: Mozilla/5.0 (Windows NT 10.0; en-US) PowerShell/7.4.6"],
        &["User-Agent: Mozilla/5.0 (compatible; monitor/1.0)"],
        &["User-Agent: kube-probe/1.33"],
        &["User-Agent: Prometheus/3.5.0", "Accept-Encoding: gzip"],
        &[],
    ] {
        for target in ["POST /v3/kv/put", "GET /health", "GET /metrics", "GET /version"] {
            let status = status(&cluster, target, &[&[SERVICE], headers].concat()).await;
            assert_eq!(status, 200, "{headers:?}: {target}");
        }
    }
    assert_eq!(status(&cluster, "GET /readyz", &[SERVICE, BROWSER]).await, 200);
    // Python's websocket-client.
    assert_eq!(websocket_status(&cluster, &[SERVICE, SERVICE_ORIGIN]).await, 101);
}

#[tokio::test]
async fn a_star_allows_every_origin_and_name() {
    let cluster = Cluster::fresh(1, &["--cors=*", "--host-whitelist=*"]).await;
    let mut connection = Connection::open(&cluster).await;
    for target in ["OPTIONS /v3/kv/range", "POST /v3/kv/range", "GET /health", "GET /nothing"] {
        let (head, _) =
            connection.exchange(target, &[BROWSER, SERVICE, "Origin: http://any.example"], "").await;
        assert_eq!(head.header(ALLOW_ORIGIN), Some("*"), "{target}");
        assert_eq!(head.header("access-control-allow-methods"), Some("POST, GET, OPTIONS, PUT, DELETE"));
        assert_eq!(head.header("access-control-allow-headers"), Some("accept, content-type, authorization"));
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
        let (head, _) = connection.exchange("GET /livez", &[&format!("Origin: {origin}")], "").await;
        let is_refused = !is_allowed && Difference::WebPagesAreRefused.applies();
        assert_eq!(
            (head.status, head.header(ALLOW_ORIGIN)),
            (if is_refused { 403 } else { 200 }, is_allowed.then_some(origin))
        );
    }
    for (host, status) in
        [("localhost:1", 200), ("[::1]:1", 200), ("127.0.0.1:1", 421), ("localhost.example", 421)]
    {
        let (head, _) = connection.exchange("OPTIONS /", &[&format!("Host: {host}")], "").await;
        assert_eq!(head.status, status, "{host}");
    }
    // The gRPC message of a put of the key `k`.
    let (path, put) = ("POST /etcdserverpb.KV/Put", "\0\0\0\0\x03\x0a\x01k");
    let headers = ["Host: other:1", "Content-Type: application/grpc"];
    let (head, _) = Connection::open(&cluster).await.exchange(path, &headers, put).await;
    assert_eq!((head.status, cluster.client(0).get("k").await), (421, None));
    let (head, body) = connection.exchange("GET /version", &["Host: other:1"], "").await;
    assert_eq!(head.header("x-content-type-options"), Some("nosniff"));
    assert!(body.contains("\n  - e.g. etcd --host-whitelist \"other\"\n"), "{body}");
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
        connection.send("POST /etcdserverpb.KV/Put", &headers, "\0\0\0\0\x03\x0a\x01k").await;
        assert_eq!(connection.head().await.status, status);
        assert_eq!(cluster.client(0).get("k").await.is_some(), status == 200);
    }
}
