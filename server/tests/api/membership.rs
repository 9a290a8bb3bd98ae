//! Valid membership changes, the restrictions of a learner, and the checks of `--strict-reconfig-check`.

use kelson_launcher::client::{assert_refused, kv_pairs, put, single};
use kelson_launcher::http::get;
use kelson_launcher::membership::{added_id, ids, unused_url};
use kelson_launcher::{Client, in_time, soon};
use kelson_proto::etcdserverpb as pb;
use tonic::Code;

use crate::api::differences::Difference;
use crate::api::harness::Cluster;
use crate::api::metrics::Scrape;

/// Flags of members that accept a change without first being connected for 5 s.
const LENIENT: &[&str] = &["--strict-reconfig-check=false"];

const NOT_IN_SYNC: &str = "etcdserver: can only promote a learner member which is in sync with leader";
const NOT_FOUND: &str = "etcdserver: member not found";

/// Returns `client` once the leader accepts another membership change. Only etcd needs the wait: its leader
/// confirms a linearizable read after it has marked the previous change as applied.
pub(crate) async fn ready(client: &Client) -> &Client {
    if !Difference::BackToBackMemberChanges.applies() {
        client.member_list().await;
    }
    client
}

/// Returns the member list without a quorum.
async fn local_members(client: &Client) -> Vec<pb::Member> {
    let request = pb::MemberListRequest { linearizable: false };
    let response = client.cluster().member_list(request).await;
    response.expect("the local list").into_inner().members
}

fn find(members: &[pb::Member], id: u64) -> &pb::Member {
    members.iter().find(|member| member.id == id).expect("the member is listed")
}

#[tokio::test]
async fn a_voter_is_added_and_removed_through_a_follower() {
    let mut cluster = Cluster::fresh(3, LENIENT).await;
    let client = cluster.client(cluster.follower().await);
    let revision = client.put("before", "the addition").await;
    let before = client.member_list().await;

    let url = unused_url();
    let added = client.add_voter(&[&url]).await.expect("the addition");
    let id = added_id(&added);
    let unstarted = pb::Member { id, peer_ur_ls: vec![url], ..Default::default() };
    assert_eq!(added.member.as_ref(), Some(&unstarted));
    let mut expected = [before.members.clone(), vec![unstarted]].concat();
    expected.sort_by_key(|member| member.id);
    assert_eq!(added.members, expected);
    let (header, cluster_id) = (added.header.expect("header"), before.header.expect("header").cluster_id);
    assert_eq!((header.cluster_id, header.revision), (cluster_id, 0));
    let refusal = if Difference::PromotionOfUnstartedVoter.applies() {
        "etcdserver: can only promote a learner member"
    } else {
        NOT_IN_SYNC
    };
    assert_refused(client.promote_member(id).await, Code::FailedPrecondition, refusal);

    let joiner = cluster.join(&added, LENIENT).await;
    let joined = cluster.client(joiner);
    assert_eq!(joined.member_id().await, id);
    assert_eq!(joined.get("before").await.expect("the key").mod_revision, revision);
    assert_eq!(joined.put("after", "the addition").await, revision + 1);
    let members = client.member_list().await.members;
    let started = find(&members, id);
    assert_eq!((started.name.as_str(), started.is_learner), ("m3", false));
    assert_eq!(started.client_ur_ls, [format!("http://{}", cluster.endpoint(joiner))]);

    let removed = client.remove_member(id).await.expect("the removal");
    assert_eq!(removed.members, before.members);
    assert_eq!(in_time("its exit", cluster[joiner].ended()).await.code(), Some(0));
    let log = cluster.log(joiner);
    assert!(log.contains("removed"), "{log}");
    assert_refused(ready(&client).await.remove_member(id).await, Code::NotFound, NOT_FOUND);
    assert_refused(client.promote_member(id).await, Code::NotFound, NOT_FOUND);
    assert_refused(ready(&client).await.update_member(id, &[&unused_url()]).await, Code::NotFound, NOT_FOUND);
    assert_eq!(client.member_list().await.members, before.members);
}

