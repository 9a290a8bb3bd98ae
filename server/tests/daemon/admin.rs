//! `docs/reference/differences.md`: what the commands that administer a cluster do beyond etcdctl, and how
//! they fail. `e2e/etcdctl/test_admin.py` compares their output with that of etcdctl.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kelson_launcher::client::single;
use kelson_launcher::membership::{added_id, initial_cluster, unused_url};
use kelson_launcher::{Cluster, Page, eventually, outcome};
use kelson_proto::etcdserverpb::RangeRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::keys::{Running, cluster};
use super::process::{Ended, run};
use crate::KELSON;

/// The flag with which a member accepts a change without first being connected for 5 s.
const LENIENT: &str = "--strict-reconfig-check=false";

/// Runs `line` against `endpoints`. Unless the line has a time limit, it has one that a loaded machine does
/// not reach.
async fn kelson(line: &str, endpoints: &str) -> Ended {
    let variables = [("ETCDCTL_ENDPOINTS", endpoints), ("ETCDCTL_COMMAND_TIMEOUT", "50s")];
    run(&Vec::from_iter(line.split(' ')), &variables).await
}

/// Returns the output of `line`, which must succeed.
async fn succeeds(line: &str, endpoints: &str) -> String {
    let ended = kelson(line, endpoints).await;
    assert_eq!(ended.code, Some(0), "{line}: {}", ended.stderr);
    ended.stdout
}

/// Returns the output of `line`, which is repeated until it succeeds.
async fn succeeds_eventually(line: &str, endpoints: &str) -> String {
    let attempt = async || Some(kelson(line, endpoints).await).filter(|ended| ended.code == Some(0));
    eventually(line, attempt).await.stdout
}

/// Checks that `line` fails with a message that has `words`.
async fn fails(line: &str, endpoints: &str, words: &str) {
    let Ended { code, stderr, .. } = kelson(line, endpoints).await;
    assert!(code == Some(1) && stderr.contains(words), "{line}: {stderr}");
}

/// Starts three members with `flags`, after `adjust` has changed their settings. Returns once each has
/// published its name.
async fn three(flags: &[&str], adjust: impl Fn(&mut Cluster)) -> Cluster {
    Cluster::start(|| {
        let scratch = tempfile::tempdir().expect("a scratch directory");
        let mut cluster = Cluster::new(Path::new(KELSON), scratch, 3, flags);
        cluster.health = kelson_launcher::Health::ListsNames;
        adjust(&mut cluster);
        cluster
    })
    .await
}

/// Runs `script` in a shell in which `kelson` calls `endpoint`. Returns its output, or its error.
fn shell(script: &str, endpoint: &str) -> Result<String, String> {
    let mut shell = kelson_launcher::command("sh");
    shell.args(["-ec", &format!("kelson() {{ '{KELSON}' \"$@\"; }}\n{script}")]);
    outcome(shell.envs([("ETCDCTL_ENDPOINTS", endpoint), ("ETCDCTL_COMMAND_TIMEOUT", "50s")]))
}

#[tokio::test]
async fn a_repeated_removal_by_name_spares_the_replacement() {
    let mut cluster = three(&[LENIENT], |_| ()).await;
    let (endpoint, peer_url) = (cluster.endpoint(0).to_owned(), cluster[2].peer_url.clone());
    let old = cluster.client(2).member_id().await;
    fails("member remove m2", &endpoint, &format!("`kelson member remove {old:x}`")).await;
    cluster[2].stop().await;
    let removed = succeeds_eventually("member remove m2", &endpoint).await;
    assert!(removed.starts_with(&format!("Member {old:16x} removed")), "{removed}");
    fails("member remove m2", &endpoint, "member not found").await;

    let added = cluster.client(0).add_voter(&[&peer_url]).await.unwrap();
    cluster[2].wipe();
    cluster[2].initial_cluster = initial_cluster(&added, "m2");
    cluster[2].flags.push("--initial-cluster-state=existing".to_owned());
    cluster.spawn(2);
    cluster.wait_until_healthy().await;
    let by_id = format!("member remove {:x}", added_id(&added));
    for word in ["m2", &peer_url] {
        for via in [0, 2] {
            fails(&format!("member remove {word}"), cluster.endpoint(via), &by_id).await;
        }
    }
    assert_eq!(cluster.client(0).member_list().await.members.len(), 3);
    succeeds(&by_id, &endpoint).await;
    assert_eq!(cluster[2].ended().await.code(), Some(0));
}

