//! What the page, `kelson status`, the metrics and the probes say about a faulty disk, link or certificate.

use std::fs;
use std::process::Stdio;

use kelson_launcher::http::metric;
use kelson_launcher::{PATIENCE, skip};
use kelson_proto::health::HealthCheckRequest;
use kelson_proto::health::health_check_response::ServingStatus;
use kelson_proto::health::health_client::HealthClient;
use serde_json::json;
use time::{Duration, OffsetDateTime};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

use super::browser::Browser;
use super::*;
use crate::KELSON;
use crate::daemon::pki::{Certificate, pem_bundle, sound, tls_flags, use_https};
use crate::daemon::process::replace;

/// Returns the first problem of `kind` whose text contains `text`.
fn problem<'a>(report: &'a Value, kind: &str, text: &str) -> Option<&'a Value> {
    let mut problems = report["problems"].as_array().expect("a list").iter();
    problems.find(|it| it["kind"] == kind && it["text"].as_str().expect("text").contains(text))
}

/// Waits for a [`problem`], and returns the report that has it.
async fn report_with(ports: Ports, kind: &str, text: &str, is_critical: bool) -> Value {
    report_when(ports, text, |it| {
        problem(it, kind, text).is_some_and(|found| found["is_critical"] == is_critical)
    })
    .await
}

async fn report_without(ports: Ports, kind: &str) -> Value {
    report_when(ports, &format!("no {kind}"), |it| problem(it, kind, "").is_none()).await
}

async fn printed(ports: Ports) -> String {
    let endpoint = format!("127.0.0.1:{}", ports.client);
    let text = run(&["status", "--endpoints", &endpoint], &[]).await.stdout;
    println!("{text}");
    text
}

