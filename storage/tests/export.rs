//! The size of a snapshot, with the page layout of a release build.

use std::sync::Arc;

use kelson_storage::disk::os::RealDisk;
use kelson_storage::etcd::Export;
use kelson_storage::limits::CacheBudget;
use kelson_storage::revision::Revision;
use kelson_storage::store::{Store, StoreOptions};
use kelson_storage::tables::{LeaseRow, Row, WriteBatch};

/// The bound that `docs/reference/limits.md` states.
#[test]
fn a_snapshot_exceeds_the_bytes_in_use_by_at_most_2_percent_and_64_kib() {
    for (rows, row_bytes, leases) in [
        (30_000, 30, 0),
        (2_000, 2_100, 0),
        (400, 11_000, 0),
        (300, 16_500, 0),
        (150, 32_800, 0),
        (20, 262_200, 0),
        (0, 0, 30_000),
    ] {
        let scratch = tempfile::tempdir().unwrap();
        let options = StoreOptions { database: scratch.path().join("db"), cache: CacheBudget::default() };
        let store = Store::open(Arc::new(RealDisk::without_sync()), options).unwrap();
        let tables = store.reader().tables();
        let row = Arc::new(Row { kv: vec![7; row_bytes].into(), ..Row::default() });
        let batch = WriteBatch {
            rows: (0..rows).map(|sub| (Revision::new(2, sub), Arc::clone(&row))).collect(),
            leases_put: (1..=leases).map(|id| LeaseRow { id: -id, ttl: 9_000_000_000 }).collect(),
            ..WriteBatch::default()
        };
        tables.write(&batch, false).unwrap();
        let in_use = tables.size().in_use;
        let bytes = Export::pin(tables).unwrap().measure(&mut |_| Ok(())).unwrap().bytes();
        assert!(
            (in_use * 9 / 10..=in_use + in_use / 50 + 64 * 1024).contains(&bytes),
            "{rows} rows of {row_bytes} bytes and {leases} leases: {in_use} in use, {bytes} in the snapshot"
        );
    }
}
