//! [`Encoding`]: whether a member compresses and encrypts what it stores.
//!
//! The encoding is local to a member and changes no result. Every file records how it was written, so files
//! in another encoding stay readable until they are converted, as long as their keys are given.

mod keys;

pub use self::keys::{KEY_BYTES, KEYS_MAX, KeyId, Keyring};
pub(crate) use self::keys::{Key, Purpose, TAG_BYTES};

/// How new data is stored. The default compresses and does not encrypt.
#[derive(Clone, Debug)]
pub struct Encoding {
    /// Whether rows and commands are compressed.
    pub compresses: bool,
    /// The keys of encryption at rest.
    pub keys: Keyring,
}

impl Encoding {
    /// Returns the encoding with these settings.
    pub fn new(compresses: bool, keys: Keyring) -> Self {
        Self { compresses, keys }
    }
}

impl Default for Encoding {
    fn default() -> Self {
        Self::new(true, Keyring::default())
    }
}

/// Smallest row that is compressed, in bytes. A frame's overhead outweighs what a shorter one can save.
pub(crate) const COMPRESSED_BYTES_MIN: usize = 128;

/// Largest row or command that is compressed, in bytes, and so the most that a stated length can allocate.
pub(crate) const COMPRESSED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Whether `compressed` bytes in place of `plain` ones repay the decompression: they must save an eighth.
pub(crate) fn saves_enough(plain: usize, compressed: usize) -> bool {
    compressed <= plain - plain / 8
}

/// The number of consecutive values that did not compress. It limits the work that encrypted or random values
/// cost.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Misses(pub(crate) u32);

impl Misses {
    /// Misses after which only every [`Self::STRIDE`]th value is tried.
    const PATIENCE: u32 = 64;
    const STRIDE: u32 = 16;

    /// Whether most values are skipped.
    pub(crate) fn are_many(self) -> bool {
        self.0 >= Self::PATIENCE
    }

    /// Runs `attempt` unless it is this value's turn to be skipped, and counts the result.
    pub(crate) fn attempt<T>(&mut self, attempt: impl FnOnce() -> Option<T>) -> Option<T> {
        let is_tried = !self.are_many() || self.0.is_multiple_of(Self::STRIDE);
        let result = is_tried.then(attempt).flatten();
        self.0 = match (&result, self.0 + 1) {
            (Some(_), _) => 0,
            (None, next) if next == Self::PATIENCE + Self::STRIDE => Self::PATIENCE,
            (None, next) => next,
        };
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_64_misses_every_16th_value_is_tried_until_one_compresses() {
        let (mut misses, mut tried) = (Misses::default(), 0);
        for _ in 0..64 + 160 {
            misses.attempt(|| {
                tried += 1;
                None::<()>
            });
        }
        assert_eq!(tried, 64 + 10);
        assert!((0..100).all(|_| misses.attempt(|| Some(())).is_some()));
    }
}
