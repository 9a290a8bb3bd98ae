//! Who loads the cluster: the heaviest clients, and the prefixes that are read most.

use kelson_launcher::client::{between, request_op, single, with_metadata};
use kelson_launcher::watching::{Watching, on_key};

use super::browser::Browser;
use super::*;

const VALUE_BYTES: u64 = 1 << 20;

/// A load is the mean over at most this time.
const LOAD_SECONDS_MAX: u64 = 60;

fn large_value() -> Vec<u8> {
    vec![b'v'; VALUE_BYTES as usize]
}

#[tokio::test]
async fn kelson_status_shows_the_clients_and_the_reads_of_every_member() {
    let cluster = Cluster::start().await;
    cluster.leader().await;
    put(&client(cluster.ports[0]).await, b"/large/k", large_value()).await;
    let reader = Client::from(client(cluster.ports[2]).await);
    let endpoint = format!("--endpoints=127.0.0.1:{}", cluster.ports[0].client);
    let status = async |format| run(&["status", &endpoint, "-w", format], &[]).await.stdout;
    let first_row = |text: &str, header: &str| {
        let mut lines = text.lines().skip_while(|line| !line.contains(header));
        lines.nth(1).unwrap_or_default().to_owned()
    };
    eventually("the reader of m2 at the top of both tables", async || {
        reader.range(between("/large/", "/large0")).await.ok()?;
        let text = status("simple").await;
        println!("{text}");
        let reads = first_row(&text, "READS/S");
        (first_row(&text, "LOAD/S").contains(" m2 ") && reads.contains(" m2 ") && reads.ends_with("/large/"))
            .then_some(())
    })
    .await;
    eventually("the loads in JSON", async || {
        let printed: Value = serde_json::from_str(&status("json").await).unwrap();
        column(&printed["loads"], "error") == json!([null, null, null])
            && printed["loads"][2]["clients"]["heaviest"][0]["remote"] == "127.0.0.1"
    })
    .await;

    cluster.daemons[2].signal(libc::SIGSTOP);
    let text = status("simple").await;
    assert!(text.contains("The clients of m2 are not shown: "), "{text}");
}

#[tokio::test]
async fn a_member_whose_advertised_url_does_not_respond_is_found_among_the_endpoints() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let advertised = format!("--advertise-client-urls=http://{}", silent.local_addr().unwrap());
    let ports = [(); 3].map(|()| Ports::free());
    let cluster = Cluster::start_with(ports, ports.map(|ports| ports.peer), |at, flags| {
        flags.extend((at == 2).then(|| advertised.clone()));
    })
    .await;
    cluster.leader().await;
    let [first, _, last] = ports.map(|ports| format!("127.0.0.1:{}", ports.client));
    for (endpoints, error) in
        [(first.clone(), json!("no response within 3s")), (format!("{first},{last}"), Value::Null)]
    {
        eventually(&endpoints, async || {
            let printed = run(&["status", "--endpoints", &endpoints, "-w", "json"], &[]).await.stdout;
            column(&serde_json::from_str::<Value>(&printed).unwrap()["loads"], "error")
                == json!([null, null, error])
        })
        .await;
    }
}

#[tokio::test]
async fn streams_count_for_the_user_that_has_opened_them() {
    let member = Member::start(&[]).await;
    let client = Client::from(member.channel.clone());
    for name in ["lister", "watcher"] {
        let request = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: PASSWORD.to_owned(),
            ..Default::default()
        };
        client.auth().user_add(request).await.expect("a new user");
        let (user, role) = (name.to_owned(), "root".to_owned());
        client.auth().user_grant_role(pb::AuthUserGrantRoleRequest { user, role }).await.expect("a grant");
    }
    for _ in 0..8 {
        put(&member.channel, b"/large/k", large_value()).await;
    }
    client.enable_auth(PASSWORD).await;
    let log_in = async |name| client.log_in(name, PASSWORD).await.expect("a token");
    // Each user receives 16 values. The calls alone count for a few KiB.
    let load_min = 8 * VALUE_BYTES / LOAD_SECONDS_MAX;
    let (lister, watcher) = (log_in("lister").await, log_in("watcher").await);
    let user = format!("--user=root:{PASSWORD}");
    let printed =
        async || serde_json::from_str::<Value>(&member.command(&[&user, "-w", "json"]).await.stdout).unwrap();
    let load_of = |report: &Value, user: &str| {
        let mut clients = report["clients"]["heaviest"].as_array().unwrap().iter();
        clients.find(|it| it["user"] == user).and_then(|it| it["load_bytes_per_second"].as_u64())
    };

    for _ in 0..2 {
        let mut watching = Watching::open_with(&client, Some(("token", &watcher)));
        watching.created(pb::WatchCreateRequest { start_revision: 1, ..on_key("/large/k") }).await;
        watching.events(8).await;
    }
    let report = printed().await;
    assert!(load_of(&report, "watcher") >= Some(load_min), "{}", report["clients"]);

    for _ in 0..16 {
        let request = with_metadata(single("/large/k"), Some(("token", &lister)));
        let mut chunks = client.kv().range_stream(request).await.expect("a stream").into_inner();
        while chunks.message().await.expect("a chunk").is_some() {}
    }
    let report = printed().await;
    assert!(load_of(&report, "lister") >= Some(load_min), "{}", report["clients"]);
    eventually("the streams among the reads", async || {
        let reads = printed().await["reads"].take();
        reads["count"] == 16 && reads["bytes"].as_u64().unwrap() / VALUE_BYTES == 16
    })
    .await;
}

