//! [`Overlay`]: the newest records in memory, by revision. A lookup tries the overlay first, and then the
//! database.
//!
//! Apply adds each new record here, and a checkpoint writes it to the database later. Until then the overlay
//! has the only copy that readers can reach, so the record is never evicted. Records that have been written
//! remain as a cache for readers and watchers, up to a limit in bytes.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::revision::Revision;
use crate::tables::Row;

/// Memory that a record takes in addition to its encoding: the `Row`, its reference counts and its slot.
const ROW_OVERHEAD_BYTES: usize = 96;

/// Initial capacity for a revision with several records, which is one cache line of pointers. Few
/// transactions write more keys, so the vector rarely has to grow.
const SLOT_ROWS: usize = 8;

/// The records of consecutive main revisions, one slot per revision, so that a lookup needs no search.
pub struct Overlay {
    /// The main revision of the first slot or, if there are no slots, of the next record.
    first_main: u64,
    slots: VecDeque<Slot>,
    bytes: usize,
    unwritten_bytes: usize,
    unwritten_rows: usize,
    /// Everything up to this main revision is in the database.
    written: u64,
    bytes_max: usize,
}

/// The records of one main revision; nearly always there is one.
enum Slot {
    One(Arc<Row>),
    Many(Vec<Arc<Row>>),
}

impl Slot {
    fn rows(&self) -> &[Arc<Row>] {
        match self {
            Self::One(row) => std::slice::from_ref(row),
            Self::Many(rows) => rows,
        }
    }

    fn bytes(&self) -> usize {
        self.rows().iter().map(|row| row_bytes(row)).sum()
    }
}

fn row_bytes(row: &Row) -> usize {
    row.kv.len() + ROW_OVERHEAD_BYTES
}

impl Overlay {
    /// An empty overlay over a database that holds everything up to main revision `written`.
    pub fn new(written: u64, bytes_max: usize) -> Self {
        Self {
            first_main: written + 1,
            slots: VecDeque::new(),
            bytes: 0,
            unwritten_bytes: 0,
            unwritten_rows: 0,
            written,
            bytes_max,
        }
    }

    /// Adds the record of `revision`, which follows the last one added.
    pub fn push(&mut self, revision: Revision, row: Arc<Row>) {
        let bytes = row_bytes(&row);
        self.bytes += bytes;
        self.unwritten_bytes += bytes;
        self.unwritten_rows += 1;
        let next_main = self.first_main + self.slots.len() as u64;
        if revision.main == next_main {
            assert_eq!(revision.sub, 0, "first change of revision {revision} is missing");
            self.slots.push_back(Slot::One(row));
            self.trim();
            return;
        }
        assert_eq!(revision.main + 1, next_main, "records out of order at {revision}");
        let slot = self.slots.back_mut().expect("a revision with a first change has a slot");
        assert_eq!(revision.sub as usize, slot.rows().len(), "records out of order at {revision}");
        match slot {
            Slot::Many(rows) => rows.push(row),
            Slot::One(first) => {
                let mut rows = Vec::with_capacity(SLOT_ROWS);
                rows.extend([Arc::clone(first), row]);
                *slot = Slot::Many(rows);
            }
        }
    }

    /// The record of `revision`, if it is in memory.
    pub fn get(&self, revision: Revision) -> Option<&Arc<Row>> {
        let slot = revision.main.checked_sub(self.first_main)?;
        self.slots.get(usize::try_from(slot).ok()?)?.rows().get(revision.sub as usize)
    }

    /// Whether every record from main revision `main` on is in memory.
    pub fn covers(&self, main: u64) -> bool {
        main >= self.first_main
    }

    /// The main revision from which on every record is in memory.
    pub fn first_main(&self) -> u64 {
        self.first_main
    }

