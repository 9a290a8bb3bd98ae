//! Leases while apply is stalled in one long entry. A fail point stands in for that entry's duration.

use std::time::Duration;

use kelson_launcher::client::{delete_between, put, single, with_metadata};
use kelson_launcher::eventually;
use kelson_proto::etcdserverpb as pb;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::fail_points::ask;
use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

const POINT: &str = "beforeApplyOneEntryNormal";

/// More than twice [`TTL`].
const STALL: Duration = Duration::from_secs(12);

const TTL: i64 = 4;

async fn start() -> Members {
    let cluster = Members::start_light(&kelson(), &["--bcrypt-cost=4"]).await;
    // Nothing else may be on its way to the fail point.
    for member in 0..MEMBERS {
        let has_all_features = || async {
            let log = cluster.log(member);
            log.contains("updated the cluster's feature level").then_some(())
        };
        eventually("the feature level", has_all_features).await;
    }
    cluster
}

/// Stalls apply on `members`, and returns a time before which none of them resumes.
pub async fn stall(cluster: &Members, members: &[usize], token: Option<&str>) -> (Instant, JoinSet<()>) {
    for member in members {
        // Entries that are still on their way must not hit the fail point.
        let request = with_metadata(single("x"), token.map(|token| ("token", token)));
        cluster.client(*member).kv().range(request).await.expect("a quorum");
    }
    let until = Instant::now() + STALL;
    let terms = format!("1*sleep({})->off", STALL.as_millis());
    for member in members {
        assert_eq!(ask(cluster.fail_points(*member), "PUT", POINT, &terms).await.0, 204);
    }
    let request = with_metadata(delete_between("x/", "x0"), token.map(|token| ("token", token)));
    let writer = (0..MEMBERS).find(|member| !members.contains(member));
    let mut kv = cluster.client(writer.unwrap_or(0)).kv();
    // It may time out, and is applied in any case.
    let mut writing = JoinSet::new();
    writing.spawn(async move { drop(kv.delete_range(request).await) });
    for member in members {
        eventually(POINT, || async {
            let (_, hits) = ask(cluster.fail_points(*member), "GET", &format!("{POINT}/count"), "").await;
            (hits.trim() != "0").then_some(())
        })
        .await;
    }
    (until, writing)
}

/// Returns the TTL of one keepalive's response.
pub async fn renew(cluster: &Members, member: usize, id: i64, token: Option<&str>) -> i64 {
    let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let requests = with_metadata(requests, token.map(|token| ("token", token)));
    let replies = cluster.client(member).lease().lease_keep_alive(requests).await;
    let reply = replies.expect("the stream opens").into_inner().message().await;
    reply.expect("the keepalive succeeds").expect("a response").ttl
}

/// Renews `lease` through each of `members` in turn until one TTL after the stall.
async fn keep(cluster: &Members, members: &[usize], lease: i64, stalled_until: Instant, token: Option<&str>) {
    for member in members.iter().copied().cycle() {
        assert_eq!(renew(cluster, member, lease, token).await, TTL);
        if Instant::now() > stalled_until + Duration::from_secs(TTL.unsigned_abs()) {
            return;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test]
async fn a_lease_is_renewed_through_every_member_while_none_applies() {
    let cluster = start().await;
    let client = cluster.client(0);
    let lease = client.grant(TTL).await;
    let request = pb::PutRequest { lease, ..put("lock", "") };
    client.put_request(request).await.unwrap();
    let (until, _writing) = stall(&cluster, &[0, 1, 2], None).await;
    for member in 0..MEMBERS {
        let request = pb::LeaseTimeToLiveRequest { id: lease, keys: false };
        let left = cluster.client(member).lease().lease_time_to_live(request).await;
        assert_eq!(left.unwrap().into_inner().granted_ttl, TTL);
    }
    keep(&cluster, &[0, 1, 2], lease, until, None).await;
    assert!(client.get("lock").await.is_some());
}

#[tokio::test]
async fn a_lease_is_renewed_with_auth_while_no_member_applies() {
    let cluster = start().await;
    let mut auth = cluster.client(0).auth();
    cluster.client(0).enable_auth("root").await;
    let token = cluster.client(0).log_in("root", "root").await.unwrap();
    let grant = with_metadata(pb::LeaseGrantRequest { ttl: TTL, id: 7 }, Some(("token", &token)));
    cluster.client(0).lease().lease_grant(grant).await.unwrap();
    // Whether another user may revoke lease 8 is open until apply. That must not hold up lease 7 on the same
    // stream.
    let mut leases = cluster.client(0).lease();
    let as_root = Some(("token", token.as_str()));
    let grant = with_metadata(pb::LeaseGrantRequest { ttl: 600, id: 8 }, as_root);
    leases.lease_grant(grant).await.unwrap();
    let user = pb::AuthUserAddRequest { name: "app".into(), password: "app".into(), ..Default::default() };
    auth.user_add(with_metadata(user, as_root)).await.unwrap();
    let app = cluster.client(0).log_in("app", "app").await.unwrap();
    renew(&cluster, 0, 7, Some(&token)).await;
    let (until, _writing) = stall(&cluster, &[0, 1, 2], Some(&token)).await;
    let revoke = with_metadata(pb::LeaseRevokeRequest { id: 8 }, Some(("token", &app)));
    drop(tokio::time::timeout(Duration::from_millis(500), leases.lease_revoke(revoke)).await);
    let requests = tokio_stream::iter([8, 7].map(|id| pb::LeaseKeepAliveRequest { id }));
    let responses = leases.lease_keep_alive(with_metadata(requests, as_root)).await;
    let first = responses.unwrap().into_inner().message().await.unwrap().unwrap();
    assert_eq!((first.id, first.ttl), (7, TTL));
    keep(&cluster, &[0, 1, 2], 7, until, Some(&token)).await;
}

#[tokio::test]
async fn the_leader_knows_the_grants_and_revocations_that_it_has_not_applied() {
    let cluster = start().await;
    let leader = cluster.leader(0).await;
    let follower = cluster.client((leader + 1) % MEMBERS);
    let (revoked, regranted, granted) = (1, 2, 3);
    follower.grant_request(600, revoked).await.unwrap();
    // This deadline passes during the stall.
    follower.grant_request(TTL, regranted).await.unwrap();
    let (until, _writing) = stall(&cluster, &[leader], None).await;
    follower.revoke(regranted).await.unwrap();
    follower.grant_request(600, regranted).await.unwrap();
    follower.revoke(revoked).await.unwrap();
    follower.grant_request(TTL, granted).await.unwrap();
    for member in 0..MEMBERS {
        assert_eq!(renew(&cluster, member, revoked, None).await, 0);
        assert_eq!(renew(&cluster, member, regranted, None).await, 600);
    }
    keep(&cluster, &[0, 1, 2], granted, until, None).await;
    assert_eq!(renew(&cluster, leader, regranted, None).await, 600);
}

#[tokio::test]
async fn a_new_leader_that_is_behind_on_apply_renews_all_but_revoked_leases() {
    let mut cluster = start().await;
    let leader = cluster.leader(0).await;
    let others = [(leader + 1) % MEMBERS, (leader + 2) % MEMBERS];
    let client = cluster.client(leader);
    let (kept, revoked) = (client.grant(TTL).await, client.grant(600).await);
    let (until, _writing) = stall(&cluster, &others, None).await;
    client.revoke(revoked).await.unwrap();
    cluster.kill(leader);
    assert_eq!(renew(&cluster, others[0], revoked, None).await, 0);
    assert!(Instant::now() < until, "the keepalive waited for apply");
    keep(&cluster, &others, kept, until, None).await;
}