#[tokio::test]
async fn the_page_shows_the_prefixes_that_are_read_most() {
    let member = Member::start(&[]).await;
    let client = Client::from(member.channel.clone());
    put(&member.channel, b"/large/k", large_value()).await;
    member.put(HOSTILE_KEY).await;
    for _ in 0..20 {
        client.get("/small/k").await;
    }
    client.range(between("/large/a", "/large0")).await.unwrap();
    let hostile = pb::RangeRequest { key: HOSTILE_KEY.into(), ..Default::default() };
    client.range(hostile).await.unwrap();
    let reads = report_when(member.ports, "all reads", |it| it["reads"]["count"] == 22).await["reads"].take();
    assert_eq!(column(&reads["rows"], "name"), json!(["/large/", "/small/", HOSTILE_TEXT]));
    assert_eq!(column(&reads["rows"], "count"), json!([1, 20, 1]));
    let below = report(member.ports, "?prefix=/small/").await["reads"].take();
    assert_eq!(column(&below["rows"], "name"), json!(["/small/k"]));

    if let Some(mut browser) = Browser::start().await {
        browser.open(&page_url(member.ports)).await;
        eventually("the read on the page", async || {
            client.get("/small/k").await;
            browser.evaluate("document.getElementById('reads').innerText.includes('/small/')").await == true
        })
        .await;
        browser.close().await;
    }
}

#[tokio::test]
async fn a_read_only_transaction_counts_as_a_read_of_its_ranges() {
    use pb::request_op::Request::{RequestPut, RequestRange};
    let member = Member::start(&[]).await;
    let client = Client::from(member.channel.clone());
    let has_rate = |report: &Value, of: &str| {
        report["requests"].as_array().unwrap().iter().any(|point| point[of].as_f64() > Some(0.0))
    };
    for _ in 0..20 {
        client.run(vec![RequestRange(between("/a/", "/a0")), RequestRange(single("/b/k"))]).await.unwrap();
    }
    let found =
        report_when(member.ports, "all reads", |it| it["reads"]["count"] == 20 && has_rate(it, "reads"))
            .await;
    let names = column(&found["reads"]["rows"], "name");
    assert!(names == json!(["/a/", "/b/"]) || names == json!(["/b/", "/a/"]), "{names}");
    assert!(!has_rate(&found, "writes"), "{found}");

    let writing = pb::TxnRequest {
        success: vec![request_op(RequestRange(single("/c/k")))],
        failure: vec![request_op(RequestPut(kelson_launcher::client::put("/c/k", "")))],
        ..Default::default()
    };
    client.txn(writing).await.unwrap();
    let found = report_when(member.ports, "the write", |it| has_rate(it, "writes")).await;
    assert!(!found["reads"].to_string().contains("/c/"), "{found}");
}

#[tokio::test]
async fn a_hot_key_is_named_beside_more_long_lists_than_the_table_has_rows() {
    let member = Member::start(&[]).await;
    let client = Client::from(member.channel.clone());
    for number in 0..12 {
        let key = format!("/list-{number}/k");
        put(&member.channel, key.as_bytes(), vec![0; 50_000]).await;
        client.get(&key).await;
    }
    for _ in 0..100 {
        client.get("/hot/k").await;
    }
    let found = report_when(member.ports, "all reads", |it| it["reads"]["count"] == 112).await;
    assert_eq!(found["reads"]["rows"][0]["name"], "/hot/");
    let printed = member.command(&[]).await.stdout;
    let mut table = printed.lines().skip_while(|line| !line.contains("READS/S"));
    assert!(table.nth(1).unwrap().ends_with("/hot/"), "{printed}");
}
