//! etcd's HashKV: a checksum of the stored history on which etcd and Kelson members agree, regardless of how
//! far their physical compactions have progressed.
//!
//! It is a CRC-32C over the bucket name and, in revision order, each row's revision key and value as etcd
//! stores them. Each row is decoded once. A large history is cut into parts, which several threads hash.
//!
//! Decompression takes 60% of the time. Storing a checksum for each row would avoid it, but the hash would
//! then no longer show what the stored rows decode to.

use std::collections::HashSet;
use std::ops::RangeInclusive;

use parking_lot::MutexGuard;

use crate::error::{Fault, Rejected};
use crate::key_value::KeyValue;
use crate::revision::Revision;
use crate::store::{HashKv, ReadError, Shared};
use crate::sys::crc32c::Crc32c;
use crate::sys::parallel;
use crate::tables::Row;

/// The name of etcd's key bucket, which is the first input of the hash.
const BUCKET: &[u8] = b"key";

/// Bytes of rows read at a time.
const BATCH_BYTES: usize = 512 * 1024;

/// Number of history links that are read before the state lock is released to apply.
const LINKS_PER_LOCK: usize = if cfg!(test) { 3 } else { 2048 };

/// Bytes of rows that one scan of the database visits. Each scan begins with a descent from the root and with
/// short reads.
const SCAN_BYTES: usize = if cfg!(test) { BATCH_BYTES } else { 4 * 1024 * 1024 };

/// Number of parts that the revisions up to the compact revision are cut into, and also the later ones. There
/// are more parts than threads, because rows are not spread evenly over the revisions.
const PARTS: u64 = 16;

/// Tells a pass over the rows whether to read its next batch. Once it has returned false it must keep doing
/// so, and the pass has no valid result.
type GoesOn<'a> = &'a (dyn Fn() -> bool + Sync);

/// Computes the hash at `revision`, or at the current revision if it is 0 or less. Returns `None` once
/// `is_wanted` returns false, which is checked between batches of rows.
///
/// Later compactions wait for the hash, as they do for a long list. It starts over only if one stops waiting,
/// or a snapshot replaces the state.
pub(in crate::store) fn hash_kv(
    shared: &Shared,
    revision: i64,
    is_wanted: GoesOn<'_>,
) -> Result<Option<HashKv>, ReadError> {
    loop {
        let (present, compacted, generation, bump_row, pin) = {
            let state = shared.state.lock();
            let pin = shared.pins.pin(state.compacted.unwrap_or(0));
            (state.revision, state.compacted, state.generation, state.bump_row, pin)
        };
        let at = u64::try_from(revision).ok().filter(|revision| *revision > 0).unwrap_or(present);
        if at > present {
            return Err(Rejected::FutureRevision.into());
        }
        if compacted > Some(at) {
            return Err(Rejected::Compacted.into());
        }
        let goes_on = || {
            pin.advance();
            pin.holds() && is_wanted()
        };
        let hash = hash_between(shared, compacted, at, bump_row, &goes_on)?;
        if !is_wanted() {
            return Ok(None);
        }
        if pin.holds() && shared.state.lock().generation == generation {
            return Ok(Some(HashKv { revision: present, ..hash }));
        }
    }
}

/// Computes the hash at revision `at` for the compact revision `compacted`. No later compaction may delete
/// rows meanwhile.
pub(super) fn hash_between(
    shared: &Shared,
    compacted: Option<u64>,
    at: u64,
    bump_row: Option<u64>,
    goes_on: GoesOn<'_>,
) -> Result<HashKv, Fault> {
    let mut forgotten = Forgotten::find(shared, at, compacted, goes_on)?;
    let mut digest = hash_rows(shared, at, &forgotten, bump_row, goes_on)?;
    // etcd indexes the bump row as a live key, so every compaction keeps it.
    let keeps_any = digest.live_keys > 0 || bump_row.is_some();
    if !keeps_any && !forgotten.replaced_later.is_empty() {
        // If a compaction at `at` would keep no row, etcd omits only the rows that are compacted already.
        // That is known only after the pass, and it is rare, because all keys must be deleted.
        forgotten.replaced_later.clear();
        digest = hash_rows(shared, at, &forgotten, bump_row, goes_on)?;
    }
    Ok(HashKv {
        hash: digest.crc.value(),
        compact_revision: compacted.map_or(-1, |compacted| compacted as i64),
        hash_revision: at,
        revision: at,
    })
}

