//! Repairs a database file before redb opens it.
//!
//! Each of redb's pages holds the checksums of its children, and a commit slot those of the roots. A repair
//! is made only after all pages of the commit have been verified that way. Its result is therefore exactly a
//! state that was once committed, though not always the newest one. The WAL supplies the entries after it, or
//! shows the gap.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redb::{BackendError, Builder, StorageBackend};

use super::format::{SLOT_BYTES, SLOTS_AT};
use crate::error::Fault;
use crate::tables::block::file::{Backend, BlockFile, GOD_BYTE_AT, HEADER_BYTES, Head};

/// The bits of the god byte. Source: redb's `header.rs`.
const PRIMARY_SLOT: u8 = 1;
const RECOVERY_REQUIRED: u8 = 2;

/// redb's full repair reports 0.3 if the checksums do not match, and 0.6 if they do. Source: `do_repair` in
/// its `db.rs`.
const PROGRESS_VERIFIED: f64 = 0.5;

/// It reports 0.9 before it checks that the pages which the commit has yet to free lie within the file.
const PROGRESS_LAST_PASS: f64 = 0.8;

/// Size of redb's cache during a verification, which reads each page once, in bytes.
const CACHE_BYTES: usize = 1024 * 1024;

type Header = [u8; HEADER_BYTES];

/// Restores a corrupt superblock, or a corrupt header from its copy. Returns whether it did. An intact file
/// costs no read, and one that cannot be repaired stays as it is.
pub(super) fn restore_head(head: &Head) -> Result<bool, Fault> {
    let header = match (head.check_superblock(), head.header()) {
        (Ok(()), None) => head.copy(),
        (Err(Fault::Damaged { .. }), header) => header,
        _ => None,
    };
    match header {
        Some(header) if is_intact(&Arc::new(head.blocks()), header, false)? => {
            head.restore(header).map(|()| true)
        }
        _ => Ok(false),
    }
}

/// Restores blank sectors of checksums, and returns to the previous commit if only that is intact. It reads
/// the whole file. One that cannot be repaired stays as it is.
pub(super) fn salvage(head: &Head) -> Result<(), Fault> {
    if head.check_superblock().is_err() {
        return Ok(());
    }
    let Some(newest) = head.header() else {
        return Ok(());
    };
    let mut previous = newest;
    previous[GOD_BYTE_AT] ^= PRIMARY_SLOT;
    for header in [newest, previous] {
        let file = Arc::new(head.blocks());
        file.fill_blank_checksums()?;
        if is_intact(&file, header, header != newest)? {
            file.sync().map_err(|error| Fault::io("write", file.path(), error))?;
            return head.restore(header);
        }
    }
    Ok(())
}

/// Whether every page of the commit that `header` selects is as it was written. It modifies nothing.
///
/// redb verifies a commit only in its full repair. So it gets a header that calls for one, with no other
/// commit to fall back to, and the repair is aborted after the verification.
///
/// A later commit may have shrunk the file past pages that one which `is_superseded` still counts as
/// allocated, and redb panics when it opens that. Its repair returns an error instead, so it then runs until
/// its first write.
fn is_intact(file: &Arc<BlockFile>, mut header: Header, is_superseded: bool) -> Result<bool, Fault> {
    let slot = SLOTS_AT + SLOT_BYTES * usize::from(header[GOD_BYTE_AT] & PRIMARY_SLOT);
    header.copy_within(slot..slot + SLOT_BYTES, SLOTS_AT);
    header.copy_within(SLOTS_AT..SLOTS_AT + SLOT_BYTES, SLOTS_AT + SLOT_BYTES);
    header[GOD_BYTE_AT] = RECOVERY_REQUIRED;
    // redb would open a slot without tables as a new database.
    if header[SLOTS_AT + 1] == 0 {
        return Ok(false);
    }
    let progress = Arc::new(Progress::default());
    let (blocks, reported) = (Backend(Arc::clone(file)), Arc::clone(&progress));
    let trial = Trial { blocks, header, progress: Arc::clone(&progress) };
    let aborted = Builder::new()
        .set_cache_size(CACHE_BYTES)
        .set_repair_callback(move |repair| {
            let is_verified = repair.progress() > PROGRESS_VERIFIED;
            if is_verified && is_superseded {
                reported.is_in_last_pass.store(repair.progress() > PROGRESS_LAST_PASS, Ordering::Relaxed);
            } else if repair.progress() > 0.0 {
                reported.is_verified.store(is_verified, Ordering::Relaxed);
                repair.abort();
            }
        })
        .create_with_backend(trial);
    drop(aborted);
    match file.failure() {
        None => Ok(progress.is_verified.load(Ordering::Relaxed)),
        Some(Fault::Damaged { .. }) => Ok(false),
        Some(fault) => Err(fault),
    }
}

/// How far a repair has come.
#[derive(Debug, Default)]
struct Progress {
    is_in_last_pass: AtomicBool,
    is_verified: AtomicBool,
}

/// The blocks of a file under another header. Writes are discarded; before the verification redb writes only
/// the header.
#[derive(Debug)]
struct Trial {
    blocks: Backend,
    header: Header,
    progress: Arc<Progress>,
}

impl StorageBackend for Trial {
    fn len(&self) -> Result<u64, BackendError> {
        self.blocks.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let rest = usize::try_from(offset).ok().and_then(|at| self.header.get(at..));
        match rest.and_then(|rest| rest.get(..out.len())) {
            Some(part) => out.copy_from_slice(part),
            None => self.blocks.read(offset, out)?,
        }
        Ok(())
    }

    fn set_len(&self, _: u64) -> Result<(), BackendError> {
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, _: u64, _: &[u8]) -> Result<(), BackendError> {
        if self.progress.is_in_last_pass.load(Ordering::Relaxed) {
            self.progress.is_verified.store(true, Ordering::Relaxed);
            return Err(io::Error::other("the trial has ended").into());
        }
        Ok(())
    }
}
