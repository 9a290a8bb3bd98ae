//! `kelson status --serve`, `--auth-root-password-file` and `/debug/vars`.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Child;

use super::browser::Browser;
use super::*;
use crate::daemon::process::command;

/// Starts `kelson status --serve`, and returns it with the URL that it prints.
async fn serve(flags: &[&str]) -> (Child, String) {
    let arguments: Vec<_> = ["status", "--serve"].iter().chain(flags).map(|&word| word.to_owned()).collect();
    let mut process = command(&arguments).stdout(Stdio::piped()).spawn().expect("the command starts");
    let mut lines = BufReader::new(process.stdout.as_mut().expect("it was piped")).lines();
    let line = lines.next_line().await.expect("its output").expect("a URL");
    let url = line[line.find("http://").expect(&line)..].to_owned();
    (process, url)
}

#[tokio::test]
async fn the_served_page_passes_a_frozen_member_and_blames_none_for_the_end_of_the_command() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let cluster = Cluster::start().await;
    cluster.leader().await;
    let endpoints = cluster.ports.map(|ports| format!("127.0.0.1:{}", ports.client)).join(",");
    let (mut process, url) = serve(&["--endpoints", &endpoints]).await;
    browser.open(&url).await;
    browser.wait_for("#identity h1", "m0").await;
    cluster.daemons[0].signal(libc::SIGSTOP);
    browser.wait_for("#identity h1", "m1").await;
    browser.wait_until("document.getElementById('notice').hidden").await;
    cluster.daemons[0].signal(libc::SIGCONT);
    browser.wait_for("#identity h1", "m0").await;

    // The links to the members are left out if their ports need a certificate.
    let mut report = report(cluster.ports[0], "").await;
    for (requires_certificate, links) in [(false, 2), (true, 0)] {
        report["listeners"][0]["requires_certificate"] = requires_certificate.into();
        let notice = format!("page.notice({{ status: 502, body: {{ error: 'down' }} }}, {report})");
        let count = format!(
            "import('{url}/verdict.js').then((page) => {notice}.querySelectorAll('.others a').length)"
        );
        assert_eq!(browser.evaluate(&count).await, links);
    }

    process.kill().await.unwrap();
    browser.wait_for("#notice", "kelson status --serve does not respond").await;
    browser.wait_for("#notice .remedy", "Run that command again").await;
    browser.close().await;
}

#[tokio::test]
async fn the_page_is_served_with_the_commands_credentials_only_to_its_own_url() {
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, format!("{PASSWORD}\n")).unwrap();
    let member = Member::start(&[&format!("--auth-root-password-file={}", password.path().display())]).await;
    assert_eq!(get(member.ports.client, "/status/json").await.0, 401);
    assert_eq!(member.command(&["--serve", "--user=root:wrong"]).await.code, Some(1));

    let endpoint = format!("--endpoints=127.0.0.1:{}", member.ports.client);
    let (_process, url) = serve(&[&endpoint, &format!("--user=root:{PASSWORD}")]).await;
    let url = url.strip_prefix("http://127.0.0.1:").expect(&url);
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
