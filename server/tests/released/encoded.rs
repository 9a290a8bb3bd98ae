//! The fixtures of compression and encryption at rest: their test, and the workload that wrote them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kelson_storage::disk::os::RealDisk;
use kelson_storage::snapshot::{ImageReader, ImageWriter};
use kelson_storage::tables::Tables;

use crate::KELSON;
use crate::released::assert_same;
use crate::released::fixtures::{self, Fixtures};
use crate::released::member::Running;
use crate::released::report::report;
use crate::released::since_0_3_0::{restore, value};

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/level-3/encoded.tar.gz");

/// The only frame of the peer snapshot of the directory `compressed`.
const SNAPSHOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/stored-rows/snapshot");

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
async fn a_peer_snapshot_with_compressed_rows_restores_the_whole_state() {
    let fixtures = Fixtures::unpack_from(ARCHIVE);
    let data_dir = fixtures.path("compressed");
    std::fs::remove_file(fixtures::database(&data_dir)).unwrap();
    std::fs::remove_file(fixtures::index_file(&data_dir)).unwrap();
    let mut reader = ImageReader::create(Arc::new(RealDisk::new()), &fixtures::database(&data_dir)).unwrap();
    reader.feed(std::fs::read(SNAPSHOT).unwrap().into()).unwrap();
    reader.finish().unwrap();
    let member = Running::start(KELSON, &data_dir).await;
    assert_same(&report(&member).await, &std::fs::read_to_string(fixtures.path("compressed.txt")).unwrap());
}

#[test]
#[ignore = "writes the fixture; see README.md"]
fn write_snapshot() {
    let fixtures = Fixtures::unpack_from(ARCHIVE);
    let database = fixtures::database(&fixtures.path("compressed"));
    let mut writer =
        ImageWriter::new(&Tables::open(Arc::new(RealDisk::new()), &database, 0).unwrap()).unwrap();
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    std::fs::write(output.join("snapshot"), writer.next_frame().unwrap().unwrap()).unwrap();
    assert_eq!(writer.next_frame().unwrap(), None);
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