#[tokio::test]
async fn a_learner_serves_only_local_reads_until_it_is_promoted() {
    let mut cluster = Cluster::fresh(3, LENIENT).await;
    let client = cluster.client(cluster.follower().await);
    client.put("k", "v").await;
    let added = client.add_learner(&[&unused_url()]).await.expect("the addition");
    let id = added_id(&added);
    assert!(added.member.as_ref().is_some_and(|member| member.is_learner));
    assert_refused(client.promote_member(id).await, Code::FailedPrecondition, NOT_IN_SYNC);

    let index = cluster.join(&added, LENIENT).await;
    let learner = cluster.client(index);
    assert!(learner.status().await.expect("status succeeds").is_learner);
    let serializable = pb::RangeRequest { serializable: true, ..single("k") };
    let local = learner.range(serializable).await.expect("a serializable read");
    assert_eq!(kv_pairs(&local.kvs)[0].value, "v");
    for refused in [
        learner.range(single("k")).await.map(drop),
        learner.put_request(put("k", "w")).await.map(drop),
        learner.grant_request(60, 0).await.map(drop),
        learner.cluster().member_list(pb::MemberListRequest::default()).await.map(drop),
        learner.promote_member(id).await.map(drop),
    ] {
        assert_refused(refused, Code::FailedPrecondition, "etcdserver: rpc not supported for learner");
    }
    assert_eq!(Scrape::of(&cluster, index).await.value("etcd_server_is_learner"), 1.0);
    assert_eq!(get(cluster.endpoint(index), "/readyz/non_learner").await.0, 503);
    let leader = cluster.client(cluster.leader(0).await);
    assert_refused(
        leader.maintenance().move_leader(pb::MoveLeaderRequest { target_id: id }).await,
        Code::FailedPrecondition,
        "etcdserver: bad leader transferee",
    );

    let promoted = soon("the promotion", || async { client.promote_member(id).await.ok() }).await;
    assert!(!find(&promoted.members, id).is_learner);
    soon("the former learner to take a write", || async { learner.put_request(put("k", "w")).await.ok() })
        .await;
    assert!(!learner.status().await.expect("status succeeds").is_learner);
    assert_eq!(Scrape::of(&cluster, index).await.value("etcd_server_is_learner"), 0.0);
    assert_eq!(get(cluster.endpoint(index), "/readyz/non_learner").await.0, 200);
}

#[tokio::test]
async fn the_leader_counts_promotions_and_their_failures() {
    let mut cluster = Cluster::fresh(1, &[]).await;
    let client = cluster.client(0);
    let added = client.add_learner(&[&unused_url()]).await.expect("the addition");
    let id = added_id(&added);
    assert_refused(client.promote_member(id).await, Code::FailedPrecondition, NOT_IN_SYNC);
    let scrape = Scrape::of(&cluster, 0).await;
    let failures = format!("etcd_server_learner_promote_failures{{Reason=\"{NOT_IN_SYNC}\"}}");
    assert_eq!(scrape.value(&failures), 1.0);
    assert_eq!(scrape.value("etcd_server_learner_promote_successes"), 0.0);

    cluster.join(&added, &[]).await;
    soon("the promotion", || async { client.promote_member(id).await.ok() }).await;
    assert_eq!(Scrape::of(&cluster, 0).await.value("etcd_server_learner_promote_successes"), 1.0);
}

#[tokio::test]
async fn a_stopped_learner_is_not_promoted() {
    if !Difference::StoppedLearnerIsNotPromoted.applies() {
        return;
    }
    let mut cluster = Cluster::fresh(1, &[]).await;
    let client = cluster.client(0);
    let added = client.add_learner(&[&unused_url()]).await.expect("the addition");
    let learner = cluster.join(&added, &[]).await;
    cluster.kill(learner);
    assert_refused(client.promote_member(added_id(&added)).await, Code::FailedPrecondition, NOT_IN_SYNC);
    client.put("still", "writable").await;
}

