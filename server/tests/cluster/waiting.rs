//! What a member responds before it serves clients, and whom a member without data asks before it bootstraps.

use kelson_launcher::http::{get, request};
use kelson_launcher::{command, eventually};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

/// Waits until the member's `/health` gives `reason`, and returns the body.
async fn waits_with(cluster: &Members, member: usize, reason: &str) -> Value {
    let endpoint = cluster.endpoint(member);
    eventually("the port", async || TcpStream::connect(endpoint.trim_start_matches("http://")).await.is_ok())
        .await;
    eventually(reason, async || {
        let (status, body) = get(endpoint, "/health").await;
        let body: Value = serde_json::from_str(&body).expect("JSON");
        (status == 503 && body["reason"] == reason).then_some(body)
    })
    .await
}

fn doctor(cluster: &Members, member: usize) -> String {
    let output = command(kelson()).args(["doctor", "--endpoints", cluster.endpoint(member)]).output();
    let output = output.expect("the binary starts");
    assert_eq!(output.status.code(), Some(1));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test]
async fn probes_say_why_a_member_waits_and_other_requests_are_held() {
    // Member 1 has worker threads.
    let mut cluster = Members::prepared(&kelson(), &[]);
    cluster.spawn(1);
    let wait = waits_with(&cluster, 1, "no_quorum").await;
    assert_eq!((&wait["health"], &wait["outcome"]), (&json!("false"), &json!("wait")));
    let endpoint = cluster.endpoint(1).to_owned();
    for (path, status) in [
        ("/livez", 200),
        ("/health?serializable=true", 200),
        ("/metrics", 200),
        ("/readyz", 503),
        ("/status", 200),
        ("/status/other", 404),
        ("/status/json", 503),
    ] {
        assert_eq!(get(&*endpoint, path).await.0, status, "{path}");
    }
    eventually("the peers' states", async || doctor(&cluster, 1).matches("refused").count() == 2).await;
    let printed = doctor(&cluster, 1);
    for part in ["waits for a quorum", &format!("m2 ({})", cluster[2].peer_url), "Start the other members"] {
        assert!(printed.contains(part), "{printed}");
    }

    let mut silent =
        TcpStream::connect(endpoint.trim_start_matches("http://")).await.expect("the port is open");
    silent.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("writable");
    let client = cluster.client(1);
    let mut held = JoinSet::new();
    held.spawn(async move { client.put("by", "gRPC").await > 1 });
    held.spawn(async move { request(&*endpoint, "POST", "/v3/kv/put", r#"{"key":"aw=="}"#).await.0 == 200 });
    waits_with(&cluster, 1, "no_quorum").await;
    assert!(silent.try_read(&mut [0]).is_err(), "a held connection gets no byte");
    cluster.spawn(0);
    assert_eq!(held.join_all().await, [true; 2]);
    assert_eq!(get(cluster.endpoint(1), "/health").await.0, 200);
}

#[tokio::test]
async fn under_auth_a_waiting_member_gives_only_the_name_of_its_reason() {
    let mut cluster = Members::prepared(&kelson(), &["--host-whitelist=127.0.0.1"]);
    let password = cluster[0].scratch.join("password");
    std::fs::write(&password, "secret").expect("scratch space");
    cluster.set_flag(0, "auth-root-password-file", &password.display().to_string());
    cluster.spawn(0);
    let wait = waits_with(&cluster, 0, "no_quorum").await;
    assert_eq!(wait, json!({"health": "false", "outcome": "wait", "reason": "no_quorum"}));
    assert!(doctor(&cluster, 0).contains("it needs a quorum"));
    let by_name = cluster.endpoint(0).replace("127.0.0.1", "localhost");
    assert_eq!(get(&*by_name, "/health").await.0, 421);
}

/// Responds to `GET /members` at the peer URL of member 2, as etcd does, and to nothing else.
async fn play_etcd(cluster: &Members, members: Value) -> JoinSet<()> {
    let listener =
        TcpListener::bind(cluster[2].peer_url.trim_start_matches("http://")).await.expect("a free port");
    let body = members.to_string();
    let response =
        format!("HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: 9\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut serving = JoinSet::new();
    serving.spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 12];
            if stream.read_exact(&mut request).await.is_ok() && request == *b"GET /members" {
                drop(stream.write_all(response.as_bytes()).await);
            }
            open.push(stream);
        }
    });
    serving
}