    /// Iterates over the records from `from` on, in order. Records before [`Overlay::first_main`] have been
    /// evicted, and are skipped.
    pub fn from(&self, from: Revision) -> impl Iterator<Item = (Revision, &Arc<Row>)> {
        let first = from.main.max(self.first_main);
        let skipped = usize::try_from(first - self.first_main).unwrap_or(usize::MAX);
        (first..).zip(self.slots.iter().skip(skipped)).flat_map(move |(main, slot)| {
            let first_sub = if main == from.main { from.sub } else { 0 };
            (first_sub..)
                .zip(slot.rows().iter().skip(first_sub as usize))
                .map(move |(sub, row)| (Revision::new(main, sub), row))
        })
    }

    /// Main revision up to which the database holds everything.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Memory taken by the records that are not yet in the database.
    pub fn unwritten_bytes(&self) -> usize {
        self.unwritten_bytes
    }

    /// Encoded size of the records that the database does not hold yet: slightly less than they will add to
    /// it.
    pub(crate) fn unwritten_encoded_bytes(&self) -> usize {
        self.unwritten_bytes - self.unwritten_rows * ROW_OVERHEAD_BYTES
    }

    /// Records that the database holds everything up to main revision `main`, which allows those records to
    /// be evicted.
    pub fn mark_written(&mut self, main: u64) {
        assert!(main >= self.written, "the written revision decreased");
        let newly = usize::try_from(main - self.written).unwrap_or(usize::MAX);
        let skipped =
            usize::try_from((self.written + 1).saturating_sub(self.first_main)).unwrap_or(usize::MAX);
        for slot in self.slots.iter().skip(skipped).take(newly) {
            self.unwritten_bytes -= slot.bytes();
            self.unwritten_rows -= slot.rows().len();
        }
        self.written = main;
        self.trim();
    }

    /// Evicts the oldest records until the overlay is within its limit, or until only unwritten records
    /// remain.
    fn trim(&mut self) {
        while self.bytes > self.bytes_max && self.first_main <= self.written {
            let Some(slot) = self.slots.pop_front() else {
                return;
            };
            self.bytes -= slot.bytes();
            self.first_main += 1;
            let rows = slot.rows().len();
            crate::sys::discard::discard(slot, rows);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn row(bytes: usize) -> Arc<Row> {
        Arc::new(Row { kv: Bytes::from(vec![0; bytes]), ..Row::default() })
    }

    #[test]
    fn records_are_found_by_revision() {
        let mut overlay = Overlay::new(7, usize::MAX);
        let revisions = [(8, 0), (9, 0), (9, 1), (9, 2), (10, 0)].map(|(main, sub)| Revision::new(main, sub));
        for (bytes, revision) in revisions.into_iter().enumerate() {
            overlay.push(revision, row(bytes));
        }
        for (bytes, revision) in revisions.into_iter().enumerate() {
            assert_eq!(overlay.get(revision), Some(&row(bytes)));
        }
        for absent in [Revision::new(7, 0), Revision::new(8, 1), Revision::new(11, 0)] {
            assert_eq!(overlay.get(absent), None);
        }
        let from: Vec<_> = overlay.from(Revision::new(9, 1)).map(|(revision, _)| revision).collect();
        assert_eq!(from, revisions[2..]);
        assert_eq!(overlay.from(Revision::default()).count(), 5);
        assert_eq!(overlay.from(Revision::new(11, 0)).count(), 0);
    }

    #[test]
    fn only_written_records_are_dropped() {
        let mut overlay = Overlay::new(1, 3 * (10 + ROW_OVERHEAD_BYTES));
        for main in 2..=9 {
            overlay.push(Revision::new(main, 0), row(10));
        }
        assert!(overlay.covers(2), "nothing is written, nothing may go");
        overlay.mark_written(4);
        assert_eq!(overlay.first_main(), 5);
        assert_eq!(overlay.unwritten_bytes(), 5 * (10 + ROW_OVERHEAD_BYTES));
        overlay.mark_written(9);
        assert_eq!(overlay.first_main(), 7, "three fit");
        assert_eq!(overlay.unwritten_bytes(), 0);
        overlay.push(Revision::new(10, 0), row(10));
        assert_eq!(overlay.first_main(), 8);
        assert!(overlay.get(Revision::new(10, 0)).is_some());
    }
}
