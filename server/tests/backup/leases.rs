//! A lease's checkpoint in a snapshot.

use std::time::Duration;

use kelson_proto::etcdserverpb::{self as pb, lease_client::LeaseClient};

use crate::backup::data::save;
use crate::backup::member::{cluster, start_all};
use crate::backup::tools::kelson;

#[tokio::test]
async fn a_restored_lease_continues_from_its_checkpoint() {
    let (id, ttl) = (7, 3600);
    let scratch = tempfile::tempdir().unwrap();
    let mut source = cluster::<1>(scratch.path(), "source");
    start_all(&mut source, &kelson(), &["--lease-checkpoint-interval=1s"]).await;
    let mut leases = LeaseClient::new(source[0].channel().await);
    leases
        .lease_grant(pb::LeaseGrantRequest { ttl, id })
        .await
        .unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    save(&source[0], "s.db").await;

    let mut members = cluster::<3>(scratch.path(), "m");
    for member in &members {
        member.restore(&kelson(), "s.db").unwrap();
    }
    start_all(&mut members, &kelson(), &[]).await;
    let mut leases = LeaseClient::new(members[0].channel().await);
    let left = leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: false });
    let left = left.await.unwrap().into_inner();
    assert_eq!(left.granted_ttl, ttl);
    assert!((ttl - 600..ttl - 4).contains(&left.ttl), "{left:?}");
}
