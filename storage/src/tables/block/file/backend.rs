//! The file as redb sees it.

use std::io;
use std::sync::Arc;

use redb::{BackendError, StorageBackend};

use super::{BLOCK_BYTES, BlockFile, HEADER_PREFIX_BYTES, block_offset};

/// redb's handle of a [`BlockFile`]. [`crate::tables::Tables`] keeps another one, from which it reads the
/// cause of a failure.
#[derive(Debug)]
pub(in crate::tables) struct Backend(pub(in crate::tables) Arc<BlockFile>);

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.length())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.check()?;
        let end = offset + out.len() as u64;
        if end <= BLOCK_BYTES as u64 {
            Ok(self.0.read_header(offset, out)?)
        } else if self.0.covers_blocks(offset, out.len()) {
            Ok(self.0.read_blocks(offset / BLOCK_BYTES as u64, out)?)
        } else {
            // An intact block refers to a page beyond the end, so the file was truncated.
            Err(self.0.damaged(block_offset(offset / BLOCK_BYTES as u64), "a page is missing").into())
        }
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.check()?;
        Ok(self.0.resize(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.check()?;
        Ok(self.0.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.check()?;
        if offset == 0 && (HEADER_PREFIX_BYTES..=BLOCK_BYTES).contains(&data.len()) {
            Ok(self.0.write_header(data)?)
        } else if self.0.covers_blocks(offset, data.len()) {
            Ok(self.0.write_blocks(offset / BLOCK_BYTES as u64, data)?)
        } else {
            Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("write of {} bytes at {offset} is not block-aligned", data.len()),
            )
            .into())
        }
    }
}