#[tokio::test]
async fn learners_are_limited_by_their_flag() {
    for (flags, limit) in [(&[][..], 1), (&["--max-learners=2"], 2)] {
        let cluster = Cluster::fresh(1, flags).await;
        let client = cluster.client(0);
        let mut id = 0;
        for _ in 0..limit {
            id = added_id(&client.add_learner(&[&unused_url()]).await.expect("a learner within the limit"));
        }
        let before = client.member_list().await.members;
        assert_refused(
            client.add_learner(&[&unused_url()]).await,
            Code::FailedPrecondition,
            "etcdserver: too many learner members in cluster",
        );
        assert_eq!(client.member_list().await.members, before);
        client.remove_member(id).await.expect("a learner may always be removed");
        client.add_learner(&[&unused_url()]).await.expect("its place is free again");
    }
}

#[tokio::test]
async fn peer_urls_are_updated_through_a_follower() {
    let cluster = Cluster::fresh(3, LENIENT).await;
    let client = cluster.client(cluster.follower().await);
    let learner = added_id(&client.add_learner(&[&unused_url()]).await.expect("the addition"));
    let mut expected = client.member_list().await.members;
    for id in [cluster.client(0).member_id().await, learner] {
        let member = expected.iter_mut().find(|member| member.id == id).expect("the member is listed");
        member.peer_ur_ls.push(unused_url());
        member.peer_ur_ls.sort();
        let urls = member.peer_ur_ls.clone();
        let urls: Vec<&str> = urls.iter().map(String::as_str).collect();
        // The second call finds the URLs already set.
        for _ in 0..2 {
            let updated = ready(&client).await.update_member(id, &urls).await;
            assert_eq!(updated.expect("the update").members, expected);
        }
    }
    for index in 0..cluster.size() {
        assert_eq!(cluster.client(index).member_list().await.members, expected);
    }
}

#[tokio::test]
async fn a_second_voter_is_refused_while_the_first_has_not_started() {
    let cluster = Cluster::fresh(1, &[]).await;
    let client = cluster.client(0);
    let added = client.add_voter(&[&unused_url()]).await.expect("one member may grow to two");
    assert_refused(
        client.add_voter(&[&unused_url()]).await,
        Code::Unknown,
        "etcdserver: re-configuration failed due to not enough started members",
    );
    assert_eq!(local_members(&client).await, added.members);
    if Difference::VoterCatchesUpFirst.applies() {
        client.put("still", "writable").await;
        client.remove_member(added_id(&added)).await.expect("the addition can be undone");
    } else {
        soon("the loss of the quorum", || async { (client.status().await.ok()?.leader == 0).then_some(()) })
            .await;
    }
}

#[tokio::test]
async fn with_one_of_three_down_only_that_one_may_be_removed() {
    let mut cluster = Cluster::fresh(3, &[]).await;
    let leader = cluster.leader(0).await;
    let (down, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let (down_id, other_id) =
        (cluster.client(down).member_id().await, cluster.client(other).member_id().await);
    let client = cluster.client(leader);
    let before = client.member_list().await.members;
    let series = format!(
        "etcd_network_active_peers{{Local=\"{:x}\",Remote=\"{down_id:x}\"}}",
        client.member_id().await
    );
    // The leader dials a new connection for appends, which nothing reads or writes while the cluster is idle.
    cluster.kill(down);
    cluster.restart(down).await;
    client.put("k", "v").await;
    soon("the cluster to settle", || async {
        let index = client.status().await.expect("status succeeds").raft_index;
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        (client.status().await.expect("status succeeds").raft_index == index).then_some(())
    })
    .await;
    cluster.kill(down);
    soon("the leader to notice the loss", || async {
        (Scrape::of(&cluster, leader).await.value(&series) == 0.0).then_some(())
    })
    .await;

    let unhealthy = "etcdserver: unhealthy cluster";
    assert_refused(client.add_voter(&[&unused_url()]).await, Code::Unavailable, unhealthy);
    assert_refused(client.remove_member(other_id).await, Code::Unavailable, unhealthy);
    assert_eq!(client.member_list().await.members, before);

    let removed = soon("the removal", || async { client.remove_member(down_id).await.ok() }).await;
    let mut remaining = ids(&before);
    remaining.retain(|id| *id != down_id);
    assert_eq!(ids(&removed.members), remaining);
}
