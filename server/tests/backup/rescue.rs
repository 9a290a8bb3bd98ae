//! Exports and restores from the files of stopped members, intact or not.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kelson_launcher::client::put_leased;
use kelson_launcher::{Member, command_in};
use kelson_proto::etcdserverpb as pb;

use crate::backup::data::{Client, state};
use crate::backup::member::{cluster, leader_first, start_all};
use crate::backup::restore::saved;
use crate::backup::tools::{kelson, number_after, run, shell, tree};

const INCOMPLETE: &str = "warning: the log is incomplete";

/// Exports with `flags`. Returns the output, and the changes in the file.
fn export(scratch: &Path, flags: &str) -> Result<(String, String), String> {
    shell(scratch, "rm -f e.db");
    let output = run(&kelson(), scratch, &format!("snapshot export e.db {flags}"))?;
    Ok((output, run(&kelson(), scratch, "snapshot history e.db")?))
}

/// Flips a bit in each occurrence of `text` in the file.
fn corrupt(path: &Path, text: &[u8]) {
    let mut bytes = fs::read(path).expect("readable");
    let places: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(text)).collect();
    assert!(!places.is_empty());
    places.into_iter().for_each(|at| bytes[at] ^= 1);
    fs::write(path, bytes).expect("writable");
}

#[tokio::test]
async fn the_highest_term_has_the_acknowledged_writes_and_the_highest_revision_does_not() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &[]).await;
    leader_first(&mut members).await;
    let client = Client::of(&members[0]).await;
    client.put("shared", b"v", 0).await;
    let (_, cluster_id, _) = client.ids_and_alarms().await;
    members[1..].iter_mut().for_each(Member::kill);
    let doomed = (0..20).map(async |_| {
        let mut kv = pb::kv_client::KvClient::new(client.0.clone());
        tokio::time::timeout(Duration::from_secs(1), kv.put(put_leased("doomed", Vec::new(), 0))).await
    });
    futures::future::join_all(doomed).await;
    members[0].kill();
    start_all(&mut members[1..], &kelson(), &[]).await;
    Client::of(&members[1]).await.put("acknowledged", b"v", 0).await;
    members.iter_mut().for_each(Member::kill);

    let exports = members.each_ref().map(|member| {
        let (output, history) = export(scratch.path(), &format!("--data-dir {}", member.name)).unwrap();
        assert!(
            output.contains(&format!("cluster {cluster_id:x}")) && !output.contains("warning"),
            "{output}"
        );
        (["term ", "index ", "revision "].map(|word| number_after(&output, word)), history)
    });
    let (chosen, deposed) = (exports.iter().max().unwrap(), &exports[0]);
    assert!(chosen.1.contains("acknowledged") && !chosen.1.contains("doomed"));
    assert!(deposed.0[2] > chosen.0[2] && !deposed.1.contains("acknowledged"));
}

#[tokio::test]
async fn a_log_without_entries_has_the_position_of_its_database() {
    let (scratch, _source, expected) = saved().await;
    let members = cluster::<3>(scratch.path(), "m");
    members[0].restore_unchanged(&kelson(), "s.db").unwrap();
    let (output, _) = export(scratch.path(), "--data-dir m0").unwrap();
    assert!(output.contains("term 1, index 3,") && !output.contains("warning"), "{output}");
    assert_eq!(number_after(&output, "revision "), expected.revision);
}

