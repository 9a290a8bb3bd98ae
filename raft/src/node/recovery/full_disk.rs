//! Frees the log's space at startup, before the replay writes to the database. A member that stopped on a
//! full disk would otherwise stop again before its tasks could give up anything.

use std::path::Path;

use kelson_storage::disk::{Disk, DiskSpace};
use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use kelson_storage::wal::{Recovered, Wal, WalOptions};

use crate::space::decision::log_limit;

/// Deletes the spares of the closed log in `directory` if its disk is full, because opening the database
/// writes to it.
pub(super) fn delete_spares(disk: &dyn Disk, directory: &Path) -> Result<(), Fault> {
    match DiskSpace::of(disk, directory) {
        Some(volume) if volume.is_below_reserve() => Wal::delete_spares(disk, directory),
        _ => Ok(()),
    }
}

/// Brings the log within its limit, as far as the database's `checkpoint` covers its entries.
pub(super) fn shrink_log(
    disk: &dyn Disk,
    options: &WalOptions,
    wal: &mut Wal,
    recovered: &mut Recovered,
    checkpoint: Option<LogPosition>,
) -> Result<(), Fault> {
    let Some(volume) = DiskSpace::of(disk, &options.directory) else {
        return Ok(());
    };
    let (limit, reader) = (log_limit(volume, wal.file_bytes(), options.segment_bytes), wal.reader());
    // This deletes what is purged already, so that the record of a further purge finds space.
    wal.limit_files(limit.file_bytes)?;
    // The checkpoint covers the log's entries only if the log has its position, with the same term.
    let Some(covered) = checkpoint.filter(|at| reader.position_of(at.index) == Some(*at)) else {
        // The log may be the only copy of its entries.
        return Ok(());
    };
    // The replay needs the entries after the checkpoint, however full the disk is.
    let index = reader.newest_beyond_bytes(limit.retained_bytes).map(|index| index.min(covered.index));
    if let Some(upto) = index.and_then(|index| reader.position_of(index)) {
        tracing::warn!(
            free_bytes = volume.free_bytes,
            purge_index = upto.index,
            "purging the log, because the disk is short of space"
        );
        wal.purge(upto)?;
        wal.flush(true)?;
        recovered.purged = Some(upto);
        wal.limit_files(limit.file_bytes)?;
    }
    Ok(())
}
