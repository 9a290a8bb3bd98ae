//! Training of zstd dictionaries. The `zstd` crate wraps only the trainer that searches for its parameters,
//! which runs this one several times.

use zstd::zstd_safe::zstd_sys;

/// Bytes of the segments that a dictionary is made of.
const SEGMENT_BYTES: u32 = 1024;

/// Bytes of the substrings whose frequency ranks a segment.
const SUBSTRING_BYTES: u32 = 8;

/// Binary logarithm of the size of the frequency table, which then takes 1.5 MiB.
const TABLE_BITS: u32 = 18;

/// Returns a dictionary of at most `bytes_max` for compression `level`, or `None` if the samples do not yield
/// one. `samples` is their concatenation, and `lengths` has the length of each. The result is deterministic.
pub(crate) fn train(samples: &[u8], lengths: &[usize], bytes_max: usize, level: i32) -> Option<Vec<u8>> {
    assert!(lengths.iter().sum::<usize>() <= samples.len(), "a sample is missing");
    let count = u32::try_from(lengths.len()).ok()?;
    let parameters = zstd_sys::ZDICT_fastCover_params_t {
        k: SEGMENT_BYTES,
        d: SUBSTRING_BYTES,
        f: TABLE_BITS,
        steps: 0,
        nbThreads: 0,
        splitPoint: 1.0,
        accel: 2,
        shrinkDict: 0,
        shrinkDictMaxRegression: 0,
        zParams: zstd_sys::ZDICT_params_t {
            compressionLevel: level,
            notificationLevel: 0,
            // Rows name their dictionary themselves, and this id takes one byte in each frame instead of
            // four.
            dictID: 1,
        },
    };
    let mut dictionary = vec![0_u8; bytes_max];
    // SAFETY: zstd writes at most `dictionary.len()` bytes. It reads `count` lengths, and their sum from
    // `samples`, which the assertion above bounds. It keeps no pointer.
    let length = unsafe {
        zstd_sys::ZDICT_trainFromBuffer_fastCover(
            dictionary.as_mut_ptr().cast(),
            dictionary.len(),
            samples.as_ptr().cast(),
            lengths.as_ptr(),
            count,
            parameters,
        )
    };
    // An error code is a small negative number.
    (length <= bytes_max).then(|| {
        dictionary.truncate(length);
        dictionary
    })
}
