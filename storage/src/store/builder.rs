//! [`Builder`]: builds a checkpoint from rows that come from outside the Raft log.
//!
//! It computes what apply would have: the links between a key's rows, and the rolling hash. It also checks
//! the rules that reads rely on, so that no imported history can make the store panic or return wrong
//! results.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::hash::content::{self, ContentDigest};
use super::hash::rolling::RollingHash;
use super::index_file::{self, Moment};
use super::leases::Leases;
use super::recovery::{FIRST_REVISION, hash_non_key_state};
use super::sessions::Sessions;
use super::state::encode_extras;
use crate::auth::Auth;
use crate::disk::Disk;
use crate::error::Fault;
use crate::feature_level::FeatureLevel;
use crate::key_value::KeyValue;
use crate::mvcc::history::History;
use crate::mvcc::index::{Index, KeyMeta};
use crate::mvcc::live_changes::LiveChanges;
use crate::revision::Revision;
use crate::tables::{LeaseCheckpoints, LeaseRow, Meta, Row, RowLoader, Tables, WriteBatch};

/// Most bytes of rows, and most rows, that are collected before they are written.
const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
const BATCH_ROWS_MAX: usize = 8 * 1024;

/// Number of parts in which the live keys are hashed. Each key of a part takes 28 bytes of memory.
const HASHED_PARTS: u64 = 8;

/// A database file under construction. It needs the memory of the key index, 24 bytes per row, and three
/// batches. The file is not a valid checkpoint before [`Builder::finish`]; the caller removes it after an
/// error.
pub(crate) struct Builder {
    disk: Arc<dyn Disk>,
    loader: RowLoader,
    batch: WriteBatch,
    batch_bytes: usize,
    index: Index,
    /// With `index`, the content of the index file. They cover the rows above the compact revision.
    history: History,
    live_changes: LiveChanges,
    hash: RollingHash,
    /// The checksum of each row, in revision order.
    checksums: Vec<(Revision, u32)>,
    /// The sum of the [`ContentDigest`], without the bump row; `None` once the compact revision has moved.
    content_sum: Option<u64>,
    /// The compact revision. Above it, the history must be complete.
    compacted: Option<u64>,
    /// The revision up to which no dead row exists.
    compact_finished: Option<u64>,
    /// The newest row above the compact revision.
    newest: Option<Revision>,
}

impl Builder {
    /// Creates the file at `path`, for rows with the given compact revisions.
    pub(crate) fn create(
        disk: Arc<dyn Disk>,
        path: &Path,
        compacted: Option<u64>,
        compact_finished: Option<u64>,
    ) -> Result<Self, Fault> {
        Ok(Self {
            loader: RowLoader::new(Tables::create(Arc::clone(&disk), path)?)?,
            disk,
            batch: WriteBatch::default(),
            batch_bytes: 0,
            index: Index::new(),
            history: History::new(compacted.unwrap_or(0) + 1),
            live_changes: LiveChanges::new(compacted.unwrap_or(0)),
            hash: RollingHash::default(),
            checksums: Vec::new(),
            content_sum: Some(0),
            compacted,
            compact_finished,
            newest: None,
        })
    }

    /// Compresses the rows although the state starts below feature level 3, unless the disk's encoding
    /// forbids it.
    pub(crate) fn compress(&self) {
        self.loader.tables().compress_at_any_level();
    }

