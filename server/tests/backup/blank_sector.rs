//! A single member that has lost one sector serves again, or its error names a remedy that gives all its data
//! back.

use std::fs;
use std::os::unix::fs::FileExt;

use kelson_launcher::command_in;

use crate::backup::data::{Client, state};
use crate::backup::member::{cluster, start_all};
use crate::backup::restore::saved;
use crate::backup::tools::{kelson, run, shell};

const SECTOR_BYTES: u64 = 512;

const DATABASE: &str = "snap/db";
const SEGMENT: &str = "wal/0000000000000001.wal";

/// What gives the data back.
#[derive(Debug)]
enum Remedy {
    None,
    /// `kelson snapshot export`, and a restore of its file.
    Export,
    /// A start with `--restored`.
    Restored,
    /// A command in `member`, and the words with which the error describes it.
    Shell(&'static str, &'static str),
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn every_structure_with_one_copy_has_a_remedy() {
    let (scratch, _source, _) = saved().await;
    let scratch = scratch.path();
    // A restore writes the `wal-id` files.
    let [mut member] = cluster(scratch, "m");
    member.restore_unchanged(&kelson(), "s.db").unwrap();
    start_all(std::slice::from_mut(&mut member), &kelson(), &[]).await;
    Client::of(&member).await.put("in-the-database", &[1; 2000], 0).await;
    member.stop().await;
    member.start_with(
        command_in(&kelson(), scratch).env("GOFAIL_FAILPOINTS", "backendBeforeCommit=sleep(90000)"),
    );
    member.ready().await;
    Client::of(&member).await.put("only-in-the-log", b"v", 0).await;
    let expected = state(&member).await;
    member.kill();
    shell(
        scratch,
        r#"echo '{"term":1,"index":1}' > m0/member/adopted; echo '{"format":1}' > m0/member/backups.json
           echo KELSNIDX > m0/member/snap/db.index; mv m0 sound"#,
    );
    let segment = fs::read(scratch.join("sound/member").join(SEGMENT)).unwrap();
    let entry = segment.windows(15).position(|bytes| bytes == b"in-the-database").unwrap() as u64;

    for (structure, file, offset, remedy) in [
        ("superblock", DATABASE, 0, Remedy::None),
        ("copy of the header", DATABASE, 512, Remedy::None),
        ("header", DATABASE, 4096, Remedy::None),
        ("block checksums", DATABASE, 8192, Remedy::Export),
        ("index file", "snap/db.index", 0, Remedy::None),
        ("catalog of backups", "backups.json", 0, Remedy::None),
        ("segment header", SEGMENT, 0, Remedy::Export),
        ("state record of a segment", SEGMENT, 512, Remedy::Export),
        ("applied entry", SEGMENT, entry, Remedy::Export),
        ("identity", "identity", 0, Remedy::Export),
        ("id of the database", "wal-id", 0, Remedy::Shell("cp wal/wal-id .", "member/wal/wal-id over it")),
        ("id of the log", "wal/wal-id", 0, Remedy::Shell("cp wal-id wal", "member/wal-id over it")),
        ("incarnations", "incarnations", 0, Remedy::Restored),
        ("adoption", "adopted", 0, Remedy::Shell("rm adopted", "delete it")),
    ] {
        shell(scratch, "rm -rf m0 e.db; cp -a sound m0");
        let directory = member.data_dir.join("member");
        let damaged = fs::File::options().write(true).open(directory.join(file)).unwrap();
        let start = offset / SECTOR_BYTES * SECTOR_BYTES;
        let length = SECTOR_BYTES.min(damaged.metadata().unwrap().len() - start);
        damaged.write_all_at(&vec![0; length as usize], start).unwrap();

        if !matches!(remedy, Remedy::None) {
            member.start(&kelson(), &[]);
            let status = member.ended().await;
            let log = member.log();
            let words = match remedy {
                Remedy::Shell(_, words) => words,
                Remedy::Restored => "--restored",
                _ => "kelson snapshot export",
            };
            let error = log.lines().last().unwrap();
            assert!(
                status.code() == Some(1) && error.contains(file) && error.contains(words),
                "{structure}: {error}"
            );
        }
        let mut flags = Vec::new();
        match remedy {
            Remedy::None => {}
            Remedy::Restored => flags.push("--restored=once"),
            Remedy::Export => {
                let output = run(&kelson(), scratch, "snapshot export e.db --data-dir m0").unwrap();
                assert!(!output.contains("warning"), "{structure}: {output}");
                member.wipe();
                member.restore_unchanged(&kelson(), "e.db").unwrap();
            }
            Remedy::Shell(command, _) => shell(&directory, command),
        }
        start_all(std::slice::from_mut(&mut member), &kelson(), &flags).await;
        assert_eq!(state(&member).await, expected, "{structure}");
        let is_logged = member.log().contains("restored the corrupt header");
        assert_eq!(is_logged, matches!(structure, "superblock" | "header"), "{structure}");
        member.kill();
    }
}

#[tokio::test]
async fn no_blank_page_makes_an_export_panic_while_the_file_shrinks() {
    let scratch = tempfile::tempdir().unwrap();
    let scratch = scratch.path();
    let [mut member] = cluster(scratch, "m");
    start_all(std::slice::from_mut(&mut member), &kelson(), &[]).await;
    Client::of(&member).await.put("k", b"v", 0).await;
    member.stop().await;
    run(&kelson(), scratch, "snapshot export s.db --data-dir m0").unwrap();
    member.wipe();
    member.restore_unchanged(&kelson(), "s.db").unwrap();
    start_all(std::slice::from_mut(&mut member), &kelson(), &[]).await;
    let path = member.data_dir.join("member").join(DATABASE);
    let mut images = Vec::new();
    // Each snapshot makes a durable commit, and the first few change the file's size.
    for round in 0..6 {
        Client::of(&member).await.put("k", &[round], 0).await;
        run(&kelson(), scratch, &format!("snapshot save s.db --endpoints {}", member.endpoint())).unwrap();
        member.signal(libc::SIGSTOP);
        images.push(fs::read(&path).unwrap());
        member.signal(libc::SIGCONT);
    }
    member.kill();
    for image in images {
        for at in (0..image.len()).step_by(4096).filter(|at| image[*at..][..512] != [0; 512]) {
            let mut damaged = image.clone();
            damaged[at..][..512].fill(0);
            fs::write(scratch.join("db"), damaged).unwrap();
            drop(fs::remove_file(scratch.join("e.db")));
            let error =
                run(&kelson(), scratch, "snapshot export e.db --data-dir db").err().unwrap_or_default();
            assert!(!error.contains("panicked"), "at {at}: {error}");
        }
    }
}
