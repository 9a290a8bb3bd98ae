//! `docs/by-hand.md`: members that add themselves, and `kelson shrink`.

use std::path::PathBuf;

use kelson_launcher::eventually;
use kelson_launcher::http::{get, request};
use kelson_proto::etcdserverpb::cluster_client::ClusterClient;
use kelson_proto::etcdserverpb::{MemberAddRequest, MemberListRequest};

use crate::daemon::embedded::{read, write};
use crate::daemon::pki::{Certificate, sound, tls_flags, use_https};
use crate::daemon::process::{Daemon, Ended, Ports, run};

const READY: &str = "ready to serve client requests";
const SELF_ADD: &str = "--self-add";

/// The pods of a StatefulSet, which all have the first `founders` in `--initial-cluster`.
struct Pods {
    scratch: tempfile::TempDir,
    ports: [Ports; 4],
    founders: usize,
    tls: Vec<String>,
}

impl Pods {
    fn new(founders: usize) -> Self {
        let (scratch, root) = (tempfile::tempdir().expect("scratch space"), Certificate::root("root", sound));
        Self {
            tls: tls_flags(scratch.path(), "peer-", &root.leaf(sound), &[root]),
            ports: [(); 4].map(|()| Ports::free()),
            scratch,
            founders,
        }
    }

    fn volume(&self, pod: usize) -> PathBuf {
        self.scratch.path().join(pod.to_string())
    }

    fn client_url(&self, pod: usize) -> String {
        format!("http://127.0.0.1:{}", self.ports[pod].client)
    }

    fn peer_url(&self, pod: usize) -> String {
        format!("https://127.0.0.1:{}", self.ports[pod].peer)
    }

    fn start(&self, pod: usize, more: &[&str]) -> Daemon {
        Daemon::start(&self.flags(pod, more), &[])
    }

    fn flags(&self, pod: usize, more: &[&str]) -> Vec<String> {
        let mut flags = self.ports[pod].flags(&self.volume(pod));
        use_https(&mut flags, "peer-urls");
        let founders: Vec<_> =
            (0..self.founders).map(|pod| format!("m{pod}={}", self.peer_url(pod))).collect();
        flags.extend([
            format!("--name=m{pod}"),
            format!("--initial-cluster={}", founders.join(",")),
            "--self-heal".to_owned(),
        ]);
        flags.extend(self.tls.iter().cloned().chain(more.iter().map(|flag| (*flag).to_owned())));
        flags
    }

    async fn serving(&self, pod: usize, more: &[&str]) -> Daemon {
        let mut daemon = self.start(pod, more);
        daemon.line(READY).await;
        daemon
    }

    /// Starts three members one after the other, so that the first leads.
    async fn three(&self, more: &[&str]) -> [Daemon; 3] {
        [self.serving(0, more).await, self.serving(1, more).await, self.serving(2, more).await]
    }

    async fn ids(&self) -> Vec<u64> {
        let mut cluster = ClusterClient::connect(self.client_url(0)).await.expect("a member");
        let list = cluster.member_list(MemberListRequest { linearizable: true }).await;
        list.expect("a list").into_inner().members.iter().map(|member| member.id).collect()
    }

    async fn shrink(&self, pods: &[usize], timeout: &str) -> Ended {
        let urls: Vec<_> = pods.iter().map(|pod| self.peer_url(*pod)).collect();
        let (endpoint, urls) = (self.client_url(0), urls.join(","));
        run(&["shrink", "--endpoints", &endpoint, "--peer-urls", &urls, "--timeout", timeout], &[]).await
    }
}

/// Waits until a member that has added itself is promoted, which its readiness shows.
async fn votes(ports: Ports) {
    eventually("a promotion", async || get(ports.client, "/readyz").await.0 == 200).await;
}

/// Reads the log until the member waits for a reason that has `words`.
async fn waits_for(daemon: &mut Daemon, words: &str) {
    for _ in 0..8 {
        let line = daemon.line("waiting to join the cluster").await;
        if line["reason"].as_str().is_some_and(|reason| reason.contains(words)) {
            return;
        }
    }
    panic!("no {words:?} in {:#?}", daemon.seen);
}

