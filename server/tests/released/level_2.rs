//! The fixture of feature level 2, with state record 3: its test, and the workload that wrote it.

use std::path::PathBuf;
use std::sync::Arc;

use kelson_launcher::membership::added_id;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::feature_level::FeatureLevel;
use kelson_storage::tables::Tables;

use crate::KELSON;
use crate::released::assert_same;
use crate::released::fixtures::{Fixtures, database};
use crate::released::member::Running;
use crate::released::report::report;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/level-2/data.tar.gz");
const REPORT: &str = include_str!("level-2/stopped.txt");

/// Peer URLs of the members that never start.
const LEARNER_URL: &str = "http://127.0.0.1:1";
const JOINING_VOTER_URL: &str = "http://127.0.0.1:2";

#[tokio::test]
async fn a_directory_with_state_record_3_keeps_its_level_and_its_members_roles() {
    let fixtures = Fixtures::unpack_from(ARCHIVE);
    let data_dir = fixtures.path("stopped");
    let tables = Tables::open(Arc::new(ReadOnlyDisk::default()), &database(&data_dir), 0);
    let meta = tables.expect("the database opens").meta().expect("it has a state record");
    assert_eq!((meta.feature_level(), meta.removed_members.len()), (FeatureLevel::Two, 1));

    let member = Running::start(KELSON, &data_dir).await;
    assert_same(&report(&member).await, REPORT);
    let members = member.member_list().await.members;
    let learners = members.iter().filter(|member| member.is_learner);
    assert_eq!(learners.map(|member| &member.peer_ur_ls[0]).collect::<Vec<_>>(), [LEARNER_URL]);
    // The write needs no acknowledgement from the joining voter.
    assert_eq!(member.put("new", "written", 0).await, meta.revision as i64 + 1);
}

#[tokio::test]
#[ignore = "writes the fixture; see README.md"]
async fn write_fixture() {
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    let member = Running::start(KELSON, &output.join("stopped")).await;
    member.put("history", "compacted", 0).await;
    member.compact(member.put("history", "first", 0).await).await;
    member.put("history", "second", 0).await;

    let removed = added_id(&member.add_learner(&[LEARNER_URL]).await.unwrap());
    member.remove_member(removed).await.unwrap();
    member.add_learner(&[LEARNER_URL]).await.unwrap();
    member.add_voter(&[JOINING_VOTER_URL]).await.unwrap();
    std::fs::write(output.join("stopped.txt"), report(&member).await).unwrap();
    member.stop().await;
}
