//! CRC-32C (Castagnoli), the checksum of etcd's HashKV.
//!
//! A wrapper around the `crc-fast` crate, which uses the CPU's CRC and vector instructions if it detects them
//! at run time.

use crc_fast::CrcAlgorithm::Crc32Iscsi;

/// Returns the checksum of an input that has the checksum `crc`, after `bytes` are appended. An empty input
/// has the checksum 0.
pub(crate) fn append(crc: u32, bytes: &[u8]) -> u32 {
    let mut digest = crc_fast::Digest::new_with_init_state(Crc32Iscsi, (!crc).into());
    digest.update(bytes);
    digest.finalize() as u32
}

/// An incremental CRC-32C. The default value is the checksum of empty input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Crc32c(u32);

impl Crc32c {
    /// Appends `bytes` to the checksummed input.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0 = append(self.0, bytes);
    }

    /// Appends `bytes` bytes of input whose own checksum is `next`.
    pub(crate) fn combine(&mut self, next: Self, bytes: usize) {
        self.0 = crc_fast::checksum_combine(Crc32Iscsi, self.0.into(), next.0.into(), bytes as u64) as u32;
    }

    /// Returns the checksum of the input so far.
    pub fn value(self) -> u32 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crc32c(bytes: &[u8]) -> u32 {
        let mut crc = Crc32c::default();
        crc.update(bytes);
        crc.value()
    }

    /// Values from RFC 3720, B.4.
    #[test]
    fn known_values() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        assert_eq!(crc32c(&[0; 32]), 0x8a91_36aa);
        assert_eq!(crc32c(&[0xff; 32]), 0x62a8_ab43);
        let ascending: Vec<u8> = (0..32).collect();
        assert_eq!(crc32c(&ascending), 0x46dd_794e);
    }

    /// The crate aligns its input, and has separate loops for short and long inputs.
    #[test]
    fn every_alignment_and_block_size_matches_the_bitwise_definition() {
        let bitwise = |bytes: &[u8]| {
            !bytes.iter().fold(u32::MAX, |crc, byte| {
                (0..8).fold(crc ^ u32::from(*byte), |crc, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78))
            })
        };
        let bytes: Vec<u8> = (0..26_008_u32).map(|at| (at * at % 251) as u8).collect();
        for start in 0..8 {
            for length in [0, 1, 7, 8, 9, 255, 256, 257, 767, 768, 777, 24_576, 26_000] {
                let input = &bytes[start..start + length];
                assert_eq!(crc32c(input), bitwise(input), "{length} bytes at {start}");
            }
        }
    }

    #[test]
    fn pieces_make_the_whole() {
        let bytes: Vec<u8> = (0..100).collect();
        for cut in 0..=bytes.len() {
            let mut crc = Crc32c::default();
            crc.update(&bytes[..cut]);
            crc.update(&bytes[cut..]);
            assert_eq!(crc.value(), crc32c(&bytes));
            let mut combined = Crc32c(crc32c(&bytes[..cut]));
            combined.combine(Crc32c(crc32c(&bytes[cut..])), bytes.len() - cut);
            assert_eq!(combined, crc);
        }
    }
}
