//! Compression and encryption of rows. Each row is compressed alone, so a read or a compaction never touches
//! another one; a dictionary supplies what rows have in common. Encryption follows compression.
//!
//! | Module | Role |
//! |---|---|
//! | `encoder` | The writer's state: the active key and dictionary, and the use of each dictionary |
//! | `pack` | Compresses and encrypts a batch on helper threads |
//! | `training` | Decides when to train a dictionary, and whether to keep it |
//! | `decoder` | The keys and dictionaries of one commit |
//!
//! Cheaper zstd settings gain little on the recorded history in `bench/data`. Smaller hash tables and longer
//! minimum matches save at most 1% of the time, and the `fast` strategy at most 5%. They take 2% to 6% more
//! space.

mod decoder;
mod encoder;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzz;
mod pack;
#[cfg(test)]
mod tests;
mod training;

pub(super) use decoder::Decoder;
pub(super) use encoder::Encoder;
pub(super) use pack::{Frame, Packed};

/// zstd's compression level. On Kubernetes objects, level 1 takes 25% less time and 18% more space.
const LEVEL: i32 = 3;

/// Most dictionaries that a database is given. At this number, new rows use the existing dictionary that fits
/// them best. A file of an earlier release can have one more.
const DICTIONARIES_MAX: usize = 15;

/// Most bytes of a dictionary. Source: the default of the `zstd` command.
const DICTIONARY_BYTES_MAX: usize = 110 * 1024;

/// A dictionary as zstd takes it, and the number by which rows refer to it.
pub(crate) struct Dictionary {
    pub number: u8,
    pub content: Vec<u8>,
}