/// Which rows the hash leaves out, among those at or below the compact revision.
struct Forgotten {
    compacted: Option<u64>,
    /// Rows superseded at or below the compact revision: logically compacted, even if still on disk.
    replaced_then: HashSet<Revision>,
    /// Replaced by a later row up to the hashed revision.
    replaced_later: HashSet<Revision>,
}

impl Forgotten {
    /// Finds the replaced rows. It uses the history links in memory, and reads only the rows that have none.
    fn find(shared: &Shared, at: u64, compacted: Option<u64>, goes_on: GoesOn<'_>) -> Result<Self, Fault> {
        let mut forgotten = Self { compacted, replaced_then: HashSet::new(), replaced_later: HashSet::new() };
        let Some(compacted) = compacted else {
            return Ok(forgotten);
        };
        // Before a finished compaction's revision, only the overlay can still hold a row together with its
        // predecessor.
        let first = {
            let state = shared.state.lock();
            let finished = state.compact_finished.unwrap_or(0).min(compacted);
            finished.min(state.overlay.first_main())
        };
        let mut next = Revision::new(first, 0);
        let mut links = Vec::new();
        while next.main <= at {
            let state = shared.state.lock();
            let linked = state.history.mains();
            if next.main >= linked.end && next.main >= linked.start {
                break;
            }
            if next.main < linked.start {
                drop(state);
                let last = at.min(linked.start - 1);
                for_each_row_between(shared, next.main, last, goes_on, |revision, row| {
                    forgotten.add(revision, row.previous);
                })?;
                next = Revision::new(linked.start, 0);
                continue;
            }
            while links.len() < LINKS_PER_LOCK && next.main <= at && next.main < linked.end {
                links.push((next, state.history.previous(next)));
                next = match u64::from(next.sub) + 1 < state.history.links(next.main) {
                    true => Revision::new(next.main, next.sub + 1),
                    false => Revision::new(next.main + 1, 0),
                };
            }
            MutexGuard::unlock_fair(state);
            for (revision, previous) in links.drain(..) {
                forgotten.add(revision, previous);
            }
        }
        Ok(forgotten)
    }

    /// Records that the row of `revision` replaces that of `previous`.
    fn add(&mut self, revision: Revision, previous: Option<Revision>) {
        if self.is_compacted(revision) {
            self.replaced_then.extend(previous);
        } else if let Some(previous) = previous
            && self.is_compacted(previous)
        {
            self.replaced_later.insert(previous);
        }
    }

    fn is_compacted(&self, revision: Revision) -> bool {
        Some(revision.main) <= self.compacted
    }

    /// Returns whether the hash includes `row`, and by how much the row changes the number of live keys. A
    /// row at or below the compact revision counts as 1 if its key was alive with it at that revision.
    fn classify(&self, revision: Revision, row: &Row) -> (bool, i64) {
        if !self.is_compacted(revision) {
            let is_created = || KeyValue::decode(&row.kv).is_some_and(|kv| kv.version == 1);
            return (true, if row.tombstone { -1 } else { is_created().into() });
        }
        // Of the tombstones, those at the compact revision itself are stored but not hashed.
        let was_alive = !row.tombstone && !self.replaced_then.contains(&revision);
        (was_alive && !self.replaced_later.contains(&revision), was_alive.into())
    }
}

/// The checksum of consecutive rows.
#[derive(Clone, Copy, Default)]
struct Digest {
    crc: Crc32c,
    /// Bytes that the checksum covers.
    bytes: usize,
    /// The rows' contribution to the number of keys that are alive at the hashed revision.
    live_keys: i64,
}

impl Digest {
    fn update(&mut self, bytes: &[u8]) {
        self.crc.update(bytes);
        self.bytes += bytes.len();
    }

    /// Appends etcd's key for `revision`.
    fn update_revision(&mut self, revision: Revision) {
        let mut key = [b'_'; 17];
        key[..8].copy_from_slice(&revision.main.to_be_bytes());
        key[9..].copy_from_slice(&u64::from(revision.sub).to_be_bytes());
        self.update(&key);
    }

