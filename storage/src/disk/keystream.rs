//! [`Keystream`]: hides a temporary file from whoever gets the disk later.
//!
//! The key exists only in the memory of the process. AES-256 in counter mode keeps the length of the file,
//! and can begin at any offset. It authenticates nothing, and each offset must be written only once.

use aws_lc_rs::cipher::{
    AES_256, AES_256_KEY_LEN, AES_CTR_IV_LEN, EncryptingKey, EncryptionContext, UnboundCipherKey,
};

/// The random key of one file.
#[derive(Debug)]
pub struct Keystream(EncryptingKey);

impl Keystream {
    /// Returns a new key.
    pub fn random() -> Self {
        let mut secret = [0; AES_256_KEY_LEN];
        aws_lc_rs::rand::fill(&mut secret).expect("the system has random numbers");
        let key = UnboundCipherKey::new(&AES_256, &secret).and_then(EncryptingKey::ctr);
        Self(key.expect("the key has the cipher's length"))
    }

    /// Encrypts or decrypts `bytes`, which lie at `offset` of the file.
    pub fn apply(&self, bytes: &mut [u8], offset: u64) {
        const BLOCK_BYTES: usize = AES_CTR_IV_LEN;
        let (block, skipped) = (offset / BLOCK_BYTES as u64, (offset % BLOCK_BYTES as u64) as usize);
        let (head, rest) = bytes.split_at_mut(bytes.len().min(BLOCK_BYTES - skipped));
        let mut first = [0; BLOCK_BYTES];
        first[skipped..][..head.len()].copy_from_slice(head);
        self.apply_from(&mut first, block);
        head.copy_from_slice(&first[skipped..][..head.len()]);
        self.apply_from(rest, block + 1);
    }

    fn apply_from(&self, bytes: &mut [u8], block: u64) {
        let counter = EncryptionContext::Iv128(u128::from(block).to_be_bytes().into());
        (self.0.less_safe_encrypt(bytes, counter)).expect("counter mode takes any length");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_part_decrypts_by_itself() {
        let (keystream, plain): (_, Vec<u8>) = (Keystream::random(), (0..70).collect());
        let mut hidden = plain.clone();
        keystream.apply(&mut hidden, 0);
        assert!(hidden.windows(8).all(|part| !plain.windows(8).any(|other| other == part)));
        for (start, end) in (0..70).flat_map(|start| (start..=70).map(move |end| (start, end))) {
            let mut part = hidden[start..end].to_vec();
            keystream.apply(&mut part, start as u64);
            assert_eq!(part, plain[start..end]);
        }
    }
}
