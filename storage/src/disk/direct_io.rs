//! [`Direct`]: writes that bypass the page cache (`O_DIRECT`).
//!
//! For a write that is followed immediately by an fsync, the page cache is only overhead: the kernel finds a
//! page, fills it, and looks it up again to write it back.
//!
//! Only whole pages are written this way, because a device with page-sized sectors either rejects a smaller
//! write or does a read-modify-write. The page in which the last write ended is therefore kept for the next
//! write, and the device receives the same bytes as it would from the page cache.
//!
//! For transactions of 10 puts, direct I/O raises the throughput by 14% and lowers the p99 by 30%. In
//! return, startup and lagging followers read the WAL from the disk.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::platform::platform;

/// Place, length and memory of a direct write are multiples of this.
const PAGE_BYTES: usize = 4096;

/// Bytes of one call at most; a thread that has written so many keeps as much memory.
const CALL_BYTES_MAX: usize = 2 * 1024 * 1024;

thread_local! {
    /// Where pages are put together. Not a file's own: a log has many open, and writes to one.
    static PAGES: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A direct I/O writer for one file. It caches the last page written, so it must be dropped when the file is
/// changed in any other way.
#[derive(Debug)]
pub(super) struct Direct {
    /// The file once more; none where it cannot be written like this.
    file: Option<File>,
    /// The page in which the last write ended: its offset, and all of its bytes.
    last: Option<(u64, [u8; PAGE_BYTES])>,
}

impl Direct {
    /// Opens the file behind `cached` for direct I/O. Returns `None` if descriptors or memory are short: the
    /// caller writes through the page cache, which is equally durable after a sync, and tries again with its
    /// next write.
    pub(super) fn beside(cached: &File) -> io::Result<Option<Self>> {
        Self::from_opened(platform().open_direct(cached))
    }

    fn from_opened(opened: io::Result<File>) -> io::Result<Option<Self>> {
        let file = match opened {
            Ok(file) => Some(file),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => None,
            Err(error) => match error.raw_os_error() {
                // The file system has no direct I/O, or `/proc` is missing or off limits.
                Some(
                    libc::EINVAL
                    | libc::EOPNOTSUPP
                    | libc::ENOENT
                    | libc::ENOTDIR
                    | libc::EACCES
                    | libc::EPERM,
                ) => None,
                Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM) => return Ok(None),
                _ => return Err(error),
            },
        };
        Ok(Some(Self { file, last: None }))
    }

    /// Writes all of `data` at `offset`, by way of `cached` where there is no other.
    pub(super) fn write_all_at(&mut self, cached: &File, data: &[u8], offset: u64) -> io::Result<()> {
        let offsets = (offset..).step_by(CALL_BYTES_MAX);
        for (part, offset) in data.chunks(CALL_BYTES_MAX).zip(offsets) {
            if !PAGES.with_borrow_mut(|memory| self.write_pages(cached, part, offset, memory))? {
                cached.write_all_at(part, offset)?;
            }
        }
        Ok(())
    }

    /// Writes the pages that `data` lies in. False: it cannot be done.
    fn write_pages(
        &mut self,
        cached: &File,
        data: &[u8],
        offset: u64,
        memory: &mut Vec<u8>,
    ) -> io::Result<bool> {
        let (Some(file), last) = (&self.file, self.last.take()) else {
            return Ok(false);
        };
        let from = (offset % PAGE_BYTES as u64) as usize;
        let (start, to) = (offset - from as u64, from + data.len());
        let pages = aligned(memory, to.next_multiple_of(PAGE_BYTES));
        for edge in [from, to].into_iter().filter(|edge| edge % PAGE_BYTES != 0) {
            let place = edge - edge % PAGE_BYTES;
            let (page, at) = (&mut pages[place..place + PAGE_BYTES], start + place as u64);
            match &last {
                Some((kept_at, kept)) if *kept_at == at => page.copy_from_slice(kept),
                _ => match cached.read_exact_at(page, at) {
                    // The whole page would make the file longer than was asked for.
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
                    read => read?,
                },
            }
        }
        pages[from..to].copy_from_slice(data);
        match file.write_all_at(pages, start) {
            // Refused, and not failed: this file system wants larger pages, or none.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                self.file = None;
                return Ok(false);
            }
            written => written?,
        }
        let last = pages.split_last_chunk();
        self.last = last.map(|(before, page)| (start + before.len() as u64, *page));
        Ok(true)
    }
}