#[tokio::test]
async fn a_database_alone_is_restored_and_exported_unless_it_is_corrupt() {
    let (scratch, mut source, expected) = saved().await;
    let scratch = scratch.path();
    let [running] = cluster(scratch, "running");
    assert!(
        running
            .restore_unchanged(&kelson(), "source0/member/snap/db")
            .unwrap_err()
            .contains("another process")
    );
    source.stop().await;
    shell(
        scratch,
        "mkdir -p bare/member/snap; cp source0/member/snap/db bare/member/snap; cp bare/member/snap/db .",
    );
    shell(scratch, "cp -a source0 lost; rm -r lost/member/wal");
    let history = run(&kelson(), scratch, "snapshot history s.db").unwrap();
    for (path, warns) in [("db", true), ("bare", true), ("lost", true), ("source0", false)] {
        let mut copy = cluster::<1>(scratch, &format!("from-{path}"));
        let mut source = path.to_owned();
        if warns && path != "db" {
            let errors = [
                export(scratch, &format!("--data-dir {path}")).unwrap_err(),
                copy[0].restore(&kelson(), path).unwrap_err(),
            ];
            assert!(errors.iter().all(|error| error.contains("--allow-stale")), "{errors:?}");
            source += " --allow-stale";
        }
        let (output, changes) = export(scratch, &format!("--data-dir {source}")).unwrap();
        assert_eq!((output.contains(INCOMPLETE), &changes), (warns, &history), "{output}");
        let output = copy[0].restore_unchanged(&kelson(), &source).unwrap();
        let missing = format!("writes after revision {} may be missing", expected.revision);
        assert_eq!(output.contains(&missing), warns, "{output}");
        start_all(&mut copy, &kelson(), &[]).await;
        assert_eq!(state(&copy[0]).await, expected, "{path}");
    }

    // With its index file, a database opens without reading this row.
    let [copy] = cluster(scratch, "copy");
    shell(scratch, "head -c 100000 db > cut");
    corrupt(&scratch.join("db"), b"leased/7");
    corrupt(&scratch.join("from-db0/member/snap/db"), b"leased/7");
    for path in ["db", "cut", "from-db0"] {
        let errors = [
            export(scratch, &format!("--data-dir {path}")).unwrap_err(),
            copy.restore(&kelson(), &format!("{path} --skip-hash-check")).unwrap_err(),
        ];
        assert!(errors.iter().all(|error| error.contains("damaged")), "{errors:?}");
        assert!(!scratch.join("e.db").exists() && !copy.data_dir.exists());
    }
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn a_corrupt_log_is_used_up_to_the_corruption() {
    let scratch = tempfile::tempdir().unwrap();
    let scratch = scratch.path();
    let [mut member] = cluster(scratch, "m");
    member.wal_dir = Some(scratch.join("wal"));
    member.start(&kelson(), &[]);
    member.ready().await;
    let checkpoint = Client::of(&member).await.put("in-the-database", b"v", 0).await;
    member.stop().await;
    member.start_with(
        command_in(&kelson(), scratch).env("GOFAIL_FAILPOINTS", "backendBeforeCommit=sleep(90000)"),
    );
    member.ready().await;
    let client = Client::of(&member).await;
    client.put("before", b"v", 0).await;
    let expected = client.state().await;
    // Some copy of the text lies within one sector.
    client.put("broken", &b"needle".repeat(4), 0).await;
    client.put("after", b"v", 0).await;
    member.kill();
    let exported = |flags| {
        let (output, _) = export(scratch, flags).unwrap();
        (number_after(&output, "revision ") - checkpoint, output.contains(INCOMPLETE))
    };
    assert_eq!(exported("--data-dir m0 --wal-dir wal"), (3, false));
    assert_eq!(exported("--data-dir m0 --allow-stale"), (0, true));

    corrupt(&scratch.join("wal/0000000000000001.wal"), b"needle");
    let before = [tree(&member.data_dir), tree(&scratch.join("wal"))];
    assert_eq!(exported("--data-dir m0 --wal-dir wal --allow-stale"), (1, true));
    assert!(export(scratch, "--data-dir m0 --wal-dir wal").unwrap_err().contains("--allow-stale"));
    let mut copy = cluster::<1>(scratch, "copy");
    let output = copy[0].restore_unchanged(&kelson(), "m0 --from-wal-dir wal --allow-stale").unwrap();
    assert!(output.contains("0000000000000001.wal is damaged at byte"), "{output}");
    start_all(&mut copy, &kelson(), &[]).await;
    assert_eq!(state(&copy[0]).await, expected);
    assert_eq!([tree(&member.data_dir), tree(&scratch.join("wal"))], before);

    copy[0].stop().await;
    let foreign = export(scratch, "--data-dir m0 --wal-dir copy0/member/wal").unwrap_err();
    assert!(foreign.contains("does not belong"), "{foreign}");
    shell(scratch, "rm m0/member/identity");
    assert_eq!(exported("--data-dir m0 --wal-dir wal --allow-stale"), (1, true));
}
