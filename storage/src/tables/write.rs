//! [`write_batch`]: turns a [`WriteBatch`] into redb transactions.

use std::ops::Bound;

use redb::{Durability, ReadableTable, Table, WriteTransaction};

use super::codec::{Encoder, Packed};
use super::engine::format::PAGE_BYTES;
use super::engine::{Engine, LEASES, META, PIECES, PieceKey, REVISIONS, RevisionKey, STATE};
use super::schema::counts::Counts;
use super::schema::{lease, overflow, row};
use super::{LeaseCheckpoints, NewRow, WriteBatch};
use crate::mutant;
use crate::revision::Revision;

/// Largest gap between two rows to delete, in main revisions or in rows of one transaction, that may be
/// scanned instead of searched.
const SCANNED_GAP_MAX: u32 = 32;

/// Most bytes of surviving rows between two rows that one scan deletes. It is half a page, so that the scan
/// hardly reads a page that it does not change.
const SCANNED_GAP_BYTES_MAX: usize = 2048;

/// All that a write must update for each row.
pub(super) struct Ledger {
    pub counts: Counts,
    pub encoder: Encoder,
    /// The stored form of the rows of the write in progress, if they were packed in advance.
    pub packed: Option<std::vec::IntoIter<Packed>>,
}

impl Ledger {
    pub(super) fn new(counts: Counts, encoder: Encoder) -> Self {
        Self { counts, encoder, packed: None }
    }

    /// Returns the stored form of `rows`, which are the next rows of the write in progress.
    fn pack(&mut self, rows: &[NewRow]) -> Vec<Packed> {
        let Some(packed) = &mut self.packed else {
            return self.encoder.pack(rows);
        };
        assert!(packed.len() >= rows.len(), "some rows were not packed");
        packed.take(rows.len()).collect()
    }

    fn row_added(&mut self, value: &[u8]) {
        self.counts.row_added(value);
        self.encoder.count(value, 1);
    }

    fn row_removed(&mut self, value: &[u8]) {
        self.counts.row_removed(value);
        self.encoder.count(value, -1);
    }
}

/// Writes `batch` on top of the commit that `ledger` describes, and updates `ledger`. Returns whether the
/// rows that existed are unchanged, because it has only appended rows.
///
/// Rows that exceed redb's memory budget for one transaction are split over several. Only the last one
/// carries the new state and can be durable, and readers never see the earlier ones, so the write stays
/// atomic. `advanced` is called after each of the earlier ones.
pub(super) fn write_batch(
    engine: &Engine,
    batch: &WriteBatch,
    checkpoints: &LeaseCheckpoints,
    ledger: &mut Ledger,
    durable: bool,
    advanced: &dyn Fn(),
) -> Result<bool, redb::Error> {
    ledger.encoder.begin(&batch.meta);
    let mut rows = batch.rows.as_slice();
    let mut only_appends = true;
    while let Some((first, rest)) = split_off(rows, engine.transaction_bytes) {
        // Mutant: a batch's first rows become durable before the applied position that covers them.
        only_appends &=
            write_transaction(engine, first, None, ledger, durable && mutant!("rows-before-position"))?;
        rows = rest;
        advanced();
    }
    only_appends &= write_transaction(engine, rows, Some((batch, checkpoints)), ledger, durable)?;
    Ok(only_appends)
}

/// Splits `rows` after the longest prefix that fits in `bytes`, but after at least one row. Returns `None` if
/// nothing would remain.
fn split_off(rows: &[NewRow], bytes: usize) -> Option<(&[NewRow], &[NewRow])> {
    let mut left = bytes;
    let fitting = rows.iter().take_while(|(_, row)| {
        let row_bytes = page_share(row.kv.len());
        let fits = row_bytes <= left;
        left = left.saturating_sub(row_bytes);
        fits
    });
    let first = fitting.count().max(1);
    (first < rows.len()).then(|| rows.split_at(first))
}

/// Returns about how many bytes of pages a row of `bytes` takes if it does not compress. A row of more than
/// half a page shares its page with no similar one.
fn page_share(bytes: usize) -> usize {
    if bytes > PAGE_BYTES / 2 { bytes.max(PAGE_BYTES) } else { bytes }
}

