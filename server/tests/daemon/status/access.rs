//! Who can read a report.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::daemon::secure::{Authority, channel, connector, secured};

/// Sends a request with `headers`, each of which ends its line. Returns the whole response.
async fn exchange(member: &Member, target: &str, headers: &str, body: &str) -> String {
    exchange_at(member.ports.client, target, headers, body).await
}

async fn exchange_at(port: u16, target: &str, headers: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.expect("listening");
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
    let member = Member::start(&["--cors=*", "--host-whitelist=*"]).await;
    let origin = "Origin: https://example.com\r\n";
    assert!(exchange(&member, "GET /version", origin, "").await.contains("access-control-allow-origin: *"));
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
        assert!(response.contains("content-security-policy: default-src 'none';"), "{response}");
    }
    for path in ["/status", "/status/json", "/status/app.js", "/status/login"] {
        assert_eq!(get(member.ports.metrics, path).await.0, 404, "{path}");
    }
}

#[tokio::test]
async fn a_browser_may_use_an_advertised_name() {
    let member = Member::start(&["--advertise-client-urls=http://m:2379"]).await;
    let page = "User-Agent: Mozilla/5.0\r\nOrigin: http://m\r\nContent-Type: application/json\r\n";
    for (target, body) in [("GET /status/json", ""), ("POST /status/login", r#"{"name":"","password":""}"#)] {
        assert_eq!(&exchange(&member, target, page, body).await[9..12], "200", "{target}");
    }
}

#[tokio::test]
async fn the_metrics_listener_refuses_only_browsers_under_a_foreign_name() {
    const BROWSER: &str = "User-Agent: Mozilla/5.0\r\n";
    const PROMETHEUS: &str = "User-Agent: Prometheus/3.5.0\r\n";
    for (flags, browser_status) in [
        (&[][..], "421"),
        (&["--host-whitelist=other"], "421"),
        (&["--host-whitelist=other,m"], "200"),
        (&["--host-whitelist=*"], "200"),
        (&["--advertise-client-urls=http://m:2379"], "200"),
    ] {
        let member = Member::start(flags).await;
        for (target, headers, status) in [
            ("GET /metrics", BROWSER, browser_status),
            ("GET /metrics", PROMETHEUS, "200"),
            ("GET /livez", BROWSER, "200"),
            ("GET /livez", "Origin: https://example.com\r\n", "200"),
        ] {
            let response = exchange_at(member.ports.metrics, target, headers, "").await;
            assert_eq!(&response[9..12], status, "{flags:?}: {target}, {headers}");
        }
    }
}

#[tokio::test]
async fn a_flag_turns_the_page_off() {
    let member = Member::start(&["--enable-status-page=false"]).await;
    for path in ["/status", "/status/json", "/status/app.js", "/status/login"] {
        assert_eq!(get(member.ports.client, path).await.0, 404, "{path}");
    }
    assert_eq!(get(member.ports.client, "/health").await.0, 200);
    assert!(member.command(&[]).await.stderr.contains("--enable-status-page"));
}

#[tokio::test]
async fn a_listener_without_keys_names_them_only_to_a_client_with_credentials() {
    let scratch = tempfile::tempdir().unwrap();
    let (authority, ports, http) = (Authority::new(scratch.path(), "ca"), Ports::free(), Ports::free());
    let mut flags = secured(ports, &scratch.path().join("data"), &authority);
    let [plain, secure] = [("http", http.client), ("https", http.peer)]
        .map(|(scheme, port)| format!("{scheme}://127.0.0.1:{port}"));
    flags.push(format!("--listen-client-http-urls={plain},{secure}"));
    flags.extend(["--enable-grpc-gateway=false", "--bcrypt-cost=4", ALL_SLOW].map(str::to_owned));
    let mut daemon = Daemon::start(&flags, &[]);
    daemon.line("ready to serve client requests").await;
    let pair = authority.issue("client");
    let grpc = channel(ports.client, connector(&authority, Some(&pair))).await.unwrap();
    put(&grpc, b"/invitations/7f3a91", Vec::new()).await;
    Client::from(grpc.clone()).get("/invitations/7f3a91").await;
    put(&grpc, b"/invitations/7f3a91", Vec::new()).await;
    report_when(http, "a sample of the read", |it| {
        let mut points = it["requests"].as_array().unwrap().iter();
        points.any(|point| point["reads"].as_f64() > Some(0.0))
    })
    .await;

    for prefix in ["", "/invitations/", "/invitations/7"] {
        let report = report(http, &format!("?prefix={prefix}")).await;
        assert!(!report.to_string().contains("invitations"), "{report}");
        assert_eq!([&report["key_count"], &report["keys"]["count"]], [1, 0]);
        assert_eq!(report["keys_hidden"], true);
        assert_eq!(report["slow_requests"]["recent"][0]["rpc"], "/etcdserverpb.KV/Put");
    }
    let status = async |flags: &[&str]| run(&[&["status"], flags].concat(), &[]).await.stdout;
    assert!(status(&["--endpoints", &plain]).await.contains("Key names are hidden"));
    let [ca, certificate, key] =
        [&scratch.path().join("ca.crt"), &pair.certificate, &pair.key].map(|path| path.display().to_string());
    let certified = ["--endpoints", &secure, "--cacert", &ca, "--cert", &certificate, "--key", &key];
    assert!(status(&certified).await.contains("7f3a91"));
    enable_auth(&grpc).await;
    let root = format!("--user=root:{PASSWORD}");
    assert!(status(&["--endpoints", &plain, &root]).await.contains("7f3a91"));
}

#[tokio::test]
async fn a_listener_with_grpc_or_the_gateway_names_keys() {
    let http = Ports::free();
    let separate = format!("--listen-client-http-urls=http://127.0.0.1:{}", http.client);
    for (flag, ports) in [(&*separate, Some(http)), ("--enable-grpc-gateway=false", None)] {
        let member = Member::start(&[flag]).await;
        member.put("shown").await;
        let report = report(ports.unwrap_or(member.ports), "").await;
        assert_eq!(report["keys"]["rows"][0]["name"], "shown", "{flag}");
    }
}

#[tokio::test]
async fn with_auth_the_data_needs_the_token_of_a_root_user() {
    let member = Member::start(&["--enable-grpc-gateway=false", "--audit-log=SCRATCH/audit"]).await;
    member.put("hidden").await;
    let root = format!("root:{PASSWORD}");
    assert_eq!(member.command(&["--user", &root]).await.code, Some(0), "auth is still disabled");
    enable_auth(&member.channel).await;

    assert_eq!(get(member.ports.client, "/status").await.0, 200);
    for headers in ["", "Authorization: Bearer forged\r\n"] {
        let response = exchange(&member, "GET /status/json", headers, "").await;
        assert!(response.starts_with("HTTP/1.1 401") && !response.contains("hidden"), "{response}");
    }
    for body in ["", "{}", r#"{"name":"root","password":7}"#] {
        let response =
            exchange(&member, "POST /status/login", "Content-Type: application/json\r\n", body).await;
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
        let parts = [r#""rpc":"/status/json""#, r#""user":"app""#, r#""decision":"denied""#];
        log.lines().any(|line| parts.iter().all(|part| line.contains(part)))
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
    enable_auth(&channel(ports.client, connector(&authority, Some(&root))).await.unwrap()).await;

    let status = async |ca: &str, name: &str, extra: &str| {
        let directory = scratch.path().display();
        let flags = [
            format!("--endpoints=127.0.0.1:{}", ports.client),
            format!("--cacert={directory}/{ca}.crt"),
            format!("--cert={directory}/{name}.crt"),
            format!("--key={directory}/{name}.key"),
        ];
        let ended = run(&["status", &flags[0], &flags[1], &flags[2], &flags[3], extra], &[]).await;
        (ended.code, ended.stderr)
    };
    let (verify, skip) = ("--insecure-skip-tls-verify=false", "--insecure-skip-tls-verify");
    assert_eq!(status("ca", "root", verify).await, (Some(0), String::new()));
    assert!(status("ca", "app", verify).await.1.contains("permission denied"));
    assert_eq!(status("other", "root", verify).await.0, Some(1));
    assert_eq!(status("other", "root", skip).await.0, Some(0));
}