/// So many bytes of `memory`, from the start of a page on.
fn aligned(memory: &mut Vec<u8>, bytes: usize) -> &mut [u8] {
    memory.resize(memory.len().max(bytes + PAGE_BYTES), 0);
    let skipped = memory.as_ptr().addr().wrapping_neg() % PAGE_BYTES;
    &mut memory[skipped..skipped + bytes]
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use proptest::prelude::*;

    use super::*;
    use crate::disk::Disk;
    use crate::disk::os::RealDisk;

    fn pattern(seed: usize, bytes: usize) -> Vec<u8> {
        (0..bytes).map(|at| (at % 251 + seed) as u8).collect()
    }

    /// A place or a length: of sectors, as the log's are, or any.
    fn bytes() -> impl Strategy<Value = usize> {
        prop_oneof![(0..17_usize).prop_map(|sectors| sectors * 512), 0..9_000_usize]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]

        #[test]
        fn a_file_is_the_same_whichever_way_it_was_written(steps in prop::collection::vec((0..6, bytes(), bytes()), 1..20)) {
            let scratch = tempfile::tempdir().unwrap();
            let path = scratch.path().join("file");
            let file = RealDisk::new().open(&path, true).unwrap();
            let mut model = Vec::new();
            for (number, (kind, offset, bytes)) in steps.into_iter().enumerate() {
                let (data, end) = (pattern(number, bytes), offset + bytes);
                match kind {
                    0 => file.set_length(end as u64).unwrap(),
                    1 => file.write_all_at(&data, offset as u64).unwrap(),
                    _ => file.write_past_cache(&data, offset as u64).unwrap(),
                }
                if kind == 0 {
                    model.resize(end, 0);
                } else if bytes > 0 {
                    model.resize(model.len().max(end), 0);
                    model[offset..end].copy_from_slice(&data);
                }
                prop_assert!(std::fs::read(&path).unwrap() == model, "after step {number}");
            }
        }
    }

    #[test]
    fn more_than_one_call_takes_is_written_whether_or_not_the_file_system_has_direct_writes() {
        for has_them in [true, false] {
            let file = tempfile::tempfile().unwrap();
            file.set_len(3 * CALL_BYTES_MAX as u64).unwrap();
            let mut direct = Direct::beside(&file).unwrap().unwrap();
            direct.file.take_if(|_| !has_them);
            let data = pattern(1, 2 * CALL_BYTES_MAX + 700);
            direct.write_all_at(&file, &data, 512).unwrap();
            let mut read = vec![0; data.len()];
            file.read_exact_at(&mut read, 512).unwrap();
            assert!(read == data);
        }
    }

    #[test]
    fn a_failed_open_falls_back_only_if_direct_io_is_unsupported_or_resources_are_short() {
        let after = |code| Direct::from_opened(Err(io::Error::from_raw_os_error(code)));
        for code in [libc::EINVAL, libc::ENOENT, libc::EACCES] {
            assert!(after(code).unwrap().unwrap().file.is_none(), "{code} is permanent");
        }
        for code in [libc::EMFILE, libc::ENFILE, libc::ENOMEM] {
            assert!(after(code).unwrap().is_none(), "{code} is retried");
        }
        for code in [libc::EIO, libc::EROFS, libc::ESTALE] {
            assert_eq!(after(code).unwrap_err().raw_os_error(), Some(code));
        }
    }

    /// Reads go through the cache, and bring pages into it that are about to be written.
    #[test]
    fn a_reader_close_behind_the_writer_sees_nothing_stale() {
        const SECTORS: usize = 1000;
        let scratch = tempfile::tempdir().unwrap();
        let file = RealDisk::new().open(&scratch.path().join("file"), true).unwrap();
        file.allocate(1 << 20).unwrap();
        let written = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for sector in 0..SECTORS {
                    file.write_past_cache(&pattern(sector, 512), 512 * sector as u64).unwrap();
                    written.store(sector + 1, Ordering::Release);
                }
            });
            while !writer.is_finished() {
                if let Some(sector) = written.load(Ordering::Acquire).checked_sub(1) {
                    let mut read = [0; 512];
                    file.read_exact_at(&mut read, 512 * sector as u64).unwrap();
                    assert!(read[..] == pattern(sector, 512), "sector {sector}");
                }
            }
        });
    }
}
