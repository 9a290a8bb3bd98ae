//! CRC-32C (Castagnoli), the checksum of etcd's HashKV.
//!
//! A wrapper around the `crc32c` crate, which uses the CPU's CRC instructions on x86-64 (SSE 4.2) and AArch64
//! if it detects them at run time, and lookup tables otherwise.

/// An incremental CRC-32C. The default value is the checksum of empty input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Crc32c(u32);

impl Crc32c {
    /// Appends `bytes` to the checksummed input.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0 = crc32c::crc32c_append(self.0, bytes);
    }

    /// Appends `bytes` bytes of input whose own checksum is `next`.
    pub(crate) fn combine(&mut self, next: Self, bytes: usize) {
        self.0 = crc32c::crc32c_combine(self.0, next.0, bytes);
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

    /// The crate aligns its input to 8 bytes, and has separate loops for blocks of 768 and 24,576 bytes.
    #[test]
    fn every_alignment_and_block_size_matches_the_bitwise_definition() {
        let bitwise = |bytes: &[u8]| {
            !bytes.iter().fold(u32::MAX, |crc, byte| {
                (0..8).fold(crc ^ u32::from(*byte), |crc, _| {
                    (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78)
                })
            })
        };
        let bytes: Vec<u8> = (0..26_008_u32).map(|at| (at * at % 251) as u8).collect();
        for start in 0..8 {
            for length in [0, 1, 7, 8, 9, 767, 768, 777, 24_576, 26_000] {
                let input = &bytes[start..start + length];
                assert_eq!(crc32c(input), bitwise(input), "{length} bytes at {start}");
            }
        }
    }

    #[test]
    fn pieces_make_the_whole() {
        let bytes: Vec<u8> = (0..100).collect();
        for cut in 0..bytes.len() {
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
