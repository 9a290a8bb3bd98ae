//! Read replicas on real members: what they serve, what they leave alone, and how they are shown.
//!
//! `e2e/docs/test_replicas.py` runs the procedures of `docs/sites.md`.

use kelson_launcher::client::{assert_refused, put, put_leased, single, with_metadata};
use kelson_launcher::http::get;
use kelson_launcher::membership::{added_id, initial_cluster};
use kelson_launcher::watching::on_key;
use kelson_launcher::{command, eventually};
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
