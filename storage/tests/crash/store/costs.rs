//! The reads and the space that the background work takes, before and after a restart.

use kelson_storage::tables::WriteBatch;

use super::*;

/// Returns a member with 10 MB of rows and an index file.
fn loaded() -> Member {
    let mut member = Member::new();
    member.put(0..10_000, 1000);
    member.write_index_file();
    member
}

#[test]
fn a_compaction_of_few_rows_reads_little() {
    let running = loaded();
    for mut member in [running.killed(), running] {
        // The first row of every other transaction: only the rows between them show how far apart they are.
        member.put((0..10_000).step_by(256), 1000);
        member.compact(0);
        let before = member.disk.bytes_read();
        member.settle();
        let read = member.disk.bytes_read() - before;
        assert!(read < 1_000_000, "{read}");
        assert_eq!(member.rows().len(), 10_000);
    }
}

#[test]
fn large_rows_are_deleted_in_small_batches() {
    let mut member = Member::new();
    member.put(0..24, 1 << 20);
    member.put(0..24, 1);
    member.compact(0);
    while member.checkpointer.deleted_rows() == 0 {
        member.checkpointer.step(false).unwrap();
    }
    assert!(member.checkpointer.deleted_rows() <= 17);
    member.settle();
    assert_eq!(member.rows().len(), 24);
}

#[test]
fn row_verification_lets_pages_be_freed_and_misses_no_compacted_row() {
    let mut member = loaded().killed();
    member.checkpointer.check_rows().unwrap();
    member.settle();
    let tables = member.store.reader().tables();
    let before = tables.file_usage().used_bytes;
    member.put(0..7000, 1);
    member.compact(0);
    member.settle();
    for _ in 0..4 {
        assert!(member.checkpointer.step(true).unwrap().check_pending);
    }
    assert!(tables.file_usage().used_bytes < before / 2);
    while member.checkpointer.step(false).unwrap().check_pending {}
}

#[test]
fn row_verification_notices_a_row_that_vanishes() {
    let mut member = loaded();
    member.checkpointer.check_rows().unwrap();
    let tables = member.store.reader().tables();
    let loss = WriteBatch {
        deletes: vec![Revision::new(50, 0)],
        meta: tables.meta().unwrap(),
        ..WriteBatch::default()
    };
    tables.write(&loss, true).unwrap();
    let fault = (0..100).find_map(|_| member.checkpointer.step(false).err()).unwrap();
    assert!(fault.to_string().contains("found 9999 rows, expected 10000"));
}
