//! Checks that the snapshot of `kelson leave FILE` continues the member's own data. All calls block.
//!
//! A member without a history id compares the snapshot with its own keys. The snapshot must have reached the
//! member's revision, and must agree with every record up to there. That does not notice two histories that
//! differ only in their leases or users.

use std::path::Path;

use kelson_storage::error::Fault;
use kelson_storage::etcd::{Database, Origin};
use kelson_storage::store::StoreReader;

use crate::unusable;

const OTHER_HISTORY: &str = "the snapshot is of another history than this member, such as that of an earlier leave; export one of its own cluster";

/// Returns the origin of `file`, unless it may lack an entry that the member in `data_dir` has acknowledged.
/// That member is at `own`, and has the keys of `store`.
pub(super) fn check(
    file: &Database,
    own: &Origin,
    store: &StoreReader,
    data_dir: &Path,
) -> Result<Origin, Fault> {
    let Some(origin) = file.header().origin.clone().filter(|origin| !origin.members.is_empty()) else {
        let what =
            "the snapshot does not name its members; write it with `kelson snapshot export` of this release";
        return Err(unusable(data_dir, what));
    };
    if own.history_id.is_some() && own.history_id != origin.history_id {
        return Err(unusable(data_dir, OTHER_HISTORY));
    }
    if origin.position < own.position {
        let [file, own] = [&origin, own]
            .map(|state| format!("term {}, index {}", state.position.term, state.position.index));
        let what = format!(
            "the snapshot ({file}) is older than this member's log ({own}); export the member with the highest term, and \
             then the highest index"
        );
        return Err(unusable(data_dir, what));
    }
    // A member has no history id below feature level 4, or if it lags. Positions of different histories say
    // nothing.
    if own.history_id.is_none() && !continues(file, store)? {
        return Err(unusable(data_dir, OTHER_HISTORY));
    }
    Ok(origin)
}

/// Whether `file` has reached the revision of `store`, and the store has every change that the file holds up
/// to there.
fn continues(file: &Database, store: &StoreReader) -> Result<bool, Fault> {
    let (revision, compacted) = (store.revision(), store.compacted().unwrap_or(0));
    if file.newest()?.0 < revision {
        return Ok(false);
    }
    let mut changes = file.changes();
    while let Some(change) = changes.next_change()?.filter(|change| change.revision.main <= revision) {
        let is_shared = match store.record(change.revision)? {
            Some(record) => record == change.encoded,
            // The two may have deleted different amounts of the compacted history so far.
            None => change.revision.main <= compacted,
        };
        if !is_shared {
            return Ok(false);
        }
    }
    Ok(true)
}