/// Without a status report, which etcd does not serve either, only the witness's peer port shows that it
/// runs.
#[tokio::test]
async fn a_witness_is_removed_by_name_only_once_it_is_down() {
    for flag in ["--enable-status-page=true", "--enable-status-page=false"] {
        let mut cluster = three(&[LENIENT, flag], |cluster| cluster[2].is_witness = true).await;
        let endpoint = cluster.endpoint(0).to_owned();
        fails("member remove m2", &endpoint, "m2 responds").await;
        let note = kelson("defrag --cluster", &endpoint).await.stderr;
        assert!(note.contains("m2 advertises no client URL"), "{note}");
        cluster[2].stop().await;
        succeeds_eventually("member remove m2", &endpoint).await;
    }
}

#[tokio::test]
async fn a_member_that_only_its_peers_reach_responds_and_a_frozen_one_does_not() {
    let elsewhere = format!("--advertise-client-urls={}", unused_url());
    let cluster =
        three(&[LENIENT, "--worker-threads=2"], |cluster| cluster[2].flags.push(elsewhere.clone())).await;
    fails("member remove m2", cluster.endpoint(0), "m2 responds").await;
    cluster[2].signal(libc::SIGSTOP);
    let both = format!("{},{}", cluster.endpoint(0), cluster.endpoint(2));
    // A removal that has timed out can still take effect, so the member list decides.
    eventually("the removal", async || {
        kelson("member remove m2 --command-timeout=4s", &both).await;
        let list = kelson("member list", &both).await;
        list.code == Some(0) && list.stdout.lines().count() == 2
    })
    .await;
}

#[tokio::test]
async fn a_name_that_is_another_members_id_is_refused() {
    let mut cluster = cluster(1, &[LENIENT]).await;
    let (endpoint, url) = (cluster.endpoint(0).to_owned(), unused_url());
    let id = added_id(&cluster.client(0).add_learner(&[&url]).await.unwrap());
    cluster.kill(0);
    cluster[0].name = format!("{id:x}");
    cluster.spawn(0);
    eventually("the new name", async || {
        kelson("member list", &endpoint).await.stdout.contains(&format!("started, {id:x},"))
    })
    .await;
    for command in ["member remove", "member promote", "member update --peer-urls=http://a:1", "move-leader"]
    {
        fails(&format!("{command} {id:x}"), &endpoint, "fits several members").await;
    }
    succeeds(&format!("member remove {url}/"), &endpoint).await;
    assert_eq!(cluster.client(0).member_list().await.members.len(), 1);
}

#[tokio::test]
async fn move_leader_finds_the_leader_also_with_auth() {
    let cluster = three(&["--bcrypt-cost=4"], |_| ()).await;
    let mut ids = Vec::new();
    for index in 0..3 {
        ids.push(cluster.client(index).member_id().await);
    }
    cluster.client(0).enable_auth("secret").await;
    succeeds_eventually("move-leader m0 --user=root:secret", cluster.endpoint(0)).await;
    for (to, via) in [(1, 2), (2, 2), (0, 2)] {
        let line = format!("move-leader m{to} --user=root:secret");
        let moved = succeeds_eventually(&line, cluster.endpoint(via)).await;
        assert!(moved.ends_with(&format!(" to {:x}\n", ids[to])), "{moved}");
    }
}

#[tokio::test]
async fn with_auth_a_learner_among_the_endpoints_is_passed_over() {
    let mut cluster = cluster(1, &[LENIENT, "--bcrypt-cost=4"]).await;
    cluster.push(&["--initial-cluster-state=existing"]);
    let added = cluster.client(0).add_learner(&[&cluster[1].peer_url]).await.unwrap();
    cluster[1].initial_cluster = initial_cluster(&added, "m1");
    cluster.client(0).enable_auth("secret").await;
    cluster.spawn(1);
    eventually("the learner to require a user", async || {
        kelson("endpoint status", cluster.endpoint(1)).await.stderr.contains("user name is empty")
    })
    .await;
    let endpoints = [1, 1, 1, 0].map(|index| cluster.endpoint(index)).join(",");
    for _ in 0..5 {
        assert_eq!(succeeds("user list --user=root:secret", &endpoints).await, "root\n");
    }
}

