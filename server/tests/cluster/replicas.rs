//! Read replicas on real members: what they serve, what they leave alone, and how they are shown.
//!
//! `e2e/docs/test_replicas.py` runs the procedures of `docs/sites.md`.

use kelson_launcher::client::{assert_refused, kv_pairs, put, put_leased, single, with_metadata};
use kelson_launcher::http::get;
use kelson_launcher::membership::{added_id, initial_cluster};
use kelson_launcher::watching::on_key;
use kelson_launcher::{Member, command, command_in, copy, eventually, outcome};
use kelson_proto::etcdserverpb as pb;
use tonic::Code;

use crate::cluster::changes::LENIENT;
use crate::cluster::members::Members;
use crate::cluster::settings::kelson;

/// The members of a cluster with one voter. The replica has worker threads.
const VOTER: usize = 0;
const REPLICA: usize = 1;

/// Adds `member` as a learner, starts it with `--replica`, and returns its id once it serves.
pub(super) async fn start_replica(cluster: &mut Members, member: usize) -> u64 {
    let added = cluster.client(VOTER).add_learner(&[&cluster[member].peer_url]).await;
    let added = added.expect("the addition");
    cluster[member].initial_cluster = initial_cluster(&added, &cluster[member].name);
    cluster.set_flag(member, "replica", "true");
    cluster.spawn(member);
    cluster.wait_until_healthy().await;
    added_id(&added)
}

/// Waits until `kelson SUBCOMMAND` prints `text` when it is pointed at `member`.
async fn prints(cluster: &Members, subcommand: &str, member: usize, text: &str) {
    eventually(text, async || {
        let output = command(kelson()).args([subcommand, "--endpoints", cluster.endpoint(member)]).output();
        String::from_utf8_lossy(&output.expect("the binary starts").stdout).contains(text)
    })
    .await;
}

async fn is_ready(cluster: &Members, member: usize) -> bool {
    get(cluster.endpoint(member), "/readyz").await.0 == 200
}

#[tokio::test]
async fn a_replica_serves_everything_through_a_leader_change_and_is_no_part_of_the_quorum() {
    let mut cluster = Members::start_light(&kelson(), &[LENIENT]).await;
    let index = cluster.reserve(&[]);
    start_replica(&mut cluster, index).await;
    let replica = cluster.client(index);
    eventually("readiness", async || is_ready(&cluster, index).await).await;
    let mut watch = replica.watch();
    watch.created(on_key("k")).await;
    let lease = replica.grant(600).await;
    replica.put_request(put_leased("k", "v", lease)).await.unwrap();

    let first = cluster.leader(index).await;
    cluster.kill(first);
    let second = cluster.leader_after(index, first).await;
    let renewal = futures::stream::iter([pb::LeaseKeepAliveRequest { id: lease }]);
    let mut renewed = replica.lease().lease_keep_alive(renewal).await.unwrap().into_inner();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 600);
    replica.revoke(lease).await.unwrap();
    assert_eq!(watch.events(2).await, ["PUT k=v @2", "DELETE k @3"]);

    // Two of four members are a quorum only if both are voters.
    cluster[index].signal(libc::SIGSTOP);
    cluster.client(second).put("k", "newest").await;
    cluster[index].signal(libc::SIGCONT);
    assert_eq!(replica.get("k").await.unwrap().value, "newest");
    cluster.kill(second);
    let (read, is_ready) = tokio::join!(replica.range(single("k")), is_ready(&cluster, index));
    assert!(read.is_err() && !is_ready, "{read:?}");
    let local = pb::RangeRequest { serializable: true, ..single("k") };
    assert_eq!(replica.range(local).await.unwrap().count, 1);
    assert!(replica.status().await.unwrap().is_learner);
}

#[tokio::test]
async fn a_replica_enforces_auth_and_shares_tokens_with_the_voters() {
    let mut cluster = Members::start_single(&[]).await;
    start_replica(&mut cluster, REPLICA).await;
    cluster.client(REPLICA).enable_auth("secret").await;
    assert_refused(
        cluster.client(REPLICA).range(single("k")).await,
        Code::InvalidArgument,
        "etcdserver: user name is empty",
    );
    for (issuer, user) in [(REPLICA, VOTER), (VOTER, REPLICA)] {
        let token = cluster.client(issuer).log_in("root", "secret").await.unwrap();
        let request = with_metadata(put("k", "v"), Some(("token", &token)));
        cluster.client(user).kv().put(request).await.unwrap();
    }
}

