//! Leases in a snapshot.

use kelson_launcher::eventually;

use crate::backup::data::save;
use crate::backup::member::{cluster, start_all};
use crate::backup::tools::kelson;

#[tokio::test]
async fn a_snapshot_leaves_out_the_checkpoint_of_a_lease() {
    const TTL: i64 = 3600;
    let scratch = tempfile::tempdir().unwrap();
    let mut source = cluster::<1>(scratch.path(), "source");
    start_all(&mut source, &kelson(), &["--lease-checkpoint-interval=1s"]).await;
    let client = source[0].client();
    let id = client.grant(TTL).await;
    eventually("an older lease", async || client.time_to_live(id).await.unwrap().ttl < TTL - 6).await;
    save(&source[0], "s.db").await;

    let mut restored = cluster::<1>(scratch.path(), "m");
    restored[0].restore_unchanged(&kelson(), "s.db").unwrap();
    let started = tokio::time::Instant::now();
    start_all(&mut restored, &kelson(), &[]).await;
    restored[0].logs("tracking lease expiry").await;
    let left = restored[0].client().time_to_live(id).await.unwrap();
    let passed = started.elapsed().as_secs() as i64 + 1;
    assert_eq!(left.granted_ttl, TTL);
    assert!(left.ttl >= TTL - passed, "{left:?} after {passed} s");
}
