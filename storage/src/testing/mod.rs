//! Test support for this crate and others: [`FaultyDisk`], an in-memory disk that simulates power loss, I/O
//! errors and corruption; [`Volume`], which limits the size of a disk; and [`Random`], a seeded random number
//! generator.

mod disk_state;
mod faulty_disk;
mod faulty_file;
mod random;
#[cfg(test)]
mod tests;
mod volume;

pub use disk_state::{DiskError, DiskOperation, Recording};
pub use faulty_disk::FaultyDisk;
pub use random::Random;
pub use volume::Volume;

pub use crate::tables::codec::fuzz::decode_stored;
