//! `kelson status --serve`, `--auth-root-password-file` and `/debug/vars`.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::*;
use crate::daemon::process::command;

#[tokio::test]
async fn the_page_is_served_with_the_commands_credentials_only_to_its_own_url() {
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, format!("{PASSWORD}\n")).unwrap();
    let member = Member::start(&[&format!("--auth-root-password-file={}", password.path().display())]).await;
    assert_eq!(get(member.ports.client, "/status/json").await.0, 401);
    assert_eq!(member.command(&["--serve", "--user=root:wrong"]).await.code, Some(1));

    let endpoint = format!("--endpoints=127.0.0.1:{}", member.ports.client);
    let arguments = ["status", "--serve", &endpoint, &format!("--user=root:{PASSWORD}")].map(str::to_owned);
    let mut proxy = command(&arguments).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(proxy.stdout.take().unwrap()).lines();
    let line = lines.next_line().await.unwrap().expect("a URL");
    let (_, url) = line.split_once("http://127.0.0.1:").expect(&line);
    let (port, page) = url.split_at(url.find('/').unwrap());
    let port = port.parse().unwrap();

    assert!(get(port, page).await.1.contains("<html"));
    assert_eq!(get(port, &format!("{page}/app.js")).await.0, 200);
    let (status, body) = get(port, &format!("{page}/json?prefix=%2Fa")).await;
    let report: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(
        (status, &report["auth_enabled"], &report["keys"]["prefix"]),
        (200, &true.into(), &"/a".into())
    );
    assert_eq!(get(port, &format!("{page}/json?prefix=C:%5Cdata")).await.0, 400);
    for path in [
        "/status/json",
        "//status/json",
        &page.replace("/status", "/v3/kv/range"),
        &format!("/0{}/json", &page[1..]),
    ] {
        assert_eq!(get(port, path).await.0, 404, "{path}");
    }
    for host in ["example.com", "127.0.0.1.example.com", "localhost.example.com:80"] {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let request = format!("GET {page}/json HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 421"), "{response}");
    }
    // Only Linux has more than one loopback address.
    #[cfg(target_os = "linux")]
    assert!(TcpStream::connect(("127.0.0.2", port)).await.is_err());
}

#[tokio::test]
async fn debug_vars_has_the_command_line_without_secrets_until_auth_is_enabled() {
    let member = Member::start(&["--discovery-password=a-secret"]).await;
    let (status, body) = get(member.ports.client, "/debug/vars").await;
    let variables: Value = serde_json::from_str(&body).unwrap();
    assert_eq!((status, &variables["raft.status"]["raftState"]), (200, &"StateLeader".into()));
    assert!(
        variables["file_descriptor_limit"].is_u64()
            && body.contains("--bcrypt-cost=4")
            && !body.contains("a-secret"),
        "{body}"
    );
    assert_eq!(get(member.ports.metrics, "/debug/vars").await.0, 404);
    enable_auth(&member.channel).await;
    assert!(!get(member.ports.client, "/debug/vars").await.1.contains("cmdline"));
}
