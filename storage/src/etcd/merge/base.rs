//! [`Base`]: the snapshot from which a merge began. Its records stay in its file until they are needed.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::DiskFile;
use crate::etcd::database::Database;

/// Most bytes that one read covers, unless a single record is larger.
const READ_BYTES_MAX: u64 = if cfg!(test) { 512 } else { 256 * 1024 };

/// Most bytes between two records that one read covers. Reading them is cheaper than another call.
const GAP_BYTES_MAX: u64 = 8 * 1024;

/// Where a record is in the snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    offset: u64,
    bytes: u32,
    /// The snapshot's digest was verified long before the record is read again, and the file may be an
    /// operator's.
    crc: u32,
}

impl Extent {
    /// Returns the extent of `record`, which the file has at `offset`.
    pub(super) fn of(record: &[u8], offset: u64) -> Self {
        let bytes = u32::try_from(record.len()).expect("a node of bbolt is far below 4 GiB");
        Self { offset, bytes, crc: crc32fast::hash(record) }
    }

    pub(super) fn bytes(self) -> usize {
        self.bytes as usize
    }

    fn end(self) -> u64 {
        self.offset + u64::from(self.bytes)
    }
}

/// The part of the snapshot that was read last.
#[derive(Default)]
pub(super) struct Window {
    offset: u64,
    content: Bytes,
}

/// The open file of the snapshot.
pub(super) struct Base {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
}

impl Base {
    pub(super) fn of(snapshot: &Database) -> Self {
        let (file, path) = snapshot.file();
        Self { file, path: path.to_owned() }
    }

    /// Returns the record at `extent`. If `window` lacks it, that is moved there, and also covers those of
    /// the `next` records that follow closely.
    pub(super) fn read(
        &self,
        extent: Extent,
        next: impl Iterator<Item = Extent>,
        window: &mut Window,
    ) -> io::Result<Bytes> {
        if extent.offset < window.offset || extent.end() > window.offset + window.content.len() as u64 {
            let mut end = extent.end();
            for next in next {
                if !(end..=end + GAP_BYTES_MAX).contains(&next.offset)
                    || next.end() - extent.offset > READ_BYTES_MAX
                {
                    break;
                }
                end = next.end();
            }
            let mut content = vec![0; (end - extent.offset) as usize];
            self.file.read_exact_at(&mut content, extent.offset)?;
            *window = Window { offset: extent.offset, content: content.into() };
        }
        let start = (extent.offset - window.offset) as usize;
        let record = window.content.slice(start..start + extent.bytes());
        if crc32fast::hash(&record) != extent.crc {
            return Err(io::Error::other(format!("{} has changed while it was read", self.path.display())));
        }
        Ok(record)
    }
}