/// Commits one transaction of [`write_batch`]: `rows` and, in the last one, the other changes of `batch`.
/// Returns whether it has only appended rows.
fn write_transaction(
    engine: &Engine,
    rows: &[NewRow],
    batch: Option<(&WriteBatch, &LeaseCheckpoints)>,
    ledger: &mut Ledger,
    durable: bool,
) -> Result<bool, redb::Error> {
    let mut transaction = engine.database.begin_write()?;
    if durable {
        // Two-phase, and with the allocator's state, so that opening after a crash takes milliseconds.
        transaction.set_quick_repair(true);
    } else {
        transaction.set_durability(Durability::None)?;
    }
    let deletes = batch.map_or(&[][..], |(batch, _)| &batch.deletes);
    let only_appends = write_rows(&transaction, rows, deletes, ledger)?;
    if let Some((batch, checkpoints)) = batch {
        write_leases(&transaction, batch, checkpoints, ledger)?;
        let record = ledger.encoder.finish(&transaction, &batch.meta, ledger.counts)?;
        transaction.open_table(META)?.insert(STATE, record.as_slice())?;
    }
    transaction.commit()?;
    Ok(only_appends)
}

/// Writes `rows` and deletes `deletes`. Returns whether it has only appended rows.
fn write_rows(
    transaction: &WriteTransaction,
    rows: &[NewRow],
    deletes: &[Revision],
    ledger: &mut Ledger,
) -> Result<bool, redb::Error> {
    let mut table = transaction.open_table(REVISIONS)?;
    let mut pieces = transaction.open_table(PIECES)?;
    let appends = appends(&table, rows)?;
    if appends {
        append_rows(&mut table, &mut pieces, rows, ledger)?;
    } else {
        insert_rows(&mut table, &mut pieces, rows, ledger)?;
    }
    delete_rows(&mut table, &mut pieces, deletes, ledger)?;
    Ok(appends && deletes.is_empty())
}

/// Deletes rows. Nearby rows, which are the usual case in a compaction, are deleted in one range scan that
/// writes each page once. Deleting them one by one would rewrite the page for each row.
fn delete_rows(
    table: &mut RevisionTable<'_>,
    pieces: &mut PieceTable<'_>,
    deletes: &[Revision],
    ledger: &mut Ledger,
) -> Result<(), redb::Error> {
    let mut deletes = deletes.to_vec();
    deletes.sort_unstable();
    deletes.dedup();
    let mut with_overflow = Vec::new();
    let mut deleted = |key: &RowKey, value: &[u8]| {
        ledger.row_removed(value);
        if row::bytes_in_pieces(value) > 0 {
            with_overflow.push(*key);
        }
    };
    let mut rest = deletes.as_slice();
    while !rest.is_empty() {
        let run;
        (run, rest) = rest.split_at(run_length(table, rest)?);
        if let [single] = run {
            let key = single.to_bytes();
            if let Some(old) = table.remove(&key)? {
                deleted(&key, old.value());
            }
            continue;
        }
        let keys: Vec<_> = run.iter().map(|revision| revision.to_bytes()).collect();
        let mut wanted = keys.iter().peekable();
        table.retain_in(&keys[0]..=&keys[keys.len() - 1], |key, value| {
            while wanted.next_if(|wanted| *wanted < key).is_some() {}
            let is_kept = wanted.next_if_eq(&key).is_none();
            if !is_kept {
                deleted(key, value);
            }
            is_kept
        })?;
    }
    for key in with_overflow {
        // Mutant: the overflow pages of a deleted row are left behind.
        if mutant!("overflow-pages-leak") {
            break;
        }
        let all = overflow::key(&key, 0)..=overflow::key(&key, u32::MAX);
        pieces.retain_in(all.start()..=all.end(), |_, _| false)?;
    }
    Ok(())
}

