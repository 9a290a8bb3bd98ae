//! [`ProjectedSize`]: the bytes that the database will use once it holds every applied row.
//!
//! The database is written in the background and can be a whole burst behind apply, so a quota on its size
//! alone would admit writes far beyond the limit.

use std::sync::atomic::{AtomicU64, Ordering};

use super::state::State;

/// Updated under the state lock and read without it, so that a write request does not wait for apply.
pub(super) struct ProjectedSize {
    /// Bytes in use as of the overlay's written revision. The database's own figure grows before the overlay
    /// learns of a commit, so a sum with it would count a batch twice and could raise a false alarm.
    written: AtomicU64,
    total: AtomicU64,
}

impl ProjectedSize {
    pub(crate) fn of(state: &State) -> Self {
        let size = Self { written: AtomicU64::new(0), total: AtomicU64::new(0) };
        size.checkpointed(state);
        size
    }

    /// Updates the size when the overlay's written revision is that of the database.
    pub(crate) fn checkpointed(&self, state: &State) {
        self.written.store(state.tables.size().in_use, Ordering::Relaxed);
        self.applied(state);
    }

    /// Updates the size after apply has added rows.
    pub(crate) fn applied(&self, state: &State) {
        let unwritten = state.overlay.unwritten_encoded_bytes() as u64;
        let total = self.written.load(Ordering::Relaxed) + unwritten;
        self.total.store(total, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use crate::command::{Command, Put};
    use crate::store::tests::Fixture;

    const VALUE_BYTES: u64 = 100_000;

    fn put_large(fixture: &mut Fixture) {
        let put = Put {
            key: "k".into(),
            value: vec![1; usize::try_from(VALUE_BYTES).unwrap()].into(),
            ..Put::default()
        };
        fixture.run(Command::Put(put)).unwrap();
    }

    #[test]
    fn a_row_counts_once_from_its_apply_until_its_compaction() {
        let mut fixture = Fixture::new();
        let reader = fixture.store.reader();
        let empty = reader.size().in_use;
        assert_eq!(reader.projected_in_use(), empty);
        for rows in 1..=3 {
            put_large(&mut fixture);
            assert_eq!((reader.projected_in_use() - empty) / VALUE_BYTES, rows);
        }
        assert_eq!(reader.size().in_use, empty);

        let projected = reader.projected_in_use();
        fixture.checkpointer.step(false).unwrap();
        assert_eq!(reader.projected_in_use(), reader.size().in_use);
        assert!((projected..projected + projected / 50).contains(&reader.size().in_use));

        fixture.run(Command::Compact { revision: 4 }).unwrap();
        while fixture.checkpointer.step(true).unwrap().compaction_pending {}
        assert_eq!((reader.projected_in_use() - empty) / VALUE_BYTES, 1);
    }
}