#[tokio::test]
async fn a_cluster_grows_shrinks_and_grows_again_on_the_old_volumes() {
    let pods = Pods::new(1);
    let _first = pods.serving(0, &[SELF_ADD]).await;
    write(&pods.client_url(0), "before").await;
    let mut others = [1, 2].map(|pod| pods.start(pod, &[SELF_ADD, "--self-add-instance=old"]));
    for other in &mut others {
        other.line(READY).await;
    }
    let ids = pods.ids().await;
    assert_eq!(ids.len(), 3);

    let everyone = pods.shrink(&[0, 1, 2], "0s").await;
    assert!(everyone.stderr.contains("no running voter would be left"), "{}", everyone.stderr);
    // One member learns of its removal while it runs, and one at its next start.
    let [mut running, stopped] = others;
    stopped.stop().await;
    let shrunk = pods.shrink(&[1, 2, 3], "50s").await;
    assert_eq!(
        (shrunk.code, shrunk.stdout.matches("removed member").count()),
        (Some(0), 2),
        "{}",
        shrunk.stderr
    );
    assert_eq!(running.end().await.code(), Some(0));
    write(&pods.client_url(0), "after").await;

    for pod in [1, 2] {
        let restarted = pods.start(pod, &[SELF_ADD, "--self-add-instance=old"]).end().await;
        assert_eq!((restarted.code(), pods.ids().await.len()), (Some(0), 1));
    }
    let mut successors = Vec::new();
    for pod in [1, 2] {
        successors.push(pods.serving(pod, &[SELF_ADD, "--self-add-instance=new"]).await);
        assert_eq!(read(&pods.client_url(pod)).await.as_deref(), Some("after"));
        assert!(pods.volume(pod).join("member.removed/identity").is_file());
    }
    let new_ids = pods.ids().await;
    assert_eq!((new_ids.len(), new_ids.iter().filter(|id| ids.contains(id)).count()), (3, 1));
}

