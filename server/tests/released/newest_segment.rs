//! The fixture of a WAL that records its newest segment.

use std::fs;

use kelson_launcher::{command, outcome};

use crate::KELSON;
use crate::released::fixtures::Fixtures;
use crate::released::member::Running;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/newest-segment/data.tar.gz");

#[tokio::test]
async fn a_directory_that_records_its_newest_segment_opens_only_with_that_segment() {
    let fixtures = Fixtures::unpack_from(ARCHIVE);
    let (data_dir, aside) = (fixtures.path("killed"), fixtures.path("aside"));
    let newest = data_dir.join("member/wal/0000000000000002.wal");
    fs::rename(&newest, &aside).unwrap();
    let refusal = outcome(command(KELSON).args(["wal-dump", "--data-dir"]).arg(&data_dir)).unwrap_err();
    assert!(refusal.contains("the newest segment of the log is missing"), "{refusal}");

    fs::rename(&aside, &newest).unwrap();
    let member = Running::start(KELSON, &data_dir).await;
    assert_eq!(member.get("key").await.expect("the key").value, "newest");
}
