//! Makes a new copy from a snapshot of the etcd member.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

use kelson_migration::replay::Replay;
use kelson_migration::shadow_dir::ShadowDir;
use kelson_storage::disk::owner;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::error::Fault;
use kelson_storage::etcd::Database;
use kelson_storage::revision::LogPosition;
use tokio::time::Instant;

use super::client::{Etcd, Received};
use super::outcome::{Interruption, warn};

/// The shortest lease under etcd's default election timeout, in seconds. An adoption checks it against the
/// real one.
pub(super) const LEASE_TTL_MIN: i64 = 2;

/// Time between two lines of progress where standard error is no terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

const MIB: u64 = 1024 * 1024;

/// Replaces the copy in `directory`. etcd's database has about `bytes`.
pub(super) fn make(etcd: &Etcd, directory: &ShadowDir, bytes: u64) -> Result<Replay, Interruption> {
    directory.clear()?;
    let path = directory.download();
    let copy = download(etcd, &path, bytes).and_then(|()| Ok(convert(&path, &directory.database())?));
    // Best effort: the next download replaces it.
    let _ = fs::remove_file(&path);
    copy
}

fn download(etcd: &Etcd, path: &Path, bytes: u64) -> Result<(), Interruption> {
    let write_error = |error| Fault::io("write", path, error);
    let mut stream = etcd.snapshot()?;
    owner::prepare_file(path);
    let mut file = File::create(path).map_err(write_error)?;
    let mut written_bytes = 0;
    let mut show = progress("copying", bytes);
    loop {
        let part = match etcd.next(&mut stream, etcd.timeout)? {
            Received::Message(part) => part,
            Received::EndOfStream => return Ok(()),
            Received::TimedOut => {
                return Err(Interruption::Unavailable("the snapshot has stalled".to_owned()));
            }
        };
        file.write_all(&part.blob).map_err(write_error)?;
        written_bytes += part.blob.len() as u64;
        show(written_bytes);
    }
}

fn convert(snapshot: &Path, database: &Path) -> Result<Replay, Fault> {
    let source = Database::open(&ReadOnlyDisk::new(), snapshot)?;
    source.verify_digest(&mut progress("verifying", source.bytes()))?;
    // etcd 3.4 stores no term. No later entry has a lower one than this.
    let position = LogPosition { term: 1, index: source.header().consistent_index };
    Replay::import(&source, position, database, LEASE_TTL_MIN, &mut progress("converting", source.bytes()))
}

/// Returns a function that shows how many of `total` bytes are done: as a bar on a terminal, and else in
/// lines.
fn progress(label: &'static str, total: u64) -> impl FnMut(u64) {
    let mut bar = crate::common::progress::bar(label, total);
    let is_terminal = io::stderr().is_terminal();
    let mut next_line = Instant::now();
    let mut next_mib = 0;
    move |done| {
        bar(done);
        if !is_terminal && done / MIB >= next_mib {
            next_mib = done / MIB + 1;
            if Instant::now() >= next_line {
                warn(&format!("{label}: {} of {} MiB", done / MIB, total.div_ceil(MIB)));
                next_line = Instant::now() + PROGRESS_INTERVAL;
            }
        }
    }
}