#[tokio::test]
async fn a_removed_instance_that_is_not_stopped_joins_again_after_the_delay() {
    let pods = Pods::new(1);
    let first = pods.serving(0, &[SELF_ADD]).await;
    let flags = |delay| [SELF_ADD, "--self-add-instance=same", delay];
    let mut removed = pods.serving(1, &flags("--self-add-rejoin-delay=1h")).await;
    write(&pods.client_url(0), "kept").await;
    assert_eq!(pods.shrink(&[1], "50s").await.code, Some(0));
    assert_eq!(removed.end().await.code(), Some(0));

    let mut waiting = pods.start(1, &flags("--self-add-rejoin-delay=1h"));
    waits_for(&mut waiting, "was removed").await;
    let (status, body) = get(pods.ports[1].client, "/readyz").await;
    assert!(status == 503 && body.contains(r#""reason":"removed""#), "{body}");
    assert_eq!(get(pods.ports[1].client, "/livez").await.0, 200);
    assert_eq!(pods.ids().await.len(), 1);
    waiting.stop().await;

    // Its data may be the last copy while no quorum responds.
    first.stop().await;
    let mut successor = pods.start(1, &[SELF_ADD, "--self-add-instance=other"]);
    waits_for(&mut successor, "once its cluster has a quorum").await;
    successor.stop().await;
    let mut returned = pods.start(1, &flags("--self-add-rejoin-delay=1ms"));
    waits_for(&mut returned, "once its cluster has a quorum").await;
    assert!(!pods.volume(1).join("member.removed").exists());
    let _first = pods.serving(0, &[SELF_ADD]).await;
    returned.line(READY).await;
    assert_eq!(read(&pods.client_url(1)).await.as_deref(), Some("kept"));
    assert_eq!(pods.ids().await.len(), 2);
}

#[tokio::test]
async fn the_data_of_a_removed_member_needs_no_key_and_is_named_as_unconverted() {
    let pods = Pods::new(1);
    let key = |name: &str| {
        let path = pods.scratch.path().join(name);
        std::fs::write(&path, format!("{}A=", name.repeat(42))).expect("scratch space");
        format!("--encryption-key-file={}", path.display())
    };
    let first = pods.serving(0, &[SELF_ADD]).await;
    let mut removed = pods.serving(1, &[SELF_ADD, "--self-add-instance=old", &key("B")]).await;
    assert_eq!(pods.shrink(&[1], "50s").await.code, Some(0));
    assert_eq!(removed.end().await.code(), Some(0));

    let mut successor = pods.start(1, &[SELF_ADD, "--self-add-instance=new", &key("C")]);
    let warning = successor
        .line(
            "this copy of the data is not converted to the encryption key; delete it once you do not need it",
        )
        .await;
    assert!(warning["path"].as_str().is_some_and(|path| path.ends_with("member.removed")));
    successor.line(READY).await;
    drop(first);
}

#[tokio::test]
async fn a_member_is_added_only_with_the_flag_on_both_sides_and_a_trusted_certificate() {
    let pods = Pods::new(1);
    let first = pods.serving(0, &[]).await;
    waits_for(&mut pods.start(1, &[SELF_ADD]), "runs without --self-add").await;
    first.stop().await;
    let _first = pods.serving(0, &[SELF_ADD]).await;

    let elsewhere = tempfile::tempdir().unwrap();
    let foreign = Certificate::root("root", sound);
    let foreign = tls_flags(elsewhere.path(), "peer-", &foreign.leaf(sound), &[foreign]);
    waits_for(&mut pods.start(2, &[SELF_ADD, &foreign[0], &foreign[1]]), "cannot fetch cluster info").await;

    // Without the flag, --initial-cluster still says whom to ask.
    let mut invited = pods.start(3, &[]);
    waits_for(&mut invited, "kelson member add m3").await;
    assert_eq!(pods.ids().await.len(), 1);
    let cluster = ClusterClient::connect(pods.client_url(0)).await.unwrap();
    let request = MemberAddRequest { peer_ur_ls: vec![pods.peer_url(3)], is_learner: false };
    eventually("an addition", async || cluster.clone().member_add(request.clone()).await.is_ok()).await;
    invited.line(READY).await;
}

#[tokio::test]
async fn a_majority_without_data_founds_nothing_while_a_listed_member_is_silent() {
    let pods = Pods::new(3);
    let mut members = Vec::from([0, 1].map(|pod| pods.start(pod, &[SELF_ADD])));
    for member in &mut members {
        waits_for(member, "it has no data either").await;
    }
    members.push(pods.start(2, &[SELF_ADD]));
    for member in &mut members {
        member.line(READY).await;
    }
    write(&pods.client_url(2), "kept").await;

    drop(members);
    let mut wiped = [0, 1].map(|pod| {
        std::fs::remove_dir_all(pods.volume(pod)).unwrap();
        pods.start(pod, &[SELF_ADD])
    });
    for member in &mut wiped {
        waits_for(member, "it has no data either").await;
    }
    let _survivor = pods.start(2, &[SELF_ADD]);
    for member in &mut wiped {
        waits_for(member, "has no quorum").await;
        assert!(member.seen.iter().all(|line| line["msg"] != "starting local member"));
    }
}

#[tokio::test]
async fn shrink_fails_while_the_cluster_is_down_and_a_surplus_host_exists() {
    let ended = Pods::new(1).shrink(&[1], "0s").await;
    assert!(ended.code == Some(1) && ended.stderr.contains("do not stop them"), "{}", ended.stderr);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn shrink_holds_back_only_a_rolling_update_that_would_lose_the_quorum() {
    let pods = Pods::new(1);
    let _first = pods.serving(0, &[SELF_ADD]).await;
    let (up, down) = (pods.client_url(0), pods.client_url(1));
    let elsewhere = "http://127.0.0.2:1".to_owned();
    for (probed, target, is_refused) in [
        ([&down, &up, &up], "new", true),
        ([&down, &up, &up], "old", false),
        ([&down, &up, &up], "", false),
        ([&up, &up, &down], "new", false),
        ([&elsewhere, &elsewhere, &elsewhere], "new", false),
    ] {
        let arguments =
            ["shrink", "--timeout=0s", "--settle=0s", "--peer-urls=https://localhost:1", "--endpoints", &up];
        let probed = probed.map(String::as_str).join(",");
        let variables = [
            ("KELSON_PROBE_URLS", probed.as_str()),
            ("KELSON_DEPLOYED_TEMPLATE", "old"),
            ("KELSON_TARGET_TEMPLATE", target),
        ];
        let ended = run(&arguments, &variables).await;
        assert_eq!(
            (ended.code, ended.stderr.contains("that the quorum needs")),
            (Some(i32::from(is_refused)), is_refused),
            "{variables:?}: {}",
            ended.stderr
        );
    }
}

#[tokio::test]
async fn shrink_lets_a_pod_without_data_go_while_there_is_no_cluster() {
    let pods = Pods::new(3);
    let mut empty = pods.start(1, &[SELF_ADD]);
    waits_for(&mut empty, "needs every member").await;
    let (endpoint, surplus) = (pods.client_url(0), pods.peer_url(1));
    let arguments = ["shrink", "--timeout=0s", "--endpoints", &endpoint, "--peer-urls", &surplus];
    for (probed, code) in [(1, 0), (2, 1)] {
        let probed = pods.client_url(probed);
        let variables =
            [("KELSON_DEPLOYED_PEER_URLS", surplus.as_str()), ("KELSON_PROBE_URLS", probed.as_str())];
        let ended = run(&arguments, &variables).await;
        assert_eq!(ended.code, Some(code), "{}", ended.stderr);
    }
}

#[tokio::test]
async fn shrink_takes_no_member_from_the_environment() {
    let ended = run(
        &["shrink", "--timeout=0s", "--endpoints=unix:none"],
        &[("ETCDCTL_PEER_URLS", "https://127.0.0.1:1")],
    )
    .await;
    assert!(ended.stderr.contains("--peer-urls is required"), "{}", ended.stderr);
}

#[tokio::test]
async fn shrink_also_removes_a_member_that_joins_after_the_last_removal() {
    let pods = Pods::new(1);
    let _first = pods.serving(0, &[SELF_ADD]).await;
    let mut second = pods.serving(1, &[SELF_ADD]).await;
    let late = async {
        second.line("data-dir used by this member must be removed").await;
        pods.start(2, &[SELF_ADD])
    };
    let (shrunk, _late) = tokio::join!(pods.shrink(&[1, 2], "40s"), late);
    assert_eq!(
        (shrunk.code, shrunk.stdout.matches("removed member").count()),
        (Some(0), 2),
        "{}",
        shrunk.stderr
    );
    assert_eq!(pods.ids().await.len(), 1);
}

#[tokio::test]
async fn shrink_names_a_surplus_member_without_a_quorum() {
    let pods = Pods::new(2);
    let mut members = Vec::from([0, 1].map(|pod| pods.start(pod, &[SELF_ADD])));
    members[0].line(READY).await;
    members[1].signal(libc::SIGKILL);
    members[1].end().await;
    let refused = pods.shrink(&[1], "0s").await;
    assert!(refused.stderr.contains("is still a member"), "{}", refused.stderr);
}

#[tokio::test]
async fn shrink_refuses_a_release_from_before_a_restore() {
    let arguments = ["shrink", "--timeout=0s", "--endpoints=unix:none", "--peer-urls=https://127.0.0.1:1"];
    for (target, words) in [
        ("0", "was restored"),
        ("999", "was restored"),
        ("1000", "do not stop them"),
        ("x", "invalid KELSON_TARGET_REVISION"),
    ] {
        let ended =
            run(&arguments, &[("KELSON_RESTORED_REVISION", "1000"), ("KELSON_TARGET_REVISION", target)])
                .await;
        assert!(ended.code != Some(0) && ended.stderr.contains(words), "{target}: {}", ended.stderr);
    }
}

#[tokio::test]
async fn shrink_logs_in_with_the_contents_of_the_password_file() {
    let pods = Pods::new(1);
    let file = pods.scratch.path().join("password");
    std::fs::write(&file, "secret\n").unwrap();
    let _first = pods.serving(0, &[&format!("--auth-root-password-file={}", file.display())]).await;
    let (endpoint, url) = (pods.client_url(0), pods.peer_url(1));
    let arguments = [
        "shrink",
        "--timeout=0s",
        "--settle=0s",
        "--user=root",
        "--endpoints",
        &endpoint,
        "--peer-urls",
        &url,
    ];
    for (password, code) in [("secret\n", 0), ("wrong\n", 1)] {
        let ended = run(&arguments, &[("ETCDCTL_PASSWORD", password)]).await;
        assert_eq!(ended.code, Some(code), "{}", ended.stderr);
    }
}

#[cfg(debug_assertions)]
#[tokio::test]
async fn a_removal_is_refused_if_the_remaining_quorum_needs_a_stalled_disk() {
    let pods = Pods::new(1);
    let fail_points = format!("127.0.0.1:{}", pods.ports[3].client);
    let _first = pods.serving(0, &[SELF_ADD]).await;
    let mut stalled =
        Daemon::start(&pods.flags(1, &[SELF_ADD]), &[("GOFAIL_HTTP", PathBuf::from(&fail_points))]);
    stalled.line(READY).await;
    let _third = pods.serving(2, &[SELF_ADD]).await;
    votes(pods.ports[2]).await;

    let armed = request(&*fail_points, "PUT", "/walBeforeSync", "sleep(300000)").await;
    assert_eq!(armed.0, 204, "{armed:?}");
    write(&pods.client_url(0), "before").await;

    let refused = pods.shrink(&[2], "0s").await;
    assert!(refused.stderr.contains("unhealthy cluster"), "{}", refused.stderr);
    write(&pods.client_url(0), "after").await;
    let repaired = pods.shrink(&[1], "40s").await;
    assert_eq!((repaired.code, pods.ids().await.len()), (Some(0), 2), "{}", repaired.stderr);
}

#[tokio::test]
async fn a_founder_without_data_finds_its_cluster_through_a_seed() {
    let pods = Pods::new(1);
    let seeds = format!("--self-add-seeds={},{}", pods.peer_url(2), pods.peer_url(3));
    let [first, _second, _third] = pods.three(&[SELF_ADD, &seeds]).await;
    votes(pods.ports[2]).await;
    write(&pods.client_url(0), "kept").await;
    first.stop().await;
    std::fs::remove_dir_all(pods.volume(0)).unwrap();

    let mut forced = pods.start(0, &[SELF_ADD, &seeds, "--force-new-cluster"]);
    waits_for(&mut forced, "joins only without --force-new-cluster").await;
    forced.stop().await;
    let _healed = pods.serving(0, &[SELF_ADD, &seeds]).await;
    assert_eq!(read(&pods.client_url(0)).await.as_deref(), Some("kept"));
}

/// Returns the pods of a cluster that held "old", has removed the second member, and has then lost the first.
async fn only_a_removed_volume() -> Pods {
    let pods = Pods::new(1);
    let first = pods.serving(0, &[SELF_ADD]).await;
    write(&pods.client_url(0), "old").await;
    let mut removed = pods.serving(1, &[SELF_ADD, "--self-add-instance=old"]).await;
    assert_eq!(pods.shrink(&[1], "40s").await.code, Some(0));
    removed.end().await;
    first.stop().await;
    std::fs::remove_dir_all(pods.volume(0)).expect("a volume");
    pods
}

#[tokio::test]
async fn a_new_cluster_grows_onto_the_volume_of_an_earlier_ones_removed_member() {
    let pods = only_a_removed_volume().await;
    let _first = pods.serving(0, &[SELF_ADD]).await;
    write(&pods.client_url(0), "new").await;
    let _second = pods.serving(1, &[SELF_ADD, "--self-add-instance=new"]).await;
    assert_eq!(read(&pods.client_url(1)).await.as_deref(), Some("new"));
}

#[tokio::test]
async fn a_removed_member_that_was_forced_keeps_its_data() {
    let pods = only_a_removed_volume().await;
    pods.serving(1, &["--force-new-cluster"]).await.stop().await;
    let _rescued = pods.serving(1, &[SELF_ADD, "--self-add-instance=new"]).await;
    assert_eq!(read(&pods.client_url(1)).await.as_deref(), Some("old"));
}

/// Starts three members without `--self-heal`, and then the last one again with that flag and without data.
async fn wipe_one_that_alone_has_self_heal(pods: &Pods) -> [Daemon; 3] {
    let [first, second, mut wiped] = [0, 1, 2].map(|pod| {
        let mut flags = pods.flags(pod, &["--strict-reconfig-check=false"]);
        flags.retain(|flag| flag != "--self-heal");
        Daemon::start(&flags, &[])
    });
    wiped.line(READY).await;
    write(&pods.client_url(2), "kept").await;
    wiped.stop().await;
    std::fs::remove_dir_all(pods.volume(2)).expect("a volume");
    [first, second, pods.start(2, &[])]
}

#[tokio::test]
async fn a_peer_certificate_entitles_to_a_replacement() {
    let pods = Pods::new(3);
    let mut members = wipe_one_that_alone_has_self_heal(&pods).await;
    members[2].line(READY).await;
    assert_eq!(read(&pods.client_url(2)).await.as_deref(), Some("kept"));
}

#[tokio::test]
async fn a_self_signed_certificate_entitles_to_no_replacement() {
    let pods = Pods { tls: vec!["--peer-auto-tls".to_owned()], ..Pods::new(3) };
    let mut members = wipe_one_that_alone_has_self_heal(&pods).await;
    let is_refusal = |line: serde_json::Value| line.to_string().contains("runs without --self-heal");
    while !is_refusal(members[2].line("waiting to join the cluster").await) {}
}