/// Returns how many of the first `deletes` are close enough together for one scan; at least one. Revisions
/// alone cannot show that, because a main revision has any number of rows.
fn run_length(table: &RevisionTable<'_>, deletes: &[Revision]) -> Result<usize, redb::Error> {
    let mut rows = None;
    for (length, pair) in (1..).zip(deletes.windows(2)) {
        let (one, next) = (pair[0], pair[1]);
        let subs = next.sub - if next.main == one.main { one.sub } else { 0 };
        if next.main - one.main > SCANNED_GAP_MAX.into() || subs > SCANNED_GAP_MAX {
            return Ok(length);
        }
        if next.main == one.main && subs == 1 {
            continue;
        }
        let rows = match &mut rows {
            Some(rows) => rows,
            unopened @ None => unopened.insert(table.range(&one.to_bytes()..)?),
        };
        let mut gap_bytes = 0;
        for row in rows {
            let (key, value) = row?;
            let revision = Revision::from_bytes(*key.value());
            if revision >= next {
                break;
            }
            if revision > one {
                gap_bytes += Revision::ENCODED_BYTES + value.value().len();
            }
            if gap_bytes > SCANNED_GAP_BYTES_MAX {
                return Ok(length);
            }
        }
    }
    Ok(deletes.len())
}

type RowKey = [u8; Revision::ENCODED_BYTES];
type PieceTable<'txn> = Table<'txn, PieceKey, &'static [u8]>;
type RevisionTable<'txn> = Table<'txn, RevisionKey, &'static [u8]>;

/// Whether `rows` are ascending and all follow the table's last row, which holds except in a repeated write.
fn appends(table: &RevisionTable<'_>, rows: &[NewRow]) -> Result<bool, redb::Error> {
    let Some((first, _)) = rows.first() else {
        return Ok(true);
    };
    let after_last = match table.last()? {
        Some((last, _)) => Revision::from_bytes(*last.value()) < *first,
        None => true,
    };
    Ok(after_last && rows.is_sorted_by(|(a, _), (b, _)| a < b))
}

/// Appends through a cursor at the end, at about 33% of the cost of inserting by key.
fn append_rows(
    table: &mut RevisionTable<'_>,
    pieces: &mut PieceTable<'_>,
    rows: &[NewRow],
    ledger: &mut Ledger,
) -> Result<(), redb::Error> {
    let mut end = table.upper_bound_mut(Bound::<RevisionKey>::Unbounded)?;
    let mut pieces_end = pieces.upper_bound_mut(Bound::<PieceKey>::Unbounded)?;
    let mut value = Vec::new();
    for ((revision, _), Packed { head, payload }) in rows.iter().zip(ledger.pack(rows)) {
        let key = revision.to_bytes();
        let in_pieces = row::encode_entry(*revision, head, &payload, &mut value);
        end.insert_before(&key, value.as_slice())?;
        for (number, piece) in (0..).zip(in_pieces) {
            pieces_end.insert_before(&overflow::key(&key, number), piece)?;
        }
        ledger.row_added(&value);
    }
    end.close()?;
    pieces_end.close()?;
    Ok(())
}

fn insert_rows(
    table: &mut RevisionTable<'_>,
    pieces: &mut PieceTable<'_>,
    rows: &[NewRow],
    ledger: &mut Ledger,
) -> Result<(), redb::Error> {
    let mut value = Vec::new();
    for ((revision, _), Packed { head, payload }) in rows.iter().zip(ledger.pack(rows)) {
        let key = revision.to_bytes();
        let in_pieces = row::encode_entry(*revision, head, &payload, &mut value);
        ledger.row_added(&value);
        if let Some(old) = table.insert(&key, value.as_slice())? {
            ledger.row_removed(old.value());
        }
        for (number, piece) in (0..).zip(in_pieces) {
            pieces.insert(&overflow::key(&key, number), piece)?;
        }
    }
    Ok(())
}

fn write_leases(
    transaction: &WriteTransaction,
    batch: &WriteBatch,
    checkpoints: &LeaseCheckpoints,
    ledger: &mut Ledger,
) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(LEASES)?;
    for lease in &batch.leases_put {
        let value = lease::encode(*lease, checkpoints.get(&lease.id).copied());
        if table.insert(lease.id, value.as_slice())?.is_none() {
            ledger.counts.leases += 1;
        }
    }
    for id in &batch.leases_removed {
        if table.remove(id)?.is_some() {
            ledger.counts.leases = ledger.counts.leases.saturating_sub(1);
        }
    }
    Ok(())
}
