//! The fixtures of feature level 4, with state records 6 and 7: their test, and the workload that wrote them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kelson_launcher::eventually;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::history_id::HistoryId;
use kelson_storage::limits::CacheBudget;
use kelson_storage::store::{Store, StoreOptions};

use crate::KELSON;
use crate::released::fixtures::{Fixtures, database};
use crate::released::member::Running;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/level-4/data.tar.gz");

/// Each directory, and the flag that it was written with.
const DIRECTORIES: [(&str, &str); 2] =
    [("plain", "--compression=false"), ("compressed", "--compression=true")];

/// A value that is stored compressed.
fn value() -> String {
    "kind: ConfigMap\n".repeat(200)
}

fn history_id(data_dir: &Path) -> Option<HistoryId> {
    let options = StoreOptions { database: database(data_dir), cache: CacheBudget::of(1 << 20) };
    Store::open(Arc::new(ReadOnlyDisk::default()), options).expect("the database opens").reader().history_id()
}

#[tokio::test]
async fn a_directory_with_state_record_6_or_7_keeps_its_history_id_and_its_token() {
    let fixtures = Fixtures::unpack_from(ARCHIVE);
    for (name, flag) in DIRECTORIES {
        let data_dir = fixtures.path(name);
        let id = history_id(&data_dir);
        assert!(id.is_some_and(HistoryId::began_empty), "{id:?}");
        let member = Running::start_with(KELSON, &data_dir, &[flag, "--restored=token"]).await;
        assert_eq!(member.get("key").await.expect("the key").value, value());
        member.stop().await;
        assert_eq!(history_id(&data_dir), id);
    }
}

#[tokio::test]
#[ignore = "writes the fixture; see README.md"]
async fn write_fixture() {
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    for (name, flag) in DIRECTORIES {
        let data_dir = output.join(name);
        eventually("the history id", async || {
            let member = Running::start_with(KELSON, &data_dir, &[flag, "--restored=token"]).await;
            member.put("key", value(), 0).await;
            member.stop().await;
            history_id(&data_dir).is_some()
        })
        .await;
    }
}