    /// Adds the next row in revision order. `encoded` is the encoding of `kv`, and a version of 0 makes it a
    /// tombstone. The inner error says why the row cannot follow the earlier ones.
    pub(crate) fn add(
        &mut self,
        revision: Revision,
        kv: &KeyValue<'_>,
        encoded: Bytes,
    ) -> Result<Result<(), &'static str>, Fault> {
        let Ok(bytes) = i32::try_from(encoded.len()) else {
            return Ok(Err("is too large"));
        };
        let meta = KeyMeta {
            create: kv.create_revision.cast_unsigned(),
            modified: revision,
            version: kv.version.cast_unsigned(),
            lease: kv.lease,
            bytes: bytes.cast_unsigned(),
            live: kv.version != 0,
        };
        let former = self.index.insert(kv.key, meta);
        let live = former.filter(|former| former.live);
        let previous = former.map(|former| former.modified);
        if Some(revision.main) > self.compacted {
            if !self.is_next(revision) {
                return Ok(Err("follows a gap in the history"));
            }
            if !continues(live, meta) {
                return Ok(Err("does not continue the history of its key"));
            }
            self.newest = Some(revision);
            if meta.live {
                self.history.push(revision, previous);
            } else {
                self.history.push_deletion(revision, previous);
            }
            if live.is_some() != meta.live {
                self.live_changes.push(revision.main, kv.key, meta.live);
            }
        }
        let is_dead_tombstone = !meta.live && Some(revision.main) < self.compact_finished;
        if is_dead_tombstone || (former.is_some() && Some(revision.main) <= self.compact_finished) {
            // A compaction starts where the last one finished, and would never find these dead rows.
            self.compact_finished = None;
        }
        let crc = crc32fast::hash(&encoded);
        self.checksums.push((revision, crc));
        if let Some(sum) = &mut self.content_sum {
            let is_compacted = Some(revision.main) <= self.compacted;
            if meta.live || !is_compacted {
                *sum = sum.wrapping_add(content::term(revision, crc));
            }
            if let Some(dead) = live.filter(|_| is_compacted) {
                let (_, crc) = self.checksums[self.checksums.partition_point(|(at, _)| *at < dead.modified)];
                *sum = sum.wrapping_sub(content::term(dead.modified, crc));
            }
        }
        self.hash.replace_key(kv.key, live.as_ref(), Some(&meta));
        self.batch_bytes += encoded.len();
        let row = Row { tombstone: !meta.live, previous, kv: encoded };
        self.batch.rows.push((revision, Arc::new(row)));
        if self.batch_bytes >= BATCH_BYTES_MAX || self.batch.rows.len() >= BATCH_ROWS_MAX {
            self.loader.append(std::mem::take(&mut self.batch.rows))?;
            self.batch_bytes = 0;
        }
        Ok(Ok(()))
    }

    /// The main revision of the store: that of the newest row or of the compaction.
    pub(crate) fn revision(&self) -> u64 {
        let newest = self.newest.map(|newest| newest.main);
        newest.or(self.compacted).unwrap_or(0).max(FIRST_REVISION)
    }

    /// Moves the store's revision and its compact revision up to `revision`. No row may be added afterwards.
    pub(crate) fn compact_at(&mut self, revision: u64) {
        assert!(revision > self.revision(), "the revision must rise");
        self.compacted = Some(revision);
        self.newest = None;
        self.content_sum = None;
        self.history = History::new(revision + 1);
        self.live_changes = LiveChanges::new(revision);
    }

    /// Returns the digest that the finished store would compute from all of its rows, unless
    /// [`Builder::compact_at`] was called.
    pub(crate) fn content_digest(&self, bump_row: Option<u64>) -> Option<ContentDigest> {
        let sum = self.content_sum?.wrapping_add(bump_row.unwrap_or(0));
        Some(ContentDigest::new(self.compacted.unwrap_or(0), self.revision(), sum))
    }

    /// The number of live keys.
    pub(crate) fn keys(&self) -> u64 {
        self.index.len_live()
    }

    /// The lease of `key`; `None` if the key is not live or has none.
    pub(crate) fn lease_of(&self, key: &[u8]) -> Option<i64> {
        let meta = self.index.get(key)?;
        (meta.live && meta.lease != 0).then_some(meta.lease)
    }

    /// Calls `visit` with the lease of each live key that has one.
    pub(crate) fn for_each_lease(&self, mut visit: impl FnMut(i64)) {
        self.index.view().for_each(&[], None, |_, meta| {
            if meta.live && meta.lease != 0 {
                visit(meta.lease);
            }
            ControlFlow::Continue(())
        });
    }

    /// Writes the leases (TTL by id), the state record and the index file, durably. `leases` must include
    /// those of all keys. `meta` supplies the log position, the members and the alarms.
    pub(crate) fn finish(
        mut self,
        mut meta: Meta,
        leases: &BTreeMap<i64, i64>,
        checkpoints: &LeaseCheckpoints,
        bump_row: Option<u64>,
        auth: &Auth,
    ) -> Result<(), Fault> {
        assert!(bump_row <= self.compacted, "the bump row is not compacted");
        self.hash_values();
        if let Some(revision) = bump_row {
            self.hash.add_record(&revision.to_be_bytes());
        }
        meta.revision = self.revision();
        meta.compact_scheduled = self.compacted;
        meta.compact_finished = self.compact_finished;
        // No member replays this state from the log, so it need not start at level 1.
        let level = match checkpoints.is_empty() {
            true => FeatureLevel::Two,
            false => FeatureLevel::Three,
        };
        meta.sessions = encode_extras(
            level,
            &Sessions::default(),
            &self.hash,
            &BTreeSet::new(),
            (None, None),
            bump_row,
            auth,
        );
        self.hash.replace_auth(None, (auth, level));
        let leases = leases.iter().map(|(id, ttl)| (*id, *ttl));
        let restored = Leases::restore(leases.clone()).with_checkpoints(checkpoints.clone());
        hash_non_key_state(&mut self.hash, &restored, &meta);
        meta.hash = self.hash.value();
        self.batch.leases_put = leases.map(|(id, ttl)| LeaseRow { id, ttl }).collect();
        self.batch.meta = meta;
        let tables = self.loader.finish()?;
        tables.write_with(&self.batch, checkpoints, true)?;
        // Without it the first startup would read all rows again.
        let moment = Moment {
            revision: self.batch.meta.revision,
            root: self.index.root(),
            live_changes: self.live_changes,
        };
        let mut index_file = index_file::Writer::begin(self.disk, tables.path(), moment)?;
        while !index_file.step(&mut |visit| visit(&self.history))? {}
        tables.close()
    }

    /// Folds the live rows and the uncompacted ones into the hash, so that members that were restored from
    /// different files notice it. Dead rows are left out, because the same data can have any number of them.
    fn hash_values(&mut self) {
        let mut fold = |checksum: u32| self.hash.add_record(&checksum.to_be_bytes());
        let (part_keys, mut part) = (self.index.len_live().div_ceil(HASHED_PARTS) as usize, Vec::new());
        self.index.view().for_each(&[], None, |_, meta| {
            if meta.live {
                part.push((meta.modified, part.len()));
                if part.len() == part_keys {
                    take_checksums(&self.checksums, &mut part).into_iter().for_each(&mut fold);
                }
            }
            ControlFlow::Continue(())
        });
        take_checksums(&self.checksums, &mut part).into_iter().for_each(&mut fold);
        let uncompacted = self.checksums.iter().filter(|(at, _)| Some(at.main) > self.compacted);
        uncompacted.for_each(|(_, checksum)| fold(*checksum));
    }

    fn is_next(&self, revision: Revision) -> bool {
        let in_same_main = self.newest.is_some_and(|newest| {
            newest.main == revision.main && newest.sub.checked_add(1) == Some(revision.sub)
        });
        in_same_main || revision == Revision::new(self.revision() + 1, 0)
    }
}

/// Empties `rows`, each of which has its place in the result, and returns their checksums. It passes over all
/// `checksums` once, because a search for each row would cost a tenth of the whole import.
fn take_checksums(checksums: &[(Revision, u32)], rows: &mut Vec<(Revision, usize)>) -> Vec<u32> {
    rows.sort_unstable();
    let (mut rest, mut found) = (checksums.iter(), vec![0; rows.len()]);
    for (revision, place) in rows.drain(..) {
        found[place] = rest.find(|(at, _)| *at == revision).expect("each live key has a row").1;
    }
    found
}

/// Whether apply could write `next` for a key whose live record is `live`.
fn continues(live: Option<KeyMeta>, next: KeyMeta) -> bool {
    match live {
        Some(live) => !next.live || (next.create, next.version) == (live.create, live.version + 1),
        None => (next.create, next.version) == (next.modified.main, 1),
    }
}