#[tokio::test]
async fn the_quota_of_a_replica_raises_no_alarm_until_it_is_promoted() {
    let mut cluster = Members::start_single(&[LENIENT]).await;
    cluster.set_flag(REPLICA, "quota-backend-bytes", "500000");
    let id = start_replica(&mut cluster, REPLICA).await;
    let (voter, replica) = (cluster.client(VOTER), cluster.client(REPLICA));
    let (large, no_space) = (put("k", &"x".repeat(600_000)), "etcdserver: mvcc: database space exceeded");
    assert_refused(replica.put_request(large.clone()).await, Code::ResourceExhausted, no_space);
    voter.put_request(large.clone()).await.unwrap();

    eventually("the promotion", async || voter.promote_member(id).await.is_ok()).await;
    cluster.wait_for_metric(REPLICA, "kelson_server_is_replica", 0).await;
    prints(&cluster, "doctor", VOTER, "Member m1 runs with --replica, but it is a voter.").await;
    assert_refused(replica.put_request(large).await, Code::ResourceExhausted, no_space);
    assert_refused(voter.put_request(put("k", "v")).await, Code::ResourceExhausted, no_space);
}

#[tokio::test]
async fn a_replica_that_was_added_as_a_voter_exits_and_its_remedy_works() {
    let mut cluster = Members::start_single(&[LENIENT]).await;
    let id = cluster.add(VOTER, REPLICA).await;
    cluster.set_flag(REPLICA, "replica", "true");
    let refusal = cluster[REPLICA].refusal(&kelson()).await;
    let remedy =
        format!("`kelson member remove {id:x}` and then `kelson member add m1 --learner --peer-urls=");
    assert!(refusal.contains(&remedy), "{refusal}");
    assert_eq!(cluster[VOTER].metric("kelson_cluster_joining_voters").await, 1);

    // With two voters, this would lack a quorum.
    cluster.client(VOTER).remove_member(id).await.unwrap();
    start_replica(&mut cluster, REPLICA).await;
    assert!(cluster.status(REPLICA).await.unwrap().is_learner);
}

#[tokio::test]
async fn without_the_flag_a_replica_refuses_clients_as_any_learner_does() {
    let mut cluster = Members::start_single(&[]).await;
    start_replica(&mut cluster, REPLICA).await;
    cluster.kill(REPLICA);
    cluster.set_flag(REPLICA, "replica", "false");
    cluster[REPLICA].start(&kelson(), &[]);
    cluster[REPLICA].ready().await;
    let learner = cluster.client(REPLICA);
    for refused in [
        learner.range(single("k")).await.map(drop),
        learner.put_request(put("k", "v")).await.map(drop),
        learner.grant_request(60, 0).await.map(drop),
        learner.log_in("root", "secret").await.map(drop),
    ] {
        assert_refused(refused, Code::FailedPrecondition, "etcdserver: rpc not supported for learner");
    }
    assert!(!is_ready(&cluster, REPLICA).await);
    prints(&cluster, "status", VOTER, " learner ").await;
}

#[tokio::test]
async fn a_replica_that_has_lost_its_disk_replaces_itself_by_a_replica() {
    let mut cluster = Members::start_single(&["--self-heal"]).await;
    let old = start_replica(&mut cluster, REPLICA).await;
    let revision = cluster.client(REPLICA).put("k", "v").await;
    cluster.wipe(REPLICA);
    cluster.spawn(REPLICA);
    cluster.wait_until_healthy().await;
    cluster.assert_equal_hashes(revision).await;
    assert_ne!(cluster.client(REPLICA).member_id().await, old);
    assert!(cluster.status(REPLICA).await.unwrap().is_learner);
}

