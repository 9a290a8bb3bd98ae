//! Keeps a copy of the database before a raise of the revision compacts its history.
//!
//! The copy has the database's own format, so its rows stay encrypted. The commands that read a snapshot read
//! it too.

use std::io;
use std::path::{Path, PathBuf};

use kelson_storage::disk::{Disk, DiskFile, DiskSpace};

use super::parent;
use crate::config::NodeConfig;

/// Size of one read and one write of the copy, in bytes.
const CHUNK_BYTES: u64 = 1024 * 1024;

/// Most copies that a member keeps. A failover agent forces a member again and again, and deletes none. An
/// operator may need a few attempts at one recovery, and only the first copy has the history.
const COPIES_MAX: usize = 3;

/// Copies the database, which is durable at `revision` and has no writer, and logs the result. The recovery
/// continues without the copy if that fails. It blocks.
pub(super) fn keep(disk: &dyn Disk, config: &NodeConfig, revision: u64) {
    let member = config.data_dir.join("member");
    let (partial, kept) =
        (member.join("before-raise.tmp"), member.join(format!("before-raise-{revision}.db")));
    let outdated = outdated(disk.list(&member).unwrap_or_default(), revision);
    let outdated: Vec<_> = outdated.iter().map(|name| member.join(name)).collect();
    match copy(disk, &config.database(), &partial, &kept, &outdated) {
        Ok(()) => tracing::warn!(
            path = %kept.display(),
            "kept a copy of the database with its history, for `kelson snapshot put-back`; delete it when you no longer \
             need it"
        ),
        Err(error) => {
            // The file may not exist, and the next attempt overwrites it.
            let _ = disk.remove(&partial);
            tracing::warn!(%error, "cannot keep a copy of the database; its history is discarded, and its keys are kept");
        }
    }
}

/// Returns those of the file `names` to delete before a copy at `revision` is made.
fn outdated(names: Vec<String>, revision: u64) -> Vec<String> {
    let with_revision = |name: String| {
        let number = name.strip_prefix("before-raise-")?.strip_suffix(".db")?;
        Some((number.parse::<u64>().ok()?, name))
    };
    let mut copies: Vec<_> = names.into_iter().filter_map(with_revision).collect();
    copies.retain(|(own, _)| *own != revision);
    copies.sort();
    copies.truncate(copies.len().saturating_sub(COPIES_MAX - 1));
    copies.into_iter().map(|(_, name)| name).collect()
}

/// Deletes the `outdated` copies only if the new one then fits.
fn copy(
    disk: &dyn Disk,
    database: &Path,
    partial: &Path,
    kept: &Path,
    outdated: &[PathBuf],
) -> io::Result<()> {
    let source = disk.open(database, false)?;
    let length = source.length()?;
    let bytes = source.disk_bytes().unwrap_or(length);
    let stored_bytes = |path: &PathBuf| disk.open(path, false).ok()?.disk_bytes();
    let freed_bytes = outdated.iter().filter_map(stored_bytes).sum();
    let check_room = |freed_bytes| match DiskSpace::of(disk, parent(kept)) {
        Some(space) if !has_room(space, freed_bytes, bytes) => {
            let what = format!("no room for {bytes} bytes, with {} free", space.free_bytes);
            Err(io::Error::new(io::ErrorKind::StorageFull, what))
        }
        _ => Ok(()),
    };
    check_room(freed_bytes)?;
    // Some file systems report freed space late, so the room is checked again only if a file stays.
    for path in outdated {
        if let Err(error) = disk.remove(path) {
            tracing::warn!(%error, path = %path.display(), "cannot delete an old copy of the database");
            check_room(0)?;
        }
    }
    let target = disk.open(partial, true)?;
    target.set_length(0)?;
    target.set_length(length)?;
    copy_data(&*source, &*target)?;
    target.sync()?;
    disk.rename(partial, kept)?;
    disk.sync_directory(parent(kept))
}

/// Whether a copy of `bytes` leaves the room that a backup leaves, and room for a snapshot from the leader,
/// once `freed_bytes` have been deleted.
fn has_room(space: DiskSpace, freed_bytes: u64, bytes: u64) -> bool {
    let left = space.backup_margin_bytes().max(bytes + space.reserve_bytes());
    space.free_bytes + freed_bytes >= bytes + left
}

/// Copies all of `source` but its holes.
fn copy_data(source: &dyn DiskFile, target: &dyn DiskFile) -> io::Result<()> {
    let (mut buffer, mut offset) = (Vec::new(), 0);
    while let Some(data) = source.next_data(offset)? {
        for start in data.clone().step_by(CHUNK_BYTES as usize) {
            buffer.resize((data.end - start).min(CHUNK_BYTES) as usize, 0);
            source.read_exact_at(&mut buffer, start)?;
            target.write_all_at(&buffer, start)?;
        }
        offset = data.end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_copies_are_deleted() {
        let names =
            ["before-raise-10.db", "before-raise-9.db", "before-raise-11.db", "before-raise-own.db", "snap"];
        let outdated = |revision| outdated(names.map(str::to_owned).into(), revision);
        assert_eq!(outdated(12), ["before-raise-9.db"]);
        assert!(outdated(11).is_empty());
    }

    #[test]
    fn a_copy_leaves_room_for_a_snapshot_of_the_same_size() {
        let space = |free_gib: u64| DiskSpace::new(free_gib << 30, 20 << 30);
        assert!(has_room(space(17), 0, 8 << 30));
        assert!(has_room(space(9), 8 << 30, 8 << 30));
        assert!(!has_room(space(16), 0, 8 << 30));
        assert!(!has_room(space(0), 0, 1 << 20));
    }
}
