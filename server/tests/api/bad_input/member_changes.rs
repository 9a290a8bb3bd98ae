//! Invalid membership changes.

use kelson_launcher::client::assert_refused;
use kelson_launcher::membership::unused_url;
use tonic::Code;

use super::state;
use crate::api::differences::Difference;
use crate::api::harness::Cluster;
use crate::api::membership::ready;

#[tokio::test]
async fn invalid_changes_are_refused_by_a_single_member() {
    let cluster = Cluster::fresh(1, &[]).await;
    refuses_invalid_changes(&cluster, 0).await;
    let client = cluster.client(0);
    let before = client.member_list().await.members;
    assert_refused(
        client.remove_member(before[0].id).await,
        Code::Unknown,
        "etcdserver: re-configuration failed due to not enough started members",
    );
    assert_eq!(client.member_list().await.members, before);
}

#[tokio::test]
async fn invalid_changes_are_refused_through_a_follower() {
    let cluster = Cluster::fresh(3, &["--strict-reconfig-check=false"]).await;
    refuses_invalid_changes(&cluster, cluster.follower().await).await;
}

/// Sends each invalid change to `member`, and requires etcd's error and an unchanged cluster.
async fn refuses_invalid_changes(cluster: &Cluster, member: usize) {
    const UNKNOWN_ID: u64 = 4711;
    let client = cluster.client(member);
    let (state, before) = (state::of(cluster).await, client.member_list().await.members);
    let (first, used_url) = (before[0].id, before[0].peer_ur_ls[0].as_str());
    let (own_id, free_url) = (client.member_id().await, unused_url());

    let bad_urls = "etcdserver: given member URLs are invalid";
    for urls in [
        &[][..],
        &["nonsense"],
        &["http://127.0.0.1"],
        &["http://127.0.0.1:1/path"],
        &["ftp://127.0.0.1:1"],
        &[&free_url, "nonsense"],
    ] {
        assert_refused(client.add_voter(urls).await, Code::InvalidArgument, bad_urls);
        assert_refused(client.add_learner(urls).await, Code::InvalidArgument, bad_urls);
        if Difference::MalformedUrlInMemberUpdate.applies() {
            assert_refused(client.update_member(first, urls).await, Code::InvalidArgument, bad_urls);
        }
    }

    let exists = "etcdserver: Peer URLs already exists";
    for urls in [&[used_url][..], &[&free_url, used_url]] {
        assert_refused(ready(&client).await.add_voter(urls).await, Code::FailedPrecondition, exists);
        assert_refused(ready(&client).await.add_learner(urls).await, Code::FailedPrecondition, exists);
        if let Some(other) = before.get(1) {
            assert_refused(
                ready(&client).await.update_member(other.id, urls).await,
                Code::FailedPrecondition,
                exists,
            );
        }
    }

    let not_found = "etcdserver: member not found";
    for id in [0, UNKNOWN_ID] {
        assert_refused(ready(&client).await.promote_member(id).await, Code::NotFound, not_found);
        assert_refused(ready(&client).await.remove_member(id).await, Code::NotFound, not_found);
        assert_refused(ready(&client).await.update_member(id, &[&free_url]).await, Code::NotFound, not_found);
    }
    // etcd has another error for a voter that lags. The member that has served the changes above does not
    // lag.
    assert_refused(
        ready(&client).await.promote_member(own_id).await,
        Code::FailedPrecondition,
        "etcdserver: can only promote a learner member",
    );

    for member in 0..cluster.size() {
        assert_eq!(cluster.client(member).member_list().await.members, before);
    }
    assert_eq!(state::of(cluster).await, state);
}