#[tokio::test]
async fn the_manuals_example_frees_the_history_and_can_be_repeated() {
    let cluster = cluster(1, &[]).await;
    let client = cluster.client(0);
    let (old, current) = (client.put("k", "old").await, client.put("k", "new").await);
    let page = Page::new(include_str!("../../../docs/reference/differences.md"), "sh");
    for _ in 0..2 {
        let printed = shell(page.block("Client commands 1"), cluster.endpoint(0)).unwrap();
        assert!(printed.contains(&format!("compacted revision {current}\n")), "{printed}");
    }
    let request = RangeRequest { revision: old, ..single("k") };
    assert!(client.range(request).await.unwrap_err().message().contains("compacted"));
    fails(&format!("compact {current}"), cluster.endpoint(0), "has been compacted").await;
}

#[tokio::test]
async fn defrag_outlasts_its_timeout_and_takes_one_member_at_a_time() {
    let slow = |cluster: &mut Cluster| {
        cluster[1].environment.insert("GOFAIL_FAILPOINTS", "defragBeforeRename=sleep(2500)".to_owned());
    };
    let cluster = three(&["--worker-threads=2"], slow).await;
    cluster.client(0).put("k", "v").await;
    // On a loaded machine, the short time limit can end a connection.
    let attempt =
        async || shell("kelson defrag --cluster --command-timeout=2s 2>&1", cluster.endpoint(0)).ok();
    let printed = eventually("the defragmentation", attempt).await;
    let lines: Vec<_> = printed.lines().collect();
    assert_eq!(lines.len(), 6, "{printed}");
    for (number, pair) in (1..).zip(lines.chunks(2)) {
        let url = pair[0].split(' ').nth(1).unwrap();
        assert_eq!(pair[0], format!("Defragmenting {url} ({number} of 3)"));
        let took = pair[1].strip_prefix(&format!("Finished defragmenting etcd member[{url}]. took "));
        let is_long = took.unwrap().trim_end_matches('s').parse().is_ok_and(|seconds: f64| seconds >= 2.5);
        assert!(is_long || !url.ends_with(cluster.endpoint(1)), "{printed}");
    }
}

/// Relays connections to `endpoint`. It breaks the first one whose client sends `marker`, once the member has
/// received that. Returns its address, and how often clients have sent `marker`.
async fn relay(
    endpoint: &str,
    marker: &'static [u8],
) -> (String, Arc<AtomicUsize>, tokio::task::JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (address, count) = (listener.local_addr().expect("bound").to_string(), Arc::new(AtomicUsize::new(0)));
    let (target, counted) = (endpoint.trim_start_matches("http://").to_owned(), count.clone());
    let serve = async move |mut client: TcpStream| {
        let mut member = TcpStream::connect(&target).await?;
        let ((mut requests, mut to_client), (mut responses, mut to_member)) =
            (client.split(), member.split());
        let forward = async {
            let mut sent = Vec::new();
            loop {
                let start = sent.len();
                if requests.read_buf(&mut sent).await? == 0 {
                    return Ok(0);
                }
                let is_marked = sent[start.saturating_sub(marker.len() - 1)..]
                    .windows(marker.len())
                    .any(|bytes| bytes == marker);
                let is_first = is_marked && counted.fetch_add(1, Ordering::SeqCst) == 0;
                to_member.write_all(&sent[start..]).await?;
                if is_first {
                    return Ok(0);
                }
            }
        };
        tokio::select! {
            biased;
            ended = forward => ended,
            ended = tokio::io::copy(&mut responses, &mut to_client) => ended,
        }
    };
    let mut task = tokio::task::JoinSet::new();
    task.spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((client, _)) = listener.accept().await {
            let serve = serve.clone();
            connections.spawn(async move { serve(client).await });
        }
    });
    (address, count, task)
}

#[tokio::test]
async fn a_read_is_repeated_after_a_broken_connection_and_a_change_is_not() {
    let cluster = cluster(1, &[LENIENT, "--bcrypt-cost=4"]).await;
    for line in [
        "put marker v",
        "del marker",
        "member add m --learner --peer-urls=http://127.0.0.1:1,unix://marker",
        "user add marker:hunter2",
        "user grant-role marker root",
        "user delete marker",
        "role add marker",
        "role grant-permission r read marker",
        "downgrade enable marker",
    ] {
        let (address, count, _relay) = relay(cluster.endpoint(0), b"marker").await;
        fails(line, &address, "the change may have taken effect").await;
        assert_eq!(count.load(Ordering::SeqCst), 1, "{line}");
    }
    let (address, count, _relay) = relay(cluster.endpoint(0), b"marker").await;
    succeeds("get marker", &address).await;
    assert_eq!(count.load(Ordering::SeqCst), 2);
    let refused = kelson("role delete missing", cluster.endpoint(0)).await.stderr;
    assert!(refused.ends_with("role name not found\n"), "{refused}");
}

