//! What a report says.

use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_proto::etcdserverpb::watch_client::WatchClient;
use serde_json::json;

use super::*;

#[tokio::test]
async fn keys_and_writes_are_broken_down_by_prefix() {
    let member = Member::start(&[]).await;
    for number in 0..40 {
        put(&member.channel, format!("/registry/pods/{number}").as_bytes(), vec![0; 1000]).await;
    }
    member.put("/registry/leases/a").await;
    member.put(HOSTILE_KEY).await;
    member.put("plain").await;

    let top = report_when(member.ports, "a sample of all writes", |it| it["writes"]["count"] == 43).await;
    // `/registry/` has nearly everything, so its children stand in for it.
    let names = json!(["/registry/pods/", HOSTILE_TEXT, "/registry/leases/", "plain"]);
    assert_eq!(column(&top["keys"]["rows"], "name"), names);
    assert_eq!(column(&top["keys"]["rows"], "count"), json!([40, 1, 1, 1]));
    assert!((40_000..44_000).contains(&top["keys"]["rows"][0]["bytes"].as_u64().unwrap()));
    let hottest = top["writes"]["rows"][0]["name"].as_str().unwrap();
    assert!(hottest.starts_with("/registry/"), "{top}");
    assert_eq!(top["key_count"], 43);
    let is_busy =
        |point: &Value| point["writes"].as_f64() > Some(0.0) && point["write_p99_us"].as_u64() > Some(0);
    assert!(top["requests"].as_array().unwrap().iter().any(is_busy), "{top}");

    let pods = &report(member.ports, "?prefix=/registry/pods/").await["keys"];
    assert_eq!((pods["rows"].as_array().unwrap().len(), &pods["other_count"]), (30, &json!(10)));
    for query in ["%5Cq", &"k".repeat(1025)] {
        assert_eq!(get(member.ports.client, &format!("/status/json?prefix={query}")).await.0, 400);
    }

    let text = member.command(&["--prefix", HOSTILE_TEXT]).await.stdout;
    // A busy machine makes some puts slow, and that list has all keys.
    let text = text.split("Slow requests").next().unwrap();
    assert!(text.contains(&format!("{HOSTILE_TEXT}k\n")) && !text.contains("/registry/"), "{text}");
    let printed: Value = serde_json::from_str(&member.command(&["-w", "json"]).await.stdout).unwrap();
    assert_eq!(printed["keys"], top["keys"]);
}

#[tokio::test]
async fn printable_utf8_in_a_key_is_shown_as_text() {
    let member = Member::start(&[ALL_SLOW]).await;
    member.put("café/\u{202e}").await;
    let shown = report(member.ports, "?prefix=caf%C3%A9/").await;
    let key = r"café/\xe2\x80\xae";
    assert_eq!(column(&shown["keys"]["rows"], "name"), json!([key]));
    let content = shown["slow_requests"]["recent"][0]["content"].as_str().unwrap();
    assert!(content.contains(key), "{content}");
    let text = member.command(&["--prefix", "café/"]).await.stdout;
    assert!(text.contains(key), "{text}");
}

