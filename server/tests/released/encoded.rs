//! The fixtures of compression and encryption at rest: their test, and the workload that wrote them.

use std::path::PathBuf;
use std::time::Duration;

use crate::KELSON;
use crate::released::assert_same;
use crate::released::fixtures::Fixtures;
use crate::released::member::Running;
use crate::released::report::report;
use crate::released::since_0_3_0::{restore, value};

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/level-3/encoded.tar.gz");

/// The directories, and the flags of each.
const DIRECTORIES: [(&str, &[&str]); 2] = [
    ("compressed", &[]),
    ("encrypted", &["--encryption-key-command=echo AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="]),
];

#[tokio::test]
async fn compressed_and_encrypted_directories_open_whole() {
    let fixtures = Fixtures::unpack_from(ARCHIVE);
    for (name, flags) in DIRECTORIES {
        let member = Running::start_with(KELSON, &fixtures.path(name), flags).await;
        let expected = std::fs::read_to_string(fixtures.path(&format!("{name}.txt"))).unwrap();
        assert_same(&report(&member).await, &expected);
        assert!(member.process.log().contains("\"from_index_file\":true"));
    }
}

#[tokio::test]
#[ignore = "writes the fixture; see README.md"]
async fn write_fixture() {
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    for (name, flags) in DIRECTORIES {
        let (source, data_dir) = (output.join(format!("{name}.source")), output.join(name));
        let member = Running::start(KELSON, &source).await;
        for number in 0..170 {
            member.put("object", value(number), 0).await;
        }
        member.compact(2).await;
        member.stop().await;
        restore(KELSON, &source, &data_dir, flags);
        let member = Running::start_with(KELSON, &data_dir, flags).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        member.put("in the log", value(0), 0).await;
        std::fs::write(output.join(format!("{name}.txt")), report(&member).await).unwrap();
        member.kill();
    }
}