#[tokio::test]
async fn without_a_quorum_a_command_says_that_there_is_no_leader() {
    let mut cluster = three(&[], |_| ()).await;
    cluster.client(0).put("k", "v").await;
    cluster.kill(1);
    cluster[2].signal(libc::SIGSTOP);
    let endpoint = cluster.endpoint(0);
    let says = async |line: &str, words: &[&str]| {
        eventually(line, async || {
            let ended = kelson(&format!("{line} --command-timeout=1s"), endpoint).await;
            assert_eq!(ended.code, Some(1), "{line}");
            words.iter().all(|words| ended.stderr.contains(words))
        })
        .await;
    };
    says("get k", &["there is no leader"]).await;
    says("member list", &["there is no leader"]).await;
    says("endpoint health", &["is unhealthy", "there is no leader"]).await;
    says("lease grant 60", &["there is no leader", "may have taken effect"]).await;

    // What needs no quorum works, and the frozen endpoint leaves time for it.
    let both = format!("{},{endpoint}", cluster.endpoint(2));
    assert_eq!(succeeds_eventually("get k --consistency=s --command-timeout=2s", &both).await, "k\nv\n");
    assert!(succeeds("endpoint status", endpoint).await.contains("etcdserver: no leader"));
    assert_eq!(succeeds("member list --consistency=s", endpoint).await.lines().count(), 3);
}

#[tokio::test]
async fn keep_alive_moves_to_another_member_and_ends_with_its_lease() {
    let mut cluster = three(&["--worker-threads=2"], |_| ()).await;
    let follower = (cluster.leader(0).await + 1) % 3;
    let other = (follower + 1) % 3;
    let id = cluster.client(other).grant(24).await;
    let renewed = format!("lease {id:016x} keepalived with TTL(24)");
    // Only one of the two endpoints runs at a time.
    cluster.kill(other);
    cluster.wait_until_healthy().await;
    let endpoints = [follower, other].map(|index| cluster.endpoint(index));
    let mut keeping = Running::start(&format!("lease keep-alive {id:x}"), &endpoints);
    assert_eq!(keeping.line().await.as_ref(), Some(&renewed));
    cluster.spawn(other);
    cluster.wait_until_healthy().await;
    cluster.kill(follower);
    assert_eq!(keeping.line().await.as_ref(), Some(&renewed));
    succeeds_eventually(&format!("lease revoke {id:x}"), cluster.endpoint(other)).await;
    let last = eventually("the end", async || keeping.line().await.filter(|line| *line != renewed)).await;
    assert_eq!(last, format!("lease {id:016x} expired or revoked."));
    assert_eq!(keeping.line().await, None);
    assert_eq!(keeping.close().await, (Some(0), String::new()));
}

#[tokio::test]
async fn keep_alive_fails_after_a_ttl_without_a_renewal() {
    let mut cluster = cluster(1, &[]).await;
    let mut keeping = eventually("a renewal", async || {
        let id = cluster.client(0).grant(3).await;
        let mut keeping = Running::start(&format!("lease keep-alive {id:x}"), &[cluster.endpoint(0)]);
        keeping.line().await?.contains("keepalived").then_some(keeping)
    })
    .await;
    cluster.kill(0);
    while keeping.line().await.is_some() {}
    let (code, error) = keeping.close().await;
    assert!(code == Some(1) && error.contains("the lease may have expired"), "{error}");
}

#[tokio::test]
async fn each_command_reads_its_own_lines_of_passwords() {
    let cluster = cluster(1, &["--bcrypt-cost=4"]).await;
    let run = |script| shell(script, cluster.endpoint(0));
    let script = r"printf '%s\n' r00t r00t 'two words' new new r00t | {
        kelson user add root; kelson user add app --interactive=false; kelson auth enable
        kelson user passwd root --user root; }
        kelson user get app --user 'app:two words'; kelson user list --user root:new";
    assert!(run(script).unwrap().ends_with("Password updated\nUser: app\nRoles:\napp\nroot\n"));
    assert!(run("echo once | kelson user add x").unwrap_err().contains("--interactive=false"));
    let empty = run("kelson user passwd root --interactive=false --user root:new < /dev/null");
    assert!(empty.unwrap_err().contains("the password is empty"));
}

