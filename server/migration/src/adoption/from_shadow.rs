//! Takes over the copy that `kelson shadow` has kept, and checks it against the stopped etcd. All calls
//! block.
//!
//! A copy is ignored if it is corrupt, in use, of another member or of another log, or if it differs from
//! etcd's database. That database is converted instead, as it is after a failed start that has used the copy.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use kelson_storage::disk::owner;
use kelson_storage::error::Fault;
use kelson_storage::fail_point;

use super::source::Source;
use crate::replay::{Doubt, Replay};
use crate::shadow_dir::ShadowDir;
use crate::staging::entries;
use crate::unusable;

/// Moves the copy in `path` to `database`, and applies this member's log to it up to index `last`. After an
/// error the copy must not be used, and may be gone.
pub(super) fn take(
    source: &Source,
    path: &Path,
    database: &Path,
    last: u64,
    lease_ttl_min: i64,
) -> Result<Replay, Fault> {
    let (shadow, summary) = (ShadowDir::new(path), source.summary());
    let refuse = |why: &str| unusable(path, why);
    let _lock = shadow.try_lock()?.ok_or_else(|| refuse("a shadow is still running there"))?;
    let state = shadow.read()?.ok_or_else(|| refuse("it holds no copy"))?;
    if let Some(why) = state.objection((summary.cluster_id, summary.member_id)) {
        return Err(refuse(&why));
    }
    if state.is_in_doubt {
        return Err(refuse("it has met a request that etcd may or may not have executed"));
    }
    let is_sealed = state.seal == Some(shadow.seal()?);
    // The next entries may not be committed, so no shadow could continue from this store.
    shadow.give_up()?;
    move_store(&shadow.store(), database.parent().expect("it is in a directory"))?;
    fail_point!("adoptAfterTakeCopy");
    let mut replay = Replay::open(database, lease_ttl_min)?;
    // Without the seal, the digest is computed afresh, which verifies the checksum of every row.
    replay.digest = if is_sealed { state.digest() } else { None };

    let (start, saved) = (replay.index(), summary.applied.index);
    let foreign = || refuse("it is not a copy of this member's log");
    let anchor = state.anchor.filter(|anchor| anchor.index <= start && start <= summary.end.index);
    let anchor = anchor.ok_or_else(foreign)?;
    if start >= saved {
        check(source, &replay, path)?;
    }
    source.for_each_after(anchor.index.saturating_sub(1), |position, payload| {
        if position.index <= start {
            return anchor.admits(position, &payload).then_some(()).ok_or_else(foreign);
        }
        if position.index > last {
            return Ok(());
        }
        let command = replay.command_of(payload, source.is_before_3_6());
        let unknown = |doubt: Doubt| refuse(&format!("entry {} {}", position.index, doubt.text()));
        replay.apply(position, command.map_err(unknown)?)?;
        match position.index == saved {
            true => check(source, &replay, path),
            false => Ok(()),
        }
    })?;
    if replay.index() < last {
        return Err(refuse("the WAL lacks the entries that follow it"));
    }
    if replay.reader.leases().iter().any(|(_, ttl)| *ttl < lease_ttl_min) {
        return Err(refuse("it has a lease that is shorter than --election-timeout allows"));
    }
    replay.update_digest()?;
    Ok(replay)
}

/// Compares the copy, which is at or after the position of etcd's database, with all of it that is cheap to
/// read.
fn check(source: &Source, replay: &Replay, path: &Path) -> Result<(), Fault> {
    let (database, reader) = (&source.database, &replay.reader);
    let (header, (revision, newest)) = (database.header(), database.newest()?);
    let is_level = replay.index() == header.consistent_index;
    let differs = |what: &str| Err(unusable(path, format!("it differs from etcd's database in {what}")));
    if reader.revision() < revision || is_level && reader.revision() != revision {
        return differs("its revision");
    }
    if let Some(change) = newest.filter(|change| Some(change.revision.main) > reader.compacted())
        && reader.record(change.revision)? != Some(change.encoded)
    {
        return differs("its newest key");
    }
    // etcd saves these as soon as they change, so they are current at any position.
    if (&reader.alarms(), &*reader.auth()) != (&header.alarms, &header.auth) {
        return differs("its alarms, users or roles");
    }
    // etcd 3.4, which stores no term, saves the rest without its position.
    if is_level && header.term.is_some() {
        let mut leases: Vec<i64> = reader.leases().into_iter().map(|(id, _)| id).collect();
        leases.sort_unstable();
        if !database.leases()?.keys().all(|id| leases.binary_search(id).is_ok()) {
            return differs("its leases");
        }
        if reader.compacted() != header.compacted {
            return differs("its compact revision");
        }
    }
    Ok(())
}

/// Moves the files in `from` to `to`. Across file systems it copies them, which takes time that grows with
/// the data.
fn move_store(from: &Path, to: &Path) -> Result<(), Fault> {
    for file in entries(from)? {
        let target = to.join(file.file_name().expect("it is a directory's entry"));
        let moved = match fs::rename(&file, &target) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                tracing::warn!(file = %file.display(), "the shadow's copy is on another file system; copying it");
                fs::copy(&file, &target).and_then(|_| File::open(&target)?.sync_all())
            }
            moved => moved,
        };
        moved.map_err(|error| Fault::io("move", &file, error))?;
        owner::give_created(&target);
    }
    Ok(())
}
