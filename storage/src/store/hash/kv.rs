//! etcd's HashKV: a checksum of the stored history on which etcd and Kelson members agree, regardless of how
//! far their physical compactions have progressed.
//!
//! It is a CRC-32C over the bucket name and, in revision order, each row's revision key and value as etcd
//! stores them.

use std::collections::HashSet;

use crate::error::{Fault, Rejected};
use crate::key_value::KeyValue;
use crate::revision::Revision;
use crate::store::{HashKv, ReadError, Shared};
use crate::sys::crc32c::Crc32c;
use crate::tables::Row;

/// The name of etcd's key bucket, which is the first input of the hash.
const BUCKET: &[u8] = b"key";

/// Bytes of rows read at a time.
const BATCH_BYTES: usize = 1024 * 1024;

/// Computes the hash at `revision`, or at the current revision if it is 0 or less. Starts over if a
/// compaction or a snapshot intervenes.
pub(in crate::store) fn hash_kv(shared: &Shared, revision: i64) -> Result<HashKv, ReadError> {
    loop {
        let (present, compacted, generation, bump_row) = {
            let state = shared.state.lock();
            (state.revision, state.compacted, state.generation, state.bump_row)
        };
        let at = u64::try_from(revision)
            .ok()
            .filter(|revision| *revision > 0)
            .unwrap_or(present);
        if at > present {
            return Err(Rejected::FutureRevision.into());
        }
        if compacted > Some(at) {
            return Err(Rejected::Compacted.into());
        }
        let hash = hash_between(shared, compacted, at, bump_row)?;
        // A new compaction, or a snapshot in place of the state, may have deleted rows between the passes: then it decides anew.
        let state = shared.state.lock();
        if (state.compacted, state.generation) == (compacted, generation) {
            return Ok(HashKv {
                revision: present,
                ..hash
            });
        }
    }
}

/// Computes the hash at revision `at` for the compact revision `compacted`. No later compaction may delete rows meanwhile.
pub(super) fn hash_between(
    shared: &Shared,
    compacted: Option<u64>,
    at: u64,
    bump_row: Option<u64>,
) -> Result<HashKv, Fault> {
    let mut forgotten = Forgotten::find(shared, at, compacted)?;
    // etcd indexes the bump row as a live key, so every compaction keeps it.
    forgotten.keeps_any |= bump_row.is_some();
    Ok(HashKv {
        hash: hash_rows(shared, at, &forgotten, bump_row)?,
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
    /// Whether a compaction at the hashed revision would keep any row. If not, etcd omits only the rows that
    /// are already compacted.
    keeps_any: bool,
}

impl Forgotten {
    fn find(shared: &Shared, at: u64, compacted: Option<u64>) -> Result<Self, Fault> {
        let mut forgotten = Self {
            compacted,
            replaced_then: HashSet::new(),
            replaced_later: HashSet::new(),
            keeps_any: false,
        };
        // Change of the number of live keys from the compact revision to the hashed one.
        let mut change = 0_i64;
        for_each_row(shared, at, |revision, row| {
            if compacted.is_some_and(|compacted| revision.main <= compacted) {
                forgotten.replaced_then.extend(row.previous);
                return;
            }
            change += if row.tombstone {
                -1
            } else {
                i64::from(created(row))
            };
            let is_old = |previous: &Revision| compacted.is_some_and(|compacted| previous.main <= compacted);
            forgotten.replaced_later.extend(row.previous.filter(is_old));
        })?;
        let mut alive = 0_i64;
        for_each_row(shared, compacted.unwrap_or(0), |revision, row| {
            alive += i64::from(!row.tombstone && !forgotten.replaced_then.contains(&revision));
        })?;
        forgotten.keeps_any = alive + change > 0;
        Ok(forgotten)
    }

    fn skips(&self, revision: Revision, row: &Row) -> bool {
        // Of the tombstones, those at the compact revision itself are stored but not hashed.
        self.compacted.is_some_and(|compacted| revision.main <= compacted)
            && (row.tombstone
                || self.replaced_then.contains(&revision)
                || (self.keeps_any && self.replaced_later.contains(&revision)))
    }
}

fn created(row: &Row) -> bool {
    KeyValue::decode(&row.kv).is_some_and(|kv| kv.version == 1)
}

fn hash_rows(
    shared: &Shared,
    at: u64,
    forgotten: &Forgotten,
    mut bump_row: Option<u64>,
) -> Result<u32, Fault> {
    let mut crc = Crc32c::default();
    crc.update(BUCKET);
    for_each_row(shared, at, |revision, row| {
        if let Some(main) = bump_row.take_if(|main| *main < revision.main) {
            hash_revision(&mut crc, Revision::new(main, 0));
        }
        if forgotten.skips(revision, row) {
            return;
        }
        hash_revision(&mut crc, revision);
        if row.tombstone {
            crc.update(b"t");
            // etcd stores the key alone.
            let key = KeyValue::decode(&row.kv).unwrap_or_default().key;
            crc.update(
                &KeyValue {
                    key,
                    ..KeyValue::default()
                }
                .to_bytes(),
            );
        } else {
            crc.update(&row.kv);
        }
    })?;
    if let Some(main) = bump_row {
        hash_revision(&mut crc, Revision::new(main, 0));
    }
    Ok(crc.value())
}

fn hash_revision(crc: &mut Crc32c, revision: Revision) {
    crc.update(&revision.main.to_be_bytes());
    crc.update(b"_");
    crc.update(&u64::from(revision.sub).to_be_bytes());
}

/// Visits all stored rows up to main revision `at`, in order.
fn for_each_row(shared: &Shared, at: u64, visit: impl FnMut(Revision, &Row)) -> Result<(), Fault> {
    for_each_row_between(shared, 0, at, visit)
}

/// Visits the stored rows of the main revisions from `first` up to `at`, in order.
pub(super) fn for_each_row_between(
    shared: &Shared,
    first: u64,
    at: u64,
    mut visit: impl FnMut(Revision, &Row),
) -> Result<(), Fault> {
    if first > at {
        return Ok(());
    }
    let mut from = Revision::new(first, 0);
    loop {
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
}