    /// Appends the digest of the rows that follow.
    fn append(&mut self, next: Self) {
        self.crc.combine(next.crc, next.bytes);
        self.bytes += next.bytes;
        self.live_keys += next.live_keys;
    }
}

/// Hashes the bucket name and the rows up to main revision `at`.
fn hash_rows(
    shared: &Shared,
    at: u64,
    forgotten: &Forgotten,
    bump_row: Option<u64>,
    goes_on: GoesOn<'_>,
) -> Result<Digest, Fault> {
    let parts = match shared.projected_size.get() >= parallel::BYTES_MIN {
        true => split(forgotten.compacted.unwrap_or(0), at),
        false => std::iter::once(0..=at).collect(),
    };
    let digests =
        parallel::map("kelson-hash", &parts, |part| hash_part(shared, part, forgotten, bump_row, goes_on));
    let mut whole = Digest::default();
    whole.update(BUCKET);
    for digest in digests {
        whole.append(digest?);
    }
    Ok(whole)
}

/// Cuts the main revisions up to `at` into consecutive parts. Those up to `compacted` are cut separately,
/// because they can be far more than the later ones and hold far fewer rows.
fn split(compacted: u64, at: u64) -> Vec<RangeInclusive<u64>> {
    let mut parts = Vec::new();
    for (first, last) in [(0, compacted), (compacted + 1, at)] {
        let length = last.saturating_sub(first) / PARTS + 1;
        let starts = (0..PARTS).map(|number| first + number * length);
        let starts = starts.take_while(|start| *start <= last);
        parts.extend(starts.map(|start| start..=last.min(start + length - 1)));
    }
    parts
}

/// Hashes the rows of the main revisions `part`, and etcd's bump row if it lies among them.
fn hash_part(
    shared: &Shared,
    part: &RangeInclusive<u64>,
    forgotten: &Forgotten,
    bump_row: Option<u64>,
    goes_on: GoesOn<'_>,
) -> Result<Digest, Fault> {
    let mut bump_row = bump_row.filter(|main| part.contains(main));
    let mut digest = Digest::default();
    for_each_row_between(shared, *part.start(), *part.end(), goes_on, |revision, row| {
        if let Some(main) = bump_row.take_if(|main| *main < revision.main) {
            digest.update_revision(Revision::new(main, 0));
        }
        let (is_hashed, live_keys) = forgotten.classify(revision, row);
        digest.live_keys += live_keys;
        if !is_hashed {
            return;
        }
        digest.update_revision(revision);
        if row.tombstone {
            digest.update(b"t");
            // etcd stores the key alone.
            let key = KeyValue::decode(&row.kv).unwrap_or_default().key;
            let stored = KeyValue { key, ..KeyValue::default() };
            digest.update(&stored.to_bytes());
        } else {
            digest.update(&row.kv);
        }
    })?;
    if let Some(main) = bump_row {
        digest.update_revision(Revision::new(main, 0));
    }
    Ok(digest)
}

/// Visits the stored rows of the main revisions from `first` up to `at`, in order.
pub(super) fn for_each_row_between(
    shared: &Shared,
    first: u64,
    at: u64,
    goes_on: GoesOn<'_>,
    mut visit: impl FnMut(Revision, &Row),
) -> Result<(), Fault> {
    let mut from = Revision::new(first, 0);
    while from.main <= at && goes_on() {
        if let Some(next) = visit_evicted_rows(shared, from, at, &mut visit)? {
            from = next;
            continue;
        }
        let rows = shared.rows_from(from, BATCH_BYTES)?;
        let Some((last, _)) = rows.last() else {
            return Ok(());
        };
        from = Revision::new(last.main, last.sub + 1);
        for (revision, row) in &rows {
            if revision.main > at {
                return Ok(());
            }
            visit(*revision, row);
        }
    }
    Ok(())
}

