//! The block layer: the storage backend below redb, which adds a checksum to every block.
//!
//! `file` implements the backend and documents the file layout, and `layout` computes its offsets.
//! `checksums` caches the checksum pages, and `set` is a bitmap of blocks. `run` coalesces adjacent writes,
//! and `sorter` those of a load. `warming` decides how reads that miss the page cache reach the device.

mod checksums;
pub(super) mod file;
pub(super) mod layout;
mod run;
pub(super) mod set;
mod sorter;
pub(super) mod warming;
