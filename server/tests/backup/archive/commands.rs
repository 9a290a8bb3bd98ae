//! `kelson archive list`, `history`, `export`, `verify` and `delete`, on intact and on damaged files.

use std::fs;
use std::time::Duration;

use super::{Archive, text};
use crate::backup::data::state;
use crate::backup::member::cluster;
use crate::backup::tools::{kelson, run};

#[tokio::test]
async fn a_moment_before_a_compaction_is_exported_by_its_time_or_revision() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (_member, client) = archive.single("m", &[]).await;
    client.fill(1).await;
    client.put("odd\n\u{1b}key", b"old", 0).await;
    let revision = client.put("odd\n\u{1b}key", b"new", 0).await;
    let wanted = client.state().await;
    tokio::time::sleep(Duration::from_millis(20)).await;
    let last = client.delete_prefix("odd").await;
    client.compact(last).await;
    archive.reaches(last).await;

    let lines = archive.run(r"history --prefix odd\x0a").unwrap();
    let ends: Vec<_> = lines.lines().map(|line| line.splitn(3, '\t').last().unwrap()).collect();
    let end = |kind, cause| format!("{kind}\todd\\x0a\\x1bkey\t-\tm0\t{cause}");
    assert_eq!(ends, [end("CREATE", "put"), end("UPDATE", "put"), end("DELETE", "delete")]);
    // An empty list says how far the archive reaches, unless `--until` lies within the archive.
    for (until, names_end) in [("", true), ("--until=2020-01-01T00:00:00Z", false)] {
        let mut history = archive.kelson();
        history.args(["archive", "history", &archive.url, "--prefix=none"]);
        let summary =
            String::from_utf8(history.args(until.split_whitespace()).output().unwrap().stderr).unwrap();
        assert_eq!(
            summary.contains(&format!("the archive ends at revision {last} (")),
            names_end,
            "{summary}"
        );
    }
    let changes = archive.json("history --prefix odd");
    assert_eq!([&changes[1]["previous_value"], &changes[2]["previous_value"]], ["b2xk", "bmV3"]);
    let (time, deleted) = (text(&changes[1]["time"]), text(&changes[2]["time"]));
    assert_eq!(archive.json(&format!("history --prefix odd --since {deleted}")), changes[2..]);

    for (name, flags) in [("time", format!("--at {time}")), ("revision", format!("--revision {revision}"))] {
        let restored = state(&archive.restored(name, &flags).await).await;
        assert_eq!(
            (restored.revision, restored.keys, &restored.leases),
            (revision, wanted.keys, &wanted.leases)
        );
    }
    // Its last row is a deletion.
    assert_eq!(state(&archive.restored("latest", "--at latest").await).await.revision, last);
    for (flags, error) in [
        ("--at 2026-03-08T09:02:10 x.db", "ambiguous without a time zone"),
        ("--at 2020-01-01T00:00:00Z x.db", "The oldest restorable time is 20"),
        ("--revision 999999 x.db", "The newest restorable time is revision"),
        ("--at latest --timeline nope x.db", "there is no timeline"),
        ("--at latest time.db", "already exists"),
        ("x.db", "give either --at or --revision"),
    ] {
        let refusal = archive.run(&format!("export {flags}")).unwrap_err();
        assert!(refusal.contains(error), "{flags}: {refusal}");
    }
    assert!(!scratch.path().join("x.db").exists() && !scratch.path().join("x.db.part").exists());
}

#[tokio::test]
async fn a_bad_file_is_named_with_the_nearest_times_and_never_exported() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (mut member, client) = archive.single("m", &[]).await;
    archive.reaches(client.put("k", b"first", 0).await).await;
    archive.reaches(client.put("k", b"second", 0).await).await;
    let last = client.put("k", b"third", 0).await;
    member.stop().await;
    assert!(archive.run("verify").unwrap().contains("damaged files: 0, gaps: 0"));

    let (segments, base) = (archive.files("/log/"), archive.files("/base/").remove(0));
    let (first, second) = (&segments[0], &segments[segments.len() - 2]);
    for (path, nearest) in
        [(second, "The newest restorable time is revision 2 at 20"), (&base, "No time is restorable")]
    {
        let (whole, name) = (fs::read(path).unwrap(), path.file_name().unwrap().to_str().unwrap());
        let mut flipped = whole.clone();
        flipped[whole.len() - 20] ^= 4;
        for content in [whole[..whole.len() - 3].to_vec(), Vec::new(), flipped, fs::read(first).unwrap()] {
            fs::write(path, content).unwrap();
            let refusal = archive.run(&format!("export --revision {last} x.db")).unwrap_err();
            assert!(refusal.contains(name) && refusal.contains(nearest), "{refusal}");
            assert!(
                archive.run("verify").is_err() && archive.run("history -w json").unwrap_err().contains(name)
            );
        }
        fs::write(path, whole).unwrap();
    }
    assert!(!scratch.path().join("x.db").exists());

    fs::rename(second, second.with_extension("v2")).unwrap();
    let refusal = archive.run(&format!("export --revision {last} x.db")).unwrap_err();
    let first_index = &second.file_name().unwrap().to_str().unwrap()[..20];
    assert!(
        refusal.contains(&format!("log/{first_index}-*")) && refusal.contains("of a later release"),
        "{refusal}"
    );
    assert!(archive.run("verify").is_err() && archive.run("verify --allow-gaps").is_ok());
    assert!(archive.run("export --at latest x.db").unwrap().contains("exported revision 2 "));
}