/// Visits a batch of the rows from `from` up to main revision `at` that only the database holds. Returns
/// where the next batch begins, or `None` if the overlay covers `from`. The rows are not collected, so each
/// one reuses the memory of the one before.
fn visit_evicted_rows(
    shared: &Shared,
    from: Revision,
    at: u64,
    visit: &mut impl FnMut(Revision, &Row),
) -> Result<Option<Revision>, Fault> {
    let (tables, end) = {
        let state = shared.state.lock();
        (state.tables.clone(), state.overlay.first_main().min(at.saturating_add(1)))
    };
    if from.main >= end {
        return Ok(None);
    }
    let (mut rows, mut bytes) = (tables.newest().rows(from)?, 0);
    while let Some((revision, row)) = rows.next()?
        && revision.main < end
    {
        visit(revision, &row);
        bytes += row.kv.len();
        if bytes >= SCAN_BYTES {
            return Ok(Some(Revision::new(revision.main, revision.sub + 1)));
        }
    }
    Ok(Some(Revision::new(end, 0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, DeleteRange};
    use crate::store::tests::{Fixture, put};

    /// etcd's definition, on every row that was ever written.
    fn reference(rows: &[(Revision, Row)], compacted: u64, at: u64) -> u32 {
        let rows: Vec<_> = rows.iter().filter(|(revision, _)| revision.main <= at).collect();
        let is_kept = |revision: Revision, row: &Row, main: u64| {
            let replaces =
                |(later, other): &&(Revision, Row)| later.main <= main && other.previous == Some(revision);
            !row.tombstone && !rows.iter().any(replaces)
        };
        let keeps_any = rows.iter().any(|(revision, row)| is_kept(*revision, row, at));
        let mut digest = Digest::default();
        digest.update(BUCKET);
        for (revision, row) in &rows {
            if revision.main <= compacted && !is_kept(*revision, row, if keeps_any { at } else { compacted })
            {
                continue;
            }
            digest.update_revision(*revision);
            match KeyValue::decode(&row.kv) {
                Some(KeyValue { key, .. }) if row.tombstone => digest.update(&[b"t\x0a\x01", key].concat()),
                _ => digest.update(&row.kv),
            }
        }
        digest.crc.value()
    }

    #[test]
    fn a_hash_ends_despite_constant_compactions_and_stops_with_its_caller() {
        let mut fixture = Fixture::new();
        for _ in 0..40 {
            fixture.run(put("key", "value")).unwrap();
        }
        let reader = fixture.store.reader().clone();
        let (expected, fixture) = (reader.hash_kv(0).unwrap(), parking_lot::Mutex::new(fixture));
        let compacts = || {
            let mut fixture = fixture.lock();
            fixture.run(put("key", "value")).unwrap();
            let revision = reader.revision() as i64;
            fixture.run(Command::Compact { revision }).unwrap();
            fixture.checkpointer.step(false).unwrap();
            revision < 1000
        };
        assert_eq!(reader.hash_kv_while(0, &compacts).unwrap(), Some(expected));
        assert_eq!(reader.hash_kv_while(0, &|| false).unwrap(), None);
    }

    #[test]
    #[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
    fn the_hash_is_the_same_at_every_stage_of_a_compaction_and_after_a_restart() {
        let mut fixture = Fixture::new();
        for number in 0..90_usize {
            let key = ["a", "b", "c"][number * number / 7 % 3];
            let delete = |key: &'static str, range_end: &'static str| DeleteRange {
                key: key.into(),
                range_end: range_end.into(),
                prev_kv: false,
            };
            let command = match number % 23 {
                22 => Command::DeleteRange(delete("a", "z")),
                5 | 11 => Command::DeleteRange(delete(key, "")),
                _ => put(key, "value"),
            };
            fixture.run(command).unwrap();
        }
        let rows = fixture.store.shared.rows_from(Revision::default(), usize::MAX);
        let rows = rows.unwrap().into_iter();
        let rows: Vec<_> = rows.map(|(revision, row)| (revision, Row::clone(&row))).collect();
        let present = fixture.store.reader().revision();
        for compacted in [20, 41, 60] {
            let revision = compacted as i64;
            fixture.run(Command::Compact { revision }).unwrap();
            for stage in 0..5 {
                for at in compacted..=present {
                    let hash = fixture.store.reader().hash_kv(at as i64).unwrap().hash;
                    assert_eq!(hash, reference(&rows, compacted, at), "{compacted}, {at}, stage {stage}");
                }
                match stage {
                    0 => drop(fixture.checkpointer.step(true).unwrap()),
                    1 if compacted == 20 => {}
                    2 => while fixture.checkpointer.step(true).unwrap().compaction_pending {},
                    _ => fixture = fixture.reopen(),
                }
            }
        }
    }
}
