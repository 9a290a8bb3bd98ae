//! The fixture of feature level 2, with state record 3: its test, and the workload that wrote it.

use std::path::PathBuf;
use std::sync::Arc;

use kelson_proto::etcdserverpb::{self as pb, cluster_client::ClusterClient};
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::feature_level::FeatureLevel;
use kelson_storage::tables::Tables;

use crate::released::fixtures::{Fixtures, database};
use crate::released::member::Member;
use crate::released::report::report;
use crate::released::{BINARY, assert_same};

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
    let meta = tables
        .expect("the database opens")
        .meta()
        .expect("it has a state record");
    assert_eq!(
        (meta.feature_level(), meta.removed_members.len()),
        (FeatureLevel::Two, 1)
    );

    let member = Member::start(BINARY, &data_dir).await;
    assert_same(&report(&member).await, REPORT);
    let request = pb::MemberListRequest { linearizable: true };
    let list = ClusterClient::new(member.channel.clone())
        .member_list(request)
        .await;
    let members = list.expect("member list succeeds").into_inner().members;
    let learners = members.iter().filter(|member| member.is_learner);
    assert_eq!(
        learners.map(|member| &member.peer_ur_ls[0]).collect::<Vec<_>>(),
        [LEARNER_URL]
    );
    // The write needs no acknowledgement from the joining voter.
    assert_eq!(member.put("new", "written", 0).await, meta.revision as i64 + 1);
}

#[tokio::test]
#[ignore = "writes the fixture; see README.md"]
async fn write_fixture() {
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    let member = Member::start(BINARY, &output.join("stopped")).await;
    member.put("history", "compacted", 0).await;
    member.compact(member.put("history", "first", 0).await).await;
    member.put("history", "second", 0).await;

    let add = async |url: &str, is_learner| {
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![url.to_owned()],
            is_learner,
        };
        let added = ClusterClient::new(member.channel.clone())
            .member_add(request)
            .await;
        added
            .expect("the addition")
            .into_inner()
            .member
            .expect("the new member")
            .id
    };
    let request = pb::MemberRemoveRequest {
        id: add(LEARNER_URL, true).await,
    };
    let removed = ClusterClient::new(member.channel.clone())
        .member_remove(request)
        .await;
    removed.expect("the removal");
    add(LEARNER_URL, true).await;
    add(JOINING_VOTER_URL, false).await;
    std::fs::write(output.join("stopped.txt"), report(&member).await).unwrap();
    member.stop().await;
}
