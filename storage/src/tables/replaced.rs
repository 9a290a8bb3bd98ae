//! [`Replaced`]: a large file that has lost its name, from its last reader to its last block. It is a
//! database that a rewrite has replaced, an abandoned copy, or an old index file.
//!
//! Closing a deleted file frees all its blocks and cached pages in one system call. For gigabytes that takes
//! seconds, in which the storage thread writes nothing and other I/O on the disk can stall. So the file is
//! truncated in steps first. A file that another program has open, such as a backup, is only closed. That
//! program frees it when it has finished. The same holds for a file with another hard link, and on a file
//! system that cannot report who has a file open.

use std::io;
use std::sync::Arc;

use super::Engine;
use crate::disk::DiskFile;

/// Bytes of disk space that one step frees, approximately.
const STEP_BYTES: u64 = if cfg!(test) { 64 * 1024 } else { 16 * 1024 * 1024 };

/// Most steps in a row while the disk is nearly full. A file system may show freed blocks late, or keep them
/// for a snapshot, so the shortage need not end.
const URGENT_STEPS_MAX: usize = 32;

/// A replaced file. The writer keeps it until it is the last user, so that no reader has to free it.
pub(crate) struct Replaced {
    /// `None` once the last reader is gone.
    engine: Option<Arc<Engine>>,
    file: Arc<dyn DiskFile>,
}

impl Replaced {
    pub(super) fn new(engine: Arc<Engine>) -> Self {
        let file = engine.file.disk_file();
        if file.is_unlinked() {
            engine.file.make_disposable();
        }
        Self { file, engine: Some(engine) }
    }

    /// Takes over a file that no reader uses.
    pub(crate) fn unused(file: Arc<dyn DiskFile>) -> Self {
        Self { engine: None, file }
    }

    /// Whether a reader still uses the file.
    pub(crate) fn is_in_use(&self) -> bool {
        (self.engine.as_ref()).is_some_and(|engine| Arc::strong_count(engine) > 1)
    }

    /// Frees a part of the file, unless it is in use, has another name, may be open elsewhere, or is small.
    /// Returns whether it did.
    pub(crate) fn shrink(&mut self) -> bool {
        if self.is_in_use() {
            return false;
        }
        self.engine = None;
        let is_private = Arc::strong_count(&self.file) == 1
            && self.file.is_unlinked()
            && self.file.is_open_elsewhere() == Some(false);
        // After an error, closing the file frees it all the same.
        is_private && self.truncate().unwrap_or(false)
    }

    /// Frees a part of one of `files`, and some more parts while `is_short` says that the disk is nearly
    /// full. Returns whether it freed any.
    pub(crate) fn shrink_any(files: &mut [Self], is_short: impl Fn() -> bool) -> bool {
        let mut steps = 0;
        while steps < URGENT_STEPS_MAX && (steps == 0 || is_short()) && files.iter_mut().any(Self::shrink) {
            steps += 1;
        }
        steps > 0
    }

    fn truncate(&self) -> io::Result<bool> {
        let used = || self.file.disk_bytes().unwrap_or(0);
        let (before, mut length) = (used(), self.file.length()?);
        if before <= STEP_BYTES || length == 0 {
            return Ok(false);
        }
        // Holes cost nothing, so they do not count.
        while length > 0 && before.saturating_sub(used()) < STEP_BYTES / 2 {
            length = length.saturating_sub(STEP_BYTES);
            self.file.set_length(length)?;
        }
        // A journaling file system would otherwise release the blocks of many steps together, at its next
        // commit.
        self.file.sync().map(|()| true)
    }
}