/// Delays each fsync of one thread of `daemon` until the result is dropped. `None` if strace cannot attach.
async fn delay_fsyncs(daemon: &Daemon, thread: &str, delay: &str) -> Option<Child> {
    let threads = fs::read_dir(format!("/proc/{}/task", daemon.pid())).expect("it runs");
    let task = (threads.map(|entry| entry.expect("a thread").path()))
        .find(|task| fs::read_to_string(task.join("comm")).is_ok_and(|name| name.trim() == thread))
        .expect(thread);
    let mut command = Command::new("strace");
    command.args(["-qq", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e"]);
    command.arg(format!("inject=fsync,fdatasync:delay_enter={delay}"));
    command.arg("-p").arg(task.file_name().expect("a thread id"));
    if let Ok(mut tracer) = command.kill_on_drop(true).spawn() {
        let is_traced = || {
            !(fs::read_to_string(task.join("status")).expect("the thread runs")).contains("TracerPid:\t0\n")
        };
        eventually("strace", async || is_traced() || tracer.try_wait().expect("a child").is_some()).await;
        if is_traced() {
            return Some(tracer);
        }
    }
    skip("strace and the right to trace a process");
    None
}

/// Writes through the member at `ports`, whatever the outcome, until the result is dropped.
async fn keep_writing(ports: Ports) -> JoinSet<()> {
    let mut client = KvClient::new(client(ports).await);
    let mut writer = JoinSet::new();
    writer.spawn(async move {
        loop {
            let request = pb::PutRequest { key: "k".into(), ..Default::default() };
            let _ = client.put(request).await;
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    });
    writer
}

#[tokio::test]
async fn every_member_shows_each_disk_and_round_trip_and_why_the_leader_changed() {
    let cluster = Cluster::start().await;
    let _writer = keep_writing(cluster.ports[0]).await;
    for (own, ports) in cluster.ports.into_iter().enumerate() {
        report_when(ports, "all measurements", |it| {
            (0..3).all(|at| {
                let member = &it["members"][at];
                member["fsync_us"].is_u64()
                    && member["disk_free_bytes"].as_u64() > Some(0)
                    && member["disk_free_bytes"].as_u64() <= member["disk_total_bytes"].as_u64()
                    && member["round_trip_us"].is_u64() == (at != own)
            })
        })
        .await;
    }

    let (leader, before) = cluster.leader().await;
    let (former, ports) = (&before["members"][leader]["id"], cluster.ports[(leader + 1) % 3]);
    cluster.daemons[leader].signal(libc::SIGKILL);
    let after = report_when(ports, "an election, and no stale measurement", |it| {
        it["elections"][0]["former_leader_id"] == *former
            && it["elections"][0]["term"] == it["term"]
            && it["elections"][0]["reason"] != "unknown"
            && it["members"][leader]["fsync_us"].is_null()
    })
    .await;
    let (newest, oldest) = (&after["elections"][0], after["elections"].as_array().unwrap().last().unwrap());
    assert!(oldest["former_leader_id"].is_null(), "{after}");
    assert!(matches!(newest["reason"].as_str(), Some("connection_lost" | "leader_silent")), "{after}");
    let time = |it: &Value| it["time_ms"].as_u64().unwrap();
    assert!((time(&before)..=time(&after)).contains(&time(newest)), "{after}");
    let (text, reason) = (printed(ports).await, newest["text"].as_str().unwrap());
    let is_listed = |line: &str| line.ends_with(reason) && line.contains(&format!(" m{leader} "));
    assert!(text.lines().any(is_listed), "{text}");
    let series = format!("kelson_server_last_election{{reason={}}}", newest["reason"]);
    assert_eq!(metric(ports.metrics, &series).await, 1);
}

#[tokio::test]
async fn a_slow_disk_is_named_on_every_member_and_the_page_still_fits_a_phone() {
    let cluster = Cluster::start().await;
    let Some(tracer) = delay_fsyncs(&cluster.daemons[2], "kelson-wal", "600ms").await else {
        return;
    };
    let _writer = keep_writing(cluster.ports[0]).await;
    for ports in cluster.ports {
        let found = report_with(ports, "slow_disk", "member m2 is slow", false).await;
        assert!(found["members"][2]["fsync_us"].as_u64() >= Some(100_000), "{found}");
    }
    let text = printed(cluster.ports[0]).await;
    assert!(text.contains("The disk of member m2 is slow: an fsync takes"), "{text}");

    if let Some(mut browser) = Browser::start().await {
        let url = format!("http://127.0.0.1:{}/status", cluster.ports[0].client);
        browser.call("Page.navigate", json!({ "url": url })).await;
        browser.wait_for("#health", "member m2 is slow").await;
        browser.wait_for("#members tr:last-child .badge.critical", "ms").await;
        browser.wait_for("#elections tbody", "ago").await;
        for width in [1280, 1041, 900, 360] {
            browser.emulate(width, "light").await;
            browser.wait_until_fitting().await;
            browser.screenshot(&format!("slow-disk-{width}")).await;
        }
        browser.close().await;
    }

    drop(tracer);
    report_without(cluster.ports[0], "slow_disk").await;
}

#[tokio::test]
async fn the_page_fits_a_phone_while_a_member_is_unreachable() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let cluster = Cluster::start().await;
    let url = format!("http://127.0.0.1:{}/status", cluster.ports[0].client);
    report_when(cluster.ports[0], "a peer's report", |found| found["members"][2]["version"].is_string())
        .await;
    cluster.daemons[2].signal(libc::SIGKILL);
    browser.call("Page.navigate", json!({ "url": url })).await;
    browser.wait_for("#members", "unreachable for").await;
    for width in [390, 360, 320] {
        browser.emulate(width, "light").await;
        let fits = "[document.documentElement, ...document.querySelectorAll('.card, #members td')]\
                    .every((box) => box.scrollWidth <= box.clientWidth)";
        browser.wait_until(fits).await;
        browser.screenshot(&format!("unreachable-{width}")).await;
    }
    browser.close().await;
}

#[tokio::test]
async fn a_leader_is_unready_only_while_its_quorum_needs_a_stalled_wal() {
    let mut cluster = Cluster::start().await;
    let (leader, _) = cluster.leader().await;
    let (ports, stalled, other) = (cluster.ports[leader], (leader + 1) % 3, (leader + 2) % 3);
    let Some(tracer) = delay_fsyncs(&cluster.daemons[stalled], "kelson-wal", "600s").await else {
        return;
    };
    let _writer = keep_writing(ports).await;
    report_with(ports, "stalled_disk", "WAL", true).await;
    assert_eq!(get(ports.metrics, "/readyz").await.0, 200);

    cluster.daemons[other].signal(libc::SIGKILL);
    let warning = "writes are waiting: the quorum needs a member whose WAL makes no progress";
    cluster.daemons[leader].line(warning).await;
    for path in ["/readyz", "/health"] {
        let (code, body) = get(ports.metrics, path).await;
        assert!(code == 503 && body.contains("the quorum needs member"), "{path}: {body}");
    }
    drop(tracer);
    eventually("readiness", async || get(ports.metrics, "/readyz").await.0 == 200).await;
}

/// Hangs the fsyncs of a follower's `thread`, which writes the `part` of its data, and then releases them.
async fn stall_is_reported_until_it_ends(thread: &str, part: &str) {
    let cluster = Cluster::start().await;
    let (leader, _) = cluster.leader().await;
    let victim = (leader + 1) % 3;
    let ports = cluster.ports[victim];
    let mut health = HealthClient::new(client(ports).await);
    let mut changes =
        health.watch(HealthCheckRequest::default()).await.expect("the stream opens").into_inner();
    let mut next_status = async || {
        let change = tokio::time::timeout(PATIENCE, changes.message()).await;
        change.expect("a status").expect("a status").expect("a status").status()
    };
    assert_eq!(next_status().await, ServingStatus::Serving);
    let Some(tracer) = delay_fsyncs(&cluster.daemons[victim], thread, "600s").await else {
        return;
    };
    let _writer = keep_writing(cluster.ports[leader]).await;

    assert_eq!(next_status().await, ServingStatus::NotServing);
    let checked = health.check(HealthCheckRequest::default()).await.expect("a status");
    assert_eq!(checked.into_inner().status(), ServingStatus::NotServing);
    let cause = format!("disk stalled: the {part} has made no progress");
    for (path, expected, text) in [
        ("/readyz", 503, format!("[-]linearizable_read failed: {cause}")),
        ("/health", 503, cause),
        ("/health?serializable=true", 200, r#""health":"true""#.to_owned()),
        ("/livez", 200, "ok".to_owned()),
    ] {
        let (status, body) = get(ports.metrics, path).await;
        println!("{path}: {status} {body}");
        assert!(status == expected && body.contains(&text), "{path}: {status} {body}");
    }
    assert_eq!(get(cluster.ports[leader].metrics, "/readyz").await, (200, "ok\n".to_owned()));
    for ports in cluster.ports {
        report_with(ports, "stalled_disk", &format!("member m{victim} is stalled: its {part} "), true).await;
    }
    let text = printed(ports).await;
    assert!(text.starts_with("FAULT") && text.contains("  stalled  "), "{text}");
    let series = format!("kelson_disk_stall_seconds{{part=\"{}\"}}", part.to_lowercase());
    let (_, scrape) = get(ports.metrics, "/metrics").await;
    let seconds = scrape.lines().find_map(|line| line.strip_prefix(&series)).expect("the metric");
    assert!(seconds.trim().parse::<f64>().expect("a number") > 0.0, "{seconds}");

    drop(tracer);
    assert_eq!(next_status().await, ServingStatus::Serving);
    eventually("readiness", async || get(ports.metrics, "/readyz").await.0 == 200).await;
    report_without(cluster.ports[leader], "stalled_disk").await;
    assert_eq!(metric(ports.metrics, &series).await, 0);
}

#[tokio::test]
async fn a_member_whose_wal_stalls_is_alive_but_not_ready() {
    stall_is_reported_until_it_ends("kelson-wal", "WAL").await;
}

#[tokio::test]
async fn a_member_whose_database_stalls_is_alive_but_not_ready() {
    stall_is_reported_until_it_ends("kelson-storage", "database").await;
}

#[tokio::test]
async fn a_disk_that_fills_up_is_a_warning_and_then_critical() {
    let (scratch, ports) = (tempfile::tempdir().unwrap(), Ports::free());
    // The mount lives in a namespace of its own, and ends with the member.
    let on_small_disk = |program: &str| {
        let mut command = Command::new("unshare");
        command.args(["-rm", "sh", "-c", r#"mount -t tmpfs -o size=400m none "$0" && exec "$@""#]);
        command.arg(scratch.path()).arg(program).kill_on_drop(true).stdin(Stdio::null());
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command
    };
    if !on_small_disk("true").status().await.is_ok_and(|status| status.success()) {
        return skip("unshare and the right to make namespaces");
    }
    let mut command = on_small_disk(KELSON);
    command.args(ports.flags(&scratch.path().join("data")));
    let mut daemon = Daemon::spawn(command);
    daemon.line(READY).await;
    let free = |it: &Value| it["members"][0]["disk_free_bytes"].as_u64();
    let empty = report_when(ports, "the free space", |it| free(it).is_some()).await;
    assert_eq!(problem(&empty, "full_disk", ""), None);
    assert_eq!(metric(ports.metrics, "kelson_disk_size_bytes").await, 400 << 20);

    let filler = format!("/proc/{}/root{}/filler", daemon.pid(), scratch.path().display());
    for (left, text, is_critical) in [(200 << 20, "m is nearly full", false), (40 << 20, "m is full", true)] {
        let length = (free(&empty).unwrap() - left).to_string();
        let filled = Command::new("fallocate").args(["-l", &length, &filler]).status().await;
        assert!(filled.unwrap().success());
        report_with(ports, "full_disk", text, is_critical).await;
        // The log takes and releases segments meanwhile, so only the file system knows what is left.
        eventually("the free space in the metric", async || {
            let volume = rustix::fs::statvfs(filler.as_str()).unwrap();
            metric(ports.metrics, "kelson_disk_free_bytes").await == volume.f_bavail * volume.f_frsize
        })
        .await;
    }
    assert!(printed(ports).await.starts_with("FAULT     The disk of member m is full"));
    fs::remove_file(filler).unwrap();
    report_without(ports, "full_disk").await;
}

/// Forwards the connections to port `from` to port `to`. Dropping the result closes them and the port.
async fn forward(from: u16, to: u16) -> JoinSet<()> {
    let listener = TcpListener::bind(("127.0.0.1", from)).await.expect("a free port");
    let mut proxy = JoinSet::new();
    proxy.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut inbound, _)) = listener.accept().await {
            connections.spawn(async move {
                let mut outbound = TcpStream::connect(("127.0.0.1", to)).await?;
                tokio::io::copy_bidirectional(&mut inbound, &mut outbound).await
            });
        }
    });
    proxy
}

#[tokio::test]
async fn a_member_that_can_dial_but_cannot_be_dialed_has_one_way_links() {
    let (ports, front) = ([(); 3].map(|()| Ports::free()), Ports::free().peer);
    let proxy = forward(front, ports[2].peer).await;
    let cluster = Cluster::start_with(ports, [ports[0].peer, ports[1].peer, front], |_, _| {}).await;
    let (_, healthy) = cluster.leader().await;
    let id = |at: usize| &healthy["members"][at]["id"];
    let series = |from, to| format!("kelson_network_one_way_link{{From={},To={}}}", id(from), id(to));

    drop(proxy);
    for ports in ports {
        report_when(ports, "both links", |it| {
            column(&it["one_way_links"], "from_id") == json!([id(2), id(2)])
                && problem(it, "one_way_link", "m2 can dial m0, but m0 cannot dial m2").is_some()
                && problem(it, "one_way_link", "m2 can dial m1, but m1 cannot dial m2").is_some()
        })
        .await;
    }
    assert!(printed(ports[0]).await.contains("One-way link: member m2 can dial m0"));
    eventually("the metric", async || metric(ports[0].metrics, &series(2, 0)).await == 1).await;
    assert_eq!(metric(ports[0].metrics, &series(0, 2)).await, 0);

    let _proxy = forward(front, ports[2].peer).await;
    for ports in ports {
        report_without(ports, "one_way_link").await;
    }
    assert_eq!(metric(ports[0].metrics, &series(2, 0)).await, 0);
}

#[tokio::test]
async fn certificates_that_expire_soon_are_named_until_usable_replacements_are_loaded() {
    let now = OffsetDateTime::now_utc();
    let end = |days: i64| now + Duration::days(days) + Duration::hours(1);
    let lasting = |days| move |params: &mut rcgen::CertificateParams| params.not_after = end(days);
    let root = Certificate::root("peers", sound);
    let client_root = Certificate::root("clients", lasting(20));
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let directory = directories[2].path();
    let ports = [(); 3].map(|()| Ports::free());
    let _cluster = Cluster::start_with(ports, ports.map(|ports| ports.peer), |at, flags| {
        use_https(flags, "peer-urls");
        use_https(flags, "initial-cluster");
        let own = root.leaf(lasting(if at == 2 { 10 } else { 100 }));
        flags.extend(tls_flags(directories[at].path(), "peer-", &own, std::slice::from_ref(&root)));
        if at == 2 {
            // The client URL stays plain, for this test's requests.
            use_https(flags, "metrics");
            let own = client_root.leaf(lasting(3));
            flags.extend(tls_flags(directory, "", &own, std::slice::from_ref(&client_root)));
        }
    })
    .await;

    let found = report_with(ports[2], "certificate", r#"3 days: "CN=member" of --cert-file"#, false).await;
    assert_eq!(
        column(&found["certificates"], "flag"),
        json!(["cert-file", "peer-cert-file", "trusted-ca-file", "peer-trusted-ca-file"])
    );
    for text in
        [r#"10 days: "CN=member" of --peer-cert-file"#, r#"20 days: "CN=clients" of --trusted-ca-file"#]
    {
        assert!(problem(&found, "certificate", text).is_some(), "{found}");
    }
    assert!(printed(ports[2]).await.contains("the first certificate expires in 3 days (--cert-file)"));
    let series = r#"kelson_tls_certificate_expiry_timestamp_seconds{flag="cert-file"}"#;
    assert_eq!(metric(ports[2].client, series).await.cast_signed(), end(3).unix_timestamp());
    report_with(ports[0], "certificate", "member m2 expires in 3 days", false).await;

    // A certificate without its key is not loaded, so the previous one still expires.
    replace(&directory.join("cert-file"), pem_bundle(&[client_root.leaf(sound)]));
    tls_flags(directory, "peer-", &root.leaf(sound), std::slice::from_ref(&root));
    let found = report_when(ports[2], "the new peer certificate", |it| {
        problem(it, "certificate", "--peer-cert-file").is_none()
    })
    .await;
    assert!(problem(&found, "certificate", "expires in 3 days").is_some(), "{found}");

    let bundle = [client_root.clone(), client_root.reissued(lasting(1000))];
    tls_flags(directory, "", &client_root.leaf(lasting(-3)), &bundle);
    for ports in ports {
        report_with(ports, "certificate", "member m2 expired 2 days ago", true).await;
    }
    tls_flags(directory, "", &client_root.leaf(sound), &bundle);
    for ports in ports {
        report_without(ports, "certificate").await;
    }
}

#[tokio::test]
async fn the_last_spare_voter_is_missed_and_a_lost_quorum_is_not_blamed_on_the_survivor() {
    let cluster = Cluster::start().await;
    let survivor = cluster.ports[0];
    report_when(survivor, "the reports of both peers, and no risk", |found| {
        (0..3).all(|at| found["members"][at]["version"].is_string())
            && problem(found, "quorum_at_risk", "").is_none()
    })
    .await;
    cluster.daemons[2].signal(libc::SIGKILL);
    report_with(survivor, "quorum_at_risk", "Only 2 of 3 voters", false).await;
    cluster.daemons[1].signal(libc::SIGKILL);
    let report = report_with(survivor, "no_quorum", "reaches only 1 of 3 voters", true).await;
    assert_eq!(problem(&report, "quorum_at_risk", ""), None);
    assert_eq!(problem(&report, "no_quorum", "Either the others are down"), Some(&report["problems"][0]));
    let text = printed(survivor).await;
    assert!(!text.contains("Repair") && !text.contains("other member"), "{text}");
    // A firewall that rejects the survivor's connections would look the same from there.
    assert!(!text.contains("lost its quorum") && !text.contains("lost-quorum.md"), "{text}");
}