#[tokio::test]
async fn an_empty_cluster_on_the_same_url_leaves_the_history_alone() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (mut member, client) = archive.single("m", &[]).await;
    let revision = client.put("k", b"v", 0).await;
    member.stop().await;
    let old = archive.reaches(revision).await;
    let (id, files) = (text(&old["timeline"]), crate::backup::tools::tree(&scratch.path().join("archive")));
    member.wipe();
    archive.start(std::slice::from_mut(&mut member), &["--initial-cluster-token=another"]).await;
    member.logs("archived a base").await;
    member.stop().await;
    let now = crate::backup::tools::tree(&scratch.path().join("archive"));
    assert!(files.iter().all(|(path, checksum)| now.get(path) == Some(checksum)));
    assert!(archive.run("export --at latest x.db").unwrap_err().contains("choose with --timeline"));
    archive.run(&format!("export --at latest --timeline {} x.db", &id[..8])).unwrap();
    assert!(
        run(&kelson(), scratch.path(), "snapshot status x.db")
            .unwrap()
            .contains(&format!(", {revision}, 1, "))
    );

    assert!(archive.run("delete --apply").unwrap_err().contains("--timeline must name"));
    assert!(archive.run(&format!("delete --timeline {id} --apply")).unwrap_err().contains("--force"));
    assert!(archive.run(&format!("delete --timeline {id} --force")).unwrap().starts_with("would delete"));
    assert_eq!(archive.json("list").len(), 2);
    archive.run(&format!("delete --timeline {id} --force --apply")).unwrap();
    assert!(archive.files(id).is_empty() && archive.run("verify").is_ok());
}

#[tokio::test]
async fn foreign_entries_are_ignored_and_verify_misses_no_twin_and_no_base() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (mut member, client) = archive.single("m", &[]).await;
    let revision = client.put("k", b"v", 0).await;
    member.stop().await;
    let (segment, base) = (archive.files("/log/").remove(0), archive.files("/base/").remove(0));
    fs::write(segment.with_file_name("odd\u{1b}name"), "").unwrap();
    std::os::unix::fs::symlink("loop", scratch.path().join("archive/loop")).unwrap();
    archive.reaches(revision).await;
    archive.run("verify").unwrap();

    let twin = segment.with_extension("zst.age");
    fs::write(&twin, "").unwrap();
    assert!(archive.run("list").unwrap().contains("files that are not encrypted: "));
    assert!(archive.run("verify").is_err());
    fs::remove_file(twin).unwrap();
    fs::rename(&base, scratch.path().join("base")).unwrap();
    assert!(archive.run("verify --allow-gaps").is_err());
    fs::remove_dir_all(segment.parent().unwrap()).unwrap();
    fs::rename(scratch.path().join("base"), &base).unwrap();
    assert!(archive.run("list").unwrap().contains("that base is still a snapshot"));
}

#[tokio::test]
async fn a_restore_starts_above_the_revisions_of_all_timelines() {
    const LATER: i64 = 4_000_000_000_000_000;
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (mut first, client) = archive.single("a", &[]).await;
    let timeline = archive.reaches(client.put("k", b"v", 0).await).await;
    first.stop().await;
    let moment = format!("{} --at latest --timeline {}", archive.url, text(&timeline["timeline"]));
    let mut later = cluster::<1>(scratch.path(), "b");
    (later[0].restore(&kelson(), &format!("{moment} --new-revision {LATER}"))).unwrap();
    archive.start(&mut later, &[]).await;
    let written = later[0].client().put("k", "later").await;
    later[0].logs("archived a base").await;
    later[0].stop().await;

    let restore = |flags: &str| {
        let line = format!("snapshot restore {moment} --data-dir c {flags}");
        kelson_launcher::outcome(archive.kelson().args(line.split_whitespace()))
    };
    let refusal = restore("--new-revision 1").unwrap_err();
    assert!(refusal.contains(&format!("above {written}")), "{refusal}");
    restore(refusal.split_whitespace().last().unwrap()).unwrap();
    fs::remove_dir_all(scratch.path().join("c")).unwrap();
    let report = restore("").unwrap();
    let revision = report.split("revision: ").nth(1).and_then(|rest| rest.split(',').next());
    assert!(revision.unwrap().parse::<i64>().unwrap() > written, "{report}");

    fs::remove_dir_all(scratch.path().join("c")).unwrap();
    let is_later = |path: &std::path::PathBuf| !path.to_string_lossy().contains(text(&timeline["timeline"]));
    for segment in archive.files("/log/").into_iter().filter(is_later) {
        fs::remove_file(segment).unwrap();
    }
    let refusal = restore("--new-revision 1000").unwrap_err();
    assert!(refusal.contains("the highest in the archive"), "{refusal}");
}
