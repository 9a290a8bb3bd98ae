//! The code paths that macOS uses, run on this system. `KELSON_PORTABLE` selects them in a build with debug
//! assertions.

use std::path::Path;

use kelson_launcher::http::get;
use kelson_launcher::{Member, outcome};
use kelson_proto::etcdserverpb as pb;

use crate::KELSON;

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs debug assertions")]
async fn a_member_and_the_offline_tools_work_without_the_calls_of_linux() {
    let (scratch, kelson) = (tempfile::tempdir().unwrap(), Path::new(KELSON));
    let mut member = Member::new(scratch.path(), "m", &[]);
    member.environment.insert("KELSON_PORTABLE", "1".to_owned());
    member.start(kelson, &[]);
    member.ready().await;
    let (_, metrics) = get(member.endpoint(), "/metrics").await;
    assert!(metrics.contains("\nprocess_open_fds "), "{metrics}");
    assert!(!metrics.contains("\nprocess_resident_memory_bytes "), "only Linux tells");

    // A compaction would punch holes on Linux, and a defragmentation would ask who else has the file open.
    let (client, large) = (member.client(), "v".repeat(500_000));
    for _ in 0..20 {
        client.put("rewritten", &large).await;
    }
    let revision = client.put("kept", "value").await;
    let physical = true;
    client.kv().compact(pb::CompactionRequest { revision, physical }).await.unwrap();
    client.maintenance().defragment(pb::DefragmentRequest {}).await.unwrap();
    client.put("only in the log", "value").await;
    member.kill();

    let file = scratch.path().join("exported.db");
    let mut export = member.command(kelson);
    outcome(export.args(["snapshot", "export"]).arg(&file).arg("--data-dir").arg(&member.data_dir)).unwrap();
    member.wipe();
    outcome(member.restoring(kelson, "exported.db").envs(&member.environment)).unwrap();
    member.start(kelson, &[]);
    member.ready().await;
    for (key, value) in [("rewritten", &*large), ("kept", "value"), ("only in the log", "value")] {
        assert!(member.client().get(key).await.unwrap().value == value, "{key}");
    }
    assert!(member.stop().await.success());
}
