//! What a simple token survives, and what ends it.

use kelson_launcher::client::{put, with_metadata};
use kelson_launcher::soon;
use kelson_proto::etcdserverpb as pb;

use super::session::{Session, assert_invalid_token, start};
use crate::api::differences::Difference;

#[tokio::test]
async fn a_token_ends_with_the_password_the_user_or_auth_itself() {
    let (_cluster, root, user) = start(1, &[]).await;
    let bearer = format!("Bearer {}", user.token.as_ref().unwrap());
    user.client.kv().put(with_metadata(put("a", "v"), Some(("authorization", &bearer)))).await.unwrap();
    root.change_password("user", "new").await.unwrap();
    assert_invalid_token(user.put("a").await);

    let user = user.try_login("user", "new").await.unwrap();
    user.put("a").await.unwrap();
    root.auth("UserDelete", "user".to_owned()).await.unwrap();
    root.add_user("user").await.unwrap();
    assert_invalid_token(user.put("a").await);

    root.auth("AuthDisable", ()).await.unwrap();
    root.auth("AuthEnable", ()).await.unwrap();
    assert_invalid_token(root.put("a").await);
}

#[tokio::test]
async fn a_token_expires() {
    let (_cluster, root, _) = start(1, &["--auth-token-ttl=1"]).await;
    let refusal = soon("the expiry", || async {
        // Longer than the TTL, because each use extends it.
        tokio::time::sleep(std::time::Duration::from_millis(2100)).await;
        root.put("a").await.err()
    });
    assert_invalid_token(Err::<(), _>(refusal.await));
}

#[tokio::test]
async fn a_login_writes_nothing_and_its_token_works_on_every_member_after_a_restart() {
    if !Difference::TokensAreSelfContained.applies() {
        return;
    }
    let (mut cluster, root, user) = start(3, &[]).await;
    let index = async || root.call::<pb::StatusResponse>("Maintenance/Status", ()).await.unwrap().raft_index;
    // A new cluster writes a few entries by itself.
    soon("logins without a log entry", || async {
        let before = index().await;
        root.login("user").await;
        (index().await == before).then_some(())
    })
    .await;
    (0..3).for_each(|member| cluster.kill(member));
    (0..3).for_each(|member| cluster.spawn(member));
    for member in 0..3 {
        let user = user.on(cluster.client(member));
        soon("a put with the old token", || async { user.put("a").await.ok() }).await;
        Session::anonymous(cluster.client(member)).put("a").await.unwrap_err();
    }
}

#[tokio::test]
async fn a_keepalive_stream_outlasts_a_members_removal_but_not_a_password_change() {
    let (_cluster, root, user) = start(1, &[]).await;
    user.lease_with(7, "a").await;
    let (requests, stream) = futures::channel::mpsc::unbounded();
    let renew = || requests.unbounded_send(pb::LeaseKeepAliveRequest { id: 7 }).unwrap();
    renew();
    let stream = with_metadata(stream, user.token.as_deref().map(|token| ("token", token)));
    let mut leases = pb::lease_client::LeaseClient::new(user.client.channel());
    let mut responses = leases.lease_keep_alive(stream).await.unwrap().into_inner();
    assert_eq!(responses.message().await.unwrap().unwrap().ttl, 600);

    let learner =
        pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
    let added: pb::MemberAddResponse = root.call("Cluster/MemberAdd", learner).await.unwrap();
    root.send("Cluster/MemberRemove", added.member.unwrap().id).await.unwrap();
    renew();
    assert_eq!(responses.message().await.unwrap().unwrap().ttl, 600);
    user.send("Lease/LeaseKeepAlive", 7).await.expect("the token outlasts the removal by one TTL");

    root.login("root").await.change_password("user", "new").await.unwrap();
    renew();
    assert_invalid_token(responses.message().await);
}