#[tokio::test]
async fn each_member_shows_the_role_and_the_lag_of_a_replica() {
    let mut cluster = Members::start_single(&[]).await;
    let id = start_replica(&mut cluster, REPLICA).await;
    let lag = format!("kelson_replica_lag_entries{{member_id=\"{id:x}\"}}");
    for member in [VOTER, REPLICA] {
        prints(&cluster, "status", member, " replica ").await;
        prints(&cluster, "doctor", member, "Roles: m1 (replica, lag 0).").await;
        cluster.wait_for_metric(member, &lag, 0).await;
    }
    cluster[REPLICA].signal(libc::SIGSTOP);
    for _ in 0..20 {
        cluster.client(VOTER).put("k", "v").await;
    }
    eventually("the lag", async || cluster[VOTER].metric(&lag).await >= 20).await;
    cluster[REPLICA].signal(libc::SIGCONT);
    cluster.wait_for_metric(VOTER, &lag, 0).await;
}

#[tokio::test]
async fn a_replica_that_was_forced_refuses_its_flag_and_spares_the_voter() {
    let mut cluster = Members::start_single(&[LENIENT]).await;
    let id = start_replica(&mut cluster, REPLICA).await;
    cluster.kill(VOTER);
    cluster.kill(REPLICA);
    cluster.set_flag(REPLICA, "replica", "false");
    cluster.set_flag(REPLICA, "force-new-cluster", "true");
    cluster.spawn(REPLICA);
    cluster.wait_until_healthy().await;
    cluster.kill(REPLICA);
    cluster.spawn(VOTER);
    cluster.wait_until_healthy().await;

    cluster.set_flag(REPLICA, "force-new-cluster", "false");
    cluster.set_flag(REPLICA, "replica", "true");
    cluster.spawn(REPLICA);
    assert_eq!(cluster[REPLICA].ended().await.code(), Some(1));
    let log = cluster.log(REPLICA);
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains("cannot start with --replica"), "{last}");
    assert!(last.contains(&format!("kelson member remove {id:x}")), "{last}");

    cluster.client(VOTER).remove_member(id).await.unwrap();
    cluster.wipe(REPLICA);
    start_replica(&mut cluster, REPLICA).await;
    cluster.client(REPLICA).put("k", "v").await;
}

/// What a replica says once its voters were replaced.
const SUPERSEDED: &str = "another cluster has replaced the voters";

/// Returns the value of `k` in the member's own data, which is empty if the key is missing.
async fn local_value(member: &Member) -> Result<bytes::Bytes, tonic::Status> {
    let response = member.client().range(pb::RangeRequest { serializable: true, ..single("k") }).await?;
    Ok(kv_pairs(&response.kvs).pop().unwrap_or_default().value)
}

async fn serves(member: &Member, value: &str) {
    eventually(value, async || local_value(member).await.is_ok_and(|found| found == value)).await;
}

/// Runs `kelson snapshot save` with the arguments in `line` against `member`.
fn save_snapshot(member: &Member, line: &str) {
    let mut save = command_in(&kelson(), &member.scratch);
    save.args(["snapshot", "save", "--endpoints", member.endpoint()]).args(line.split_whitespace());
    outcome(&mut save).expect("a snapshot");
}

/// Returns a stopped voter, and a replica at which `k` is `discarded`. The value is `kept` in `backup.db`.
async fn before_a_restore() -> Members {
    let mut cluster = Members::start_single(&[]).await;
    cluster.client(VOTER).put("k", "kept").await;
    save_snapshot(&cluster[VOTER], "backup.db");
    start_replica(&mut cluster, REPLICA).await;
    cluster.client(REPLICA).put("k", "discarded").await;
    cluster.kill(VOTER);
    cluster
}

fn restore_voter(cluster: &mut Members) {
    cluster[VOTER].wipe();
    cluster[VOTER].restore(&kelson(), "backup.db").expect("the restore");
    cluster.spawn(VOTER);
}

