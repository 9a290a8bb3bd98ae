//! Who can read a report.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::secure::{Authority, channel, connector, secured};

/// Sends a request with `headers`, each of which ends its line. Returns the whole response.
async fn exchange(member: &Member, target: &str, headers: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", member.ports.client))
        .await
        .expect("listening");
    let length = body.len();
    let request = format!(
        "{target} HTTP/1.1\r\nHost: m\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.expect("writable");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("text");
    response
}

#[tokio::test]
async fn neither_another_origin_nor_the_metrics_listener_gets_the_page() {
    let member = Member::start(&[]).await;
    let origin = "Origin: https://example.com\r\n";
    assert!(
        exchange(&member, "GET /version", origin, "")
            .await
            .contains("access-control-allow-origin: *")
    );
    for (target, status) in [
        ("GET /status", "200"),
        ("HEAD /status", "200"),
        ("GET /status/", "307"),
        ("GET /status/json", "200"),
        ("OPTIONS /status/json", "405"),
        ("OPTIONS /status/login", "405"),
        ("POST /status/login", "415"),
        ("GET /status/other", "404"),
    ] {
        let response = exchange(&member, target, origin, "").await;
        assert_eq!(&response[9..12], status, "{target}");
        assert!(!response.contains("access-control-"), "{response}");
        assert!(
            response.contains("content-security-policy: default-src 'none';"),
            "{response}"
        );
    }
    for path in ["/status", "/status/json", "/status/app.js", "/status/login"] {
        assert_eq!(get(member.ports.metrics, path).await.0, 404, "{path}");
    }
}

#[tokio::test]
async fn with_auth_the_data_needs_the_token_of_a_root_user() {
    let member = Member::start(&["--enable-grpc-gateway=false", "--audit-log=SCRATCH/audit"]).await;
    member.put("hidden").await;
    let root = format!("root:{PASSWORD}");
    assert_eq!(
        member.command(&["--user", &root]).await.code,
        Some(0),
        "auth is still disabled"
    );
    enable_auth(&member.channel).await;

    assert_eq!(get(member.ports.client, "/status").await.0, 200);
    for headers in ["", "Authorization: Bearer forged\r\n"] {
        let response = exchange(&member, "GET /status/json", headers, "").await;
        assert!(
            response.starts_with("HTTP/1.1 401") && !response.contains("hidden"),
            "{response}"
        );
    }
    for body in ["", "{}", r#"{"name":"root","password":7}"#] {
        let response = exchange(
            &member,
            "POST /status/login",
            "Content-Type: application/json\r\n",
            body,
        )
        .await;
        assert!(response.starts_with("HTTP/1.1 400"), "{response}");
    }
    for (flags, code, error) in [
        (&[][..], 1, "user name is empty"),
        (&["--user=root:wrong"], 1, "authentication failed"),
        (&["--user=app", "--password", PASSWORD], 1, "permission denied"),
        (&["--usr=root"], 2, "did you mean --user?"),
        (&["--cert=alone"], 2, "--cert and --key"),
    ] {
        let ended = member.command(flags).await;
        assert_eq!((ended.code, ended.stdout.as_str()), (Some(code), ""), "{flags:?}");
        assert!(ended.stderr.contains(error), "{}", ended.stderr);
    }
    assert!(member.command(&["--user", &root]).await.stdout.contains("hidden"));

    eventually("the denial in the audit log", async || {
        let log = std::fs::read_to_string(member.scratch.path().join("audit")).unwrap();
        assert!(!log.contains(PASSWORD));
        let parts = [
            r#""rpc":"/status/json""#,
            r#""user":"app""#,
            r#""decision":"denied""#,
        ];
        log.lines()
            .any(|line| parts.iter().all(|part| line.contains(part)))
    })
    .await;
}

#[tokio::test]
async fn with_auth_a_certificate_of_a_root_user_is_enough() {
    let scratch = tempfile::tempdir().unwrap();
    let (authority, ports) = (Authority::new(scratch.path(), "ca"), Ports::free());
    Authority::new(scratch.path(), "other");
    let mut flags = secured(ports, &scratch.path().join("data"), &authority);
    flags.push("--bcrypt-cost=4".to_owned());
    let mut daemon = Daemon::start(&flags, &[]);
    daemon.line("serving client traffic securely").await;
    let [root, _] = ["root", "app"].map(|name| authority.issue(name));
    enable_auth(
        &channel(ports.client, connector(&authority, Some(&root)))
            .await
            .unwrap(),
    )
    .await;

    let status = async |ca: &str, name: &str, extra: &str| {
        let directory = scratch.path().display();
        let flags = [
            format!("--endpoints=127.0.0.1:{}", ports.client),
            format!("--cacert={directory}/{ca}.crt"),
            format!("--cert={directory}/{name}.crt"),
            format!("--key={directory}/{name}.key"),
        ];
        let ended = run(
            &["status", &flags[0], &flags[1], &flags[2], &flags[3], extra],
            &[],
        )
        .await;
        (ended.code, ended.stderr)
    };
    let (verify, skip) = ("--insecure-skip-tls-verify=false", "--insecure-skip-tls-verify");
    assert_eq!(status("ca", "root", verify).await, (Some(0), String::new()));
    assert!(status("ca", "app", verify).await.1.contains("permission denied"));
    assert_eq!(status("other", "root", verify).await.0, Some(1));
    assert_eq!(status("other", "root", skip).await.0, Some(0));
}