#[tokio::test]
async fn no_message_has_a_password() {
    let cluster = cluster(1, &["--bcrypt-cost=4"]).await;
    cluster.client(0).enable_auth("right").await;
    for line in [
        "user add app:hunter2",
        "user add :hunter2 --user=root:right",
        "user add root:hunter2 --user=root:right",
        "user add app hunter2",
        "user add app -hunter2",
        "user add app --new-user-pasword=hunter2",
        "user passwd app hunter2",
        "user passwd app:hunter2",
        "user app:hunter2",
        "user list --user=root:hunter2",
        "user list -uroot:hunter2",
        "user list ---password=hunter2",
        "user list --user root hunter2",
        "endpoint health -w json --user=root:hunter2",
        "endpoint status --endpoints=http://root:hunter2@127.0.0.1:1 --dial-timeout=1ms",
        "member list --endpoints=ftp://root:hunter2@host:1",
    ] {
        let ended = kelson(line, cluster.endpoint(0)).await;
        let printed = ended.stdout + &ended.stderr;
        assert!(ended.code != Some(0) && !printed.contains("hunter2"), "{line}: {printed}");
    }
}

#[tokio::test]
async fn without_a_status_report_a_member_that_only_its_peers_reach_is_not_removed_by_name() {
    let elsewhere = format!("--advertise-client-urls={}", unused_url());
    let cluster = three(&[LENIENT, "--enable-status-page=false"], |cluster| {
        cluster[2].flags.push(elsewhere.clone());
    })
    .await;
    fails("member remove m2", cluster.endpoint(0), "m2 responds").await;
}

/// The command waits for the frozen member for longer than its token lives.
#[tokio::test]
async fn a_change_that_is_refused_for_its_token_is_sent_again_after_a_login() {
    let cluster = three(&[LENIENT, "--auth-token-ttl=3", "--bcrypt-cost=4"], |_| ()).await;
    let endpoint = cluster.endpoint(0);
    for line in ["user add root:secret", "auth enable"] {
        succeeds(line, endpoint).await;
    }
    cluster[2].signal(libc::SIGSTOP);
    succeeds_eventually("--user=root:secret put elected yes", endpoint).await;
    let line = "--user=root:secret member remove m2 --command-timeout=20s";
    succeeds(line, endpoint).await;
}

#[tokio::test]
async fn a_read_outlasts_the_restart_of_its_only_endpoint() {
    let mut cluster = three(&[], |_| ()).await;
    succeeds("put key value", cluster.endpoint(0)).await;
    cluster.kill(1);
    cluster.kill(2);
    let endpoint = cluster.endpoint(0).to_owned();
    let reads =
        r#"grpc_server_started_total{grpc_type="unary",grpc_service="etcdserverpb.KV",grpc_method="Range"}"#;
    let before = cluster[0].metric(reads).await;
    let restart = async {
        eventually("the read", async || cluster[0].metric(reads).await > before).await;
        cluster.kill(0);
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        cluster.spawn_all();
    };
    let (printed, ()) = tokio::join!(succeeds("get key", &endpoint), restart);
    assert_eq!(printed, "key\nvalue\n");
}

#[tokio::test]
async fn fields_are_printed_and_only_the_endpoint_commands_read_etcdctl_cluster() {
    let cluster = three(&[], |_| ()).await;
    let endpoint = cluster.endpoint(0);
    let id = cluster.client(0).member_id().await;
    for (line, field) in [
        ("endpoint status", format!("\"MemberID\" : {id}\n\"Revision\" : 1\n")),
        ("endpoint health", "\"Health\" : true\n".to_owned()),
        ("endpoint hashkv", "\"HashRevision\" : 1\n\n".to_owned()),
        ("member list --hex", format!("\"ID\" : {id:x}\n\"Name\" : \"m0\"\n")),
        ("lease grant 600", "\"TTL\" : 600\n".to_owned()),
        ("role add r", "\"RaftTerm\" : ".to_owned()),
        ("role list", "\"Roles\" : \"r\"\n".to_owned()),
    ] {
        let output = succeeds_eventually(&format!("{line} -w fields"), endpoint).await;
        assert!(output.contains(&field), "{line}: {output}");
    }
    for (line, lines) in [("endpoint status", 3), ("endpoint status --cluster=false", 1), ("defrag", 1)] {
        let output = shell(&format!("export ETCDCTL_CLUSTER=true; kelson {line}"), endpoint).unwrap();
        assert_eq!(output.lines().count(), lines, "{line}: {output}");
    }
}
