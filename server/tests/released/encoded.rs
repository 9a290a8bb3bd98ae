//! The fixtures of compression and encryption at rest: their test, and the workload that wrote them.

use std::path::PathBuf;
use std::time::Duration;

use kelson_proto::etcdserverpb::CompactionRequest;

use crate::released::fixtures::Fixtures;
use crate::released::member::Member;
use crate::released::report::report;
use crate::released::{BINARY, assert_same};

const ARCHIVE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/released/level-3/encoded.tar.gz"
);

/// The directories, and the flags of each.
const DIRECTORIES: [(&str, &[&str]); 2] = [
    ("compressed", &[]),
    (
        "encrypted",
        &["--encryption-key-command=echo AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="],
    ),
];

#[tokio::test]
async fn compressed_and_encrypted_directories_open_whole() {
    let fixtures = Fixtures::unpack_from(ARCHIVE);
    for (name, flags) in DIRECTORIES {
        let member = Member::start_with(BINARY, &fixtures.path(name), flags).await;
        let expected = std::fs::read_to_string(fixtures.path(&format!("{name}.txt"))).unwrap();
        assert_same(&report(&member).await, &expected);
        assert!(member.log().contains("\"from_index_file\":true"));
    }
}

#[tokio::test]
#[ignore = "writes the fixture; see README.md"]
async fn write_fixture() {
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    for (name, flags) in DIRECTORIES {
        let (source, data_dir) = (output.join(format!("{name}.source")), output.join(name));
        let value = |number: u64| {
            let line = |line: u64| {
                format!(
                    "{:x}: {}\n",
                    line.wrapping_mul(0x9e37_79b9_7f4a_7c15),
                    number.is_multiple_of(line)
                )
            };
            (1..600).map(line).collect::<String>()
        };
        let member = Member::start(BINARY, &source).await;
        for number in 0..170 {
            member.put("object", value(number), 0).await;
        }
        let compaction = CompactionRequest {
            revision: 2,
            physical: true,
        };
        member.kv().compact(compaction).await.unwrap();
        member.stop().await;
        // A restore writes an index file, however few the rows are.
        let mut restore = std::process::Command::new(BINARY);
        restore
            .args(["snapshot", "restore"])
            .arg(&source)
            .arg("--data-dir")
            .arg(&data_dir);
        assert!(restore.args(flags).status().unwrap().success());
        let member = Member::start_with(BINARY, &data_dir, flags).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        member.put("in the log", value(0), 0).await;
        std::fs::write(output.join(format!("{name}.txt")), report(&member).await).unwrap();
        member.kill();
    }
}