#[tokio::test]
async fn a_replica_refuses_reads_after_a_restore_of_its_voter_and_keeps_its_data() {
    let mut cluster = before_a_restore().await;
    let mut watch = cluster.client(REPLICA).watch();
    watch.created(on_key("k")).await;
    // The token is unchanged, and so are the ids of the cluster and of the voter.
    restore_voter(&mut cluster);

    let ending = watch.next_or_end().await.unwrap().unwrap_err();
    assert!(ending.code() == Code::FailedPrecondition && ending.message().contains(SUPERSEDED), "{ending}");
    let refusal = local_value(&cluster[REPLICA]).await.unwrap_err();
    assert!(refusal.code() == Code::Unavailable && refusal.message().contains(SUPERSEDED), "{refusal}");
    // A restart would not help, and would interrupt the snapshot.
    for (probe, status) in [("/readyz?exclude=linearizable_read", 503), ("/livez", 200)] {
        assert_eq!(get(cluster.endpoint(REPLICA), probe).await.0, status, "{probe}");
    }
    prints(&cluster, "status", REPLICA, "has replaced the voters").await;

    save_snapshot(&cluster[REPLICA], "--allow-stale rescued.db");
    let mut rescued = Member::new(&cluster[REPLICA].scratch, "rescued", &[]);
    rescued.restore(&kelson(), "rescued.db").unwrap();
    rescued.start(&kelson(), &[]);
    serves(&rescued, "discarded").await;

    cluster.kill(REPLICA);
    cluster[REPLICA].wipe();
    start_replica(&mut cluster, REPLICA).await;
    serves(&cluster[REPLICA], "kept").await;
}

#[tokio::test]
async fn a_replica_remembers_a_restore_with_a_new_token_until_that_is_undone() {
    let mut cluster = before_a_restore().await;
    let original = cluster.data(VOTER).with_extension("original");
    copy(cluster.data(VOTER), &original);
    cluster.set_flag(VOTER, "initial-cluster-token", "restored");
    restore_voter(&mut cluster);
    cluster[REPLICA].logs(SUPERSEDED).await;

    cluster.kill(VOTER);
    cluster.kill(REPLICA);
    cluster.spawn(REPLICA);
    eventually("the refusal", async || {
        local_value(&cluster[REPLICA]).await.unwrap_err().message().contains(SUPERSEDED)
    })
    .await;

    cluster[VOTER].wipe();
    copy(&original, cluster.data(VOTER));
    cluster.spawn(VOTER);
    serves(&cluster[REPLICA], "discarded").await;
    cluster[REPLICA].logs("follows a leader again").await;
    cluster.kill(VOTER);
    cluster.kill(REPLICA);
    cluster.spawn(REPLICA);
    serves(&cluster[REPLICA], "discarded").await;
}

#[tokio::test]
async fn a_replica_that_follows_its_leader_ignores_another_cluster_at_the_address_of_a_voter() {
    let mut cluster = Members::start_light(&kelson(), &[LENIENT]).await;
    let replica = cluster.reserve(&[]);
    start_replica(&mut cluster, replica).await;
    let leader = cluster.leader(replica).await;
    let stranger = (leader + 1) % 3;
    cluster.kill(stranger);
    cluster[stranger].wipe();
    Member::bootstrap(&mut cluster.members[stranger..=stranger]);
    cluster.spawn(stranger);
    cluster[replica].logs("cluster ID mismatch").await;

    // This is twice as long as the replica waits for a leader.
    tokio::time::sleep(std::time::Duration::from_secs(4)).await;
    cluster.client(leader).put("k", "v").await;
    serves(&cluster[replica], "v").await;
    assert!(!cluster.log(replica).contains(SUPERSEDED));
}

#[tokio::test]
async fn a_replica_that_is_cut_off_serves_and_cancels_a_watch_far_ahead_only_once_it_has_caught_up() {
    let mut cluster = before_a_restore().await;
    let mut watch = cluster.client(REPLICA).watch();
    let far_ahead = watch.created(pb::WatchCreateRequest { start_revision: 1 << 40, ..on_key("k") }).await;
    // The next response would be a cancellation, if a member without a leader sent one.
    assert!(cluster.client(REPLICA).range(single("k")).await.is_err());
    watch.created(on_key("other")).await;
    serves(&cluster[REPLICA], "discarded").await;

    cluster.spawn(VOTER);
    let response = watch.next().await;
    assert_eq!((response.watch_id, response.canceled, response.compact_revision), (far_ahead, true, 1));
}