#[tokio::test]
async fn an_empty_member_bootstraps_nothing_beside_an_etcd_that_lists_it() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let ids = [cluster.client(0).member_id().await, cluster.client(1).member_id().await];
    for member in 0..MEMBERS {
        cluster.kill(member);
        cluster[member].wipe();
    }
    // Member 1 has another id there, as after a replacement.
    let listed =
        |member: usize, id| json!({"id": id, "peerURLs": [cluster[member].peer_url], "clientURLs": ["url"]});
    let mut etcd = play_etcd(&cluster, json!([listed(0, ids[0]), listed(1, 7)])).await;
    let refusal = cluster[0].refusal(&kelson()).await;
    assert!(refusal.contains(&format!("member {:x} has already been bootstrapped", ids[0])), "{refusal}");
    cluster.spawn(1);
    waits_with(&cluster, 1, "peer_runs_etcd").await;

    // Silence and force erase nothing.
    etcd.shutdown().await;
    assert!(cluster[0].refusal(&kelson()).await.contains("has already been bootstrapped"));
    cluster.set_flag(0, "force-new-cluster", "true");
    assert!(
        cluster[0]
            .refusal(&kelson())
            .await
            .contains("cannot force a new cluster from an empty data directory")
    );

    // The etcd of an unrelated cluster holds no member up.
    waits_with(&cluster, 1, "no_quorum").await;
    let _etcd =
        play_etcd(&cluster, json!([{"id": 7, "peerURLs": ["http://elsewhere:1"], "clientURLs": ["url"]}]))
            .await;
    cluster[0].wipe();
    cluster.set_flag(0, "force-new-cluster", "false");
    cluster.spawn(0);
    cluster.wait_until_healthy().await;
}

#[tokio::test]
async fn a_founder_that_has_never_had_a_leader_is_not_forced() {
    let mut cluster = Members::prepared(&kelson(), &[]);
    cluster.spawn(0);
    waits_with(&cluster, 0, "no_quorum").await;
    cluster.kill(0);
    cluster.set_flag(0, "force-new-cluster", "true");
    assert!(cluster[0].refusal(&kelson()).await.contains("has never had a leader"));
}

#[tokio::test]
async fn a_waiting_member_answers_a_probe_over_http2() {
    let mut cluster = Members::prepared(&kelson(), &[]);
    cluster.spawn(0);
    waits_with(&cluster, 0, "no_quorum").await;
    let address = cluster.endpoint(0).trim_start_matches("http://");
    for (path, status) in [("/livez", 200), ("/readyz?verbose", 503), ("/metrics", 200)] {
        let stream = TcpStream::connect(address).await.unwrap();
        let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
        let request = http::Request::get(format!("http://{address}{path}")).body(()).unwrap();
        let (response, _) = client.send_request(request, true).unwrap();
        let mut connections = JoinSet::new();
        connections.spawn(connection);
        let response = tokio::time::timeout(kelson_launcher::PATIENCE, response).await;
        assert_eq!(response.unwrap().unwrap().status(), status, "{path}");
    }
}

#[tokio::test]
async fn head_over_http2_has_the_status_of_http1_and_no_content() {
    let check = async |address: &str, path: &str| {
        let (status, ..) = kelson_launcher::http::request(address, "HEAD", path, "").await;
        let stream = TcpStream::connect(address).await.unwrap();
        let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
        let mut connections = JoinSet::new();
        connections.spawn(connection);
        let request = http::Request::head(format!("http://{address}{path}")).body(()).unwrap();
        let response = client.send_request(request, true).unwrap().0.await.expect(path);
        assert_eq!(response.status(), status, "{path}");
        assert!(response.body().is_end_stream(), "{path}");
    };
    let mut cluster = Members::prepared(&kelson(), &[]);
    cluster.spawn(0);
    waits_with(&cluster, 0, "no_quorum").await;
    for path in ["/readyz", "/metrics"] {
        check(cluster.endpoint(0), path).await;
    }
    cluster.spawn_all();
    cluster.wait_until_healthy().await;
    for path in ["/metrics", "/version", "/status", "/v3/kv/range", "/missing"] {
        check(cluster.endpoint(0), path).await;
    }
}