#[tokio::test]
async fn a_slow_request_is_logged_and_listed_with_its_client_key_and_sizes() {
    let member = Member::start(&[ALL_SLOW]).await;
    member.put(HOSTILE_KEY).await;
    let range = pb::RangeRequest { key: "<".into(), range_end: "=".into(), limit: 5, ..Default::default() };
    let response = KvClient::new(member.channel.clone()).range(range).await.unwrap();
    let response_bytes = prost::Message::encoded_len(response.get_ref());
    let listed = report(member.ports, "").await["slow_requests"]["recent"].take();
    let put = format!("key:\"{HOSTILE_TEXT}k\" value_size:{}", VALUE.len());
    assert_eq!(column(&listed, "content"), json!([r#"key:"<" range_end:"=" limit:5"#, put]));
    assert_eq!(
        (&listed[0]["request_bytes"], &listed[0]["response_bytes"]),
        (&json!(8), &json!(response_bytes))
    );
    assert!(listed[0]["remote"].as_str().unwrap().starts_with("127.0.0.1:"));

    enable_auth(&member.channel).await;
    let log = member.daemon.stop().await;
    let line = |rpc: &str| log.iter().find(|line| line["response type"] == rpc).expect(rpc);
    for (logged, field) in [
        ("remote", "remote"),
        ("request content", "content"),
        ("request size", "request_bytes"),
        ("response size", "response_bytes"),
    ] {
        assert_eq!(line("/etcdserverpb.KV/Range")[logged], listed[0][field]);
    }
    assert_eq!(line("/etcdserverpb.Auth/UserAdd")["request size"], Value::Null);
    assert!(!json!(log).to_string().contains("a-secret"));
}

#[tokio::test]
async fn a_watcher_whose_client_does_not_read_is_listed() {
    let member = Member::start(&[]).await;
    let create = pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest {
        key: "/w/".into(),
        range_end: "/w0".into(),
        ..Default::default()
    });
    let requests = tokio_stream::once(pb::WatchRequest { request_union: Some(create) });
    // On a connection of its own, whose window it fills.
    let mut client = WatchClient::new(client(member.ports).await).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(requests).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    // More than the client's window, the server's buffer and the send queue hold together.
    for _ in 0..16 {
        put(&member.channel, b"/w/k", vec![0; 1 << 20]).await;
    }
    let is_blocked = |it: &Value| it["watchers"]["slowest"][0]["is_blocked"] == true;
    let found = report_when(member.ports, "a blocked watcher", is_blocked).await;
    let watcher = &found["watchers"]["slowest"][0];
    assert_eq!(watcher["range"], r#"key:"/w/" range_end:"/w0""#);
    assert!((1..16).contains(&watcher["revisions_behind"].as_u64().unwrap()), "{watcher}");
    assert!(watcher["remote"].as_str().unwrap().starts_with("127.0.0.1:"));

    let mut events = 0;
    while events < 16 {
        events += responses.message().await.unwrap().unwrap().events.len();
    }
    let problems = found["problems"].to_string();
    assert!(problems.contains("make it read faster"), "{problems}");
    report_when(member.ports, "no slow watcher", |it| it["watchers"]["slow"] == 0).await;
}

#[tokio::test]
async fn backups_the_quota_and_alarms_are_reported() {
    let member =
        Member::start(&["--auto-backup-dir=SCRATCH/backups", "--quota-backend-bytes=50000000"]).await;
    let mut maintenance = MaintenanceClient::new(member.channel.clone());
    let mut blobs = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    while blobs.message().await.unwrap().is_some() {}
    // A disk with little free space refuses the backup.
    let is_tried =
        |it: &Value| it["backup"]["scheduled_time_ms"].is_u64() || it["backup"]["scheduled_failures"] != 0;
    let found = report_when(member.ports, "a scheduled backup", is_tried).await;
    assert_eq!(found["backup"]["snapshot"]["revision"], 1);
    assert_eq!(found["database"]["quota_bytes"], 50_000_000);

    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: u64::from_str_radix(found["member_id"].as_str().unwrap(), 16).unwrap(),
        alarm: pb::AlarmType::Nospace.into(),
    };
    maintenance.alarm(alarm).await.unwrap();
    assert_eq!(column(&report(member.ports, "").await["alarms"], "alarm"), json!(["NOSPACE"]));
    let text = member.command(&[]).await.stdout;
    assert!(text.starts_with("FAULT     NOSPACE alarm of member m"), "{text}");
}

#[tokio::test]
async fn every_member_sees_the_role_version_and_lag_of_the_others_even_without_a_quorum() {
    let cluster = Cluster::start().await;
    let (ports, mut daemons) = (cluster.ports, Vec::from(cluster.daemons));
    for ports in ports {
        let healthy = report_when(ports, "a healthy cluster", |it| {
            let roles = column(&it["members"], "role").to_string();
            column(&it["members"], "lag_entries") == json!([0, 0, 0])
                && column(&it["members"], "name") == json!(["m0", "m1", "m2"])
                && (roles.matches("leader").count(), roles.matches("follower").count()) == (1, 2)
                && it["problems"] == json!([])
        })
        .await;
        assert_eq!(column(&healthy["members"], "version"), json!(vec![env!("CARGO_PKG_VERSION"); 3]));
    }

    daemons.pop().unwrap().stop().await;
    let channel = client(ports[0]).await;
    for _ in 0..5 {
        put(&channel, b"k", Vec::new()).await;
    }
    let degraded = report_when(ports[0], "one member down", |it| {
        column(&it["problems"], "kind") == json!(["unreachable", "quorum_at_risk"])
            && it["problems"][0]["parts"]["symptom"] == "Member m2 is unreachable: the connection is refused."
    })
    .await;
    assert!(degraded["members"][2]["lag_entries"].as_u64() >= Some(5), "{degraded}");

    drop(daemons.pop());
    report_when(ports[0], "no leader", |it| {
        [&it["problems"][0]["kind"], &it["problems"][1]["kind"]] == ["no_quorum", "no_leader"]
            && it["problems"][0]["is_critical"] == true
    })
    .await;
    let endpoints = format!("127.0.0.1:{},127.0.0.1:{}", ports[2].client, ports[0].client);
    let text = run(&["status"], &[("ETCDCTL_ENDPOINTS", &endpoints)]).await.stdout;
    assert!(text.starts_with("FAULT     No quorum") && text.contains("\nFAULT     No leader"), "{text}");
}
