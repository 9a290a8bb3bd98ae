//! [`CompactionHashes`]: HashKV at each recent compact revision, as it was before that compaction.
//!
//! etcd hashes the rows while it compacts them, and answers HashKV at its last ten compact revisions from
//! memory. Kelson's compaction reads no values, so it spends that scan only on a small database. For a larger
//! one the hash is computed on request, and so comes with the current compact revision instead of the one of
//! that time.

use std::collections::VecDeque;

use super::kv;
use crate::error::Fault;
use crate::store::{HashKv, Shared};
use crate::tables::Tables;

/// Number of hashes that are remembered. Source: etcd's `hashStorageMaxSize`.
const HASHES_MAX: usize = 10;

/// Largest database that a compaction hashes, in bytes in use. The scan delays one checkpoint by a few
/// milliseconds.
const DATABASE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The remembered hashes. They are not replicated, and a restart or a snapshot forgets them.
#[derive(Debug, Default)]
pub(in crate::store) struct CompactionHashes {
    /// The compact revision before the newest compaction, and that compaction's.
    newest: Option<(Option<u64>, u64)>,
    hashes: VecDeque<HashKv>,
}

impl CompactionHashes {
    /// Records that the compact revision moves from `previous` to `target`.
    pub(crate) fn scheduled(&mut self, previous: Option<u64>, target: u64) {
        self.newest = Some((previous, target));
    }

    /// Returns the hash at a compact revision.
    pub(crate) fn get(&self, revision: u64) -> Option<HashKv> {
        if revision == 0 {
            return None;
        }
        self.hashes.iter().find(|hash| hash.hash_revision == revision).copied()
    }
}

/// Remembers the hash at `target`. The compaction at `target` must not have deleted a row yet.
pub(in crate::store) fn remember(shared: &Shared, tables: &Tables, target: u64) -> Result<(), Fault> {
    let (newest, bump_row, generation) = {
        let state = shared.state.lock();
        (state.compaction_hashes.newest, state.bump_row, state.generation)
    };
    let Some((previous, _)) = newest.filter(|(_, newest)| *newest == target) else {
        return Ok(());
    };
    if tables.size().in_use > DATABASE_BYTES_MAX {
        return Ok(());
    }
    let hash = kv::hash_between(shared, previous, target, bump_row, &|| true)?;
    let mut state = shared.state.lock();
    if state.generation == generation {
        let hashes = &mut state.compaction_hashes.hashes;
        hashes.truncate(HASHES_MAX - 1);
        hashes.push_front(hash);
    }
    Ok(())
}
