//! The block layer: the storage backend below redb, which adds a checksum to every block.
//!
//! `file` implements the backend and documents the file layout, and `layout` computes its offsets.
//! `checksums` caches the checksum pages, `run` coalesces adjacent writes, and `set` is a bitmap of blocks.
//! `warming` decides how reads that miss the page cache reach the device.

mod checksums;
pub(super) mod file;
pub(super) mod layout;
mod run;
pub(super) mod set;
pub(super) mod warming;
