//! Compressed commands, from feature level 3 on. The member that receives a write compresses it once, on the
//! thread that serves the client; the forwarding, the log and the replication then carry those bytes.
//!
//! ```text
//! command: 16 u8 | kind u8 | plain length u32 | block length u32 | lz4 block
//! ```
//!
//! The block holds the fields of a put or a transaction. It needs no dictionary, so a log can be read alone.

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{BufMut, Bytes, BytesMut};

use super::{DecodeError, Decoded, FRAME_OVERHEAD_BYTES, Input, heads, kind, kinds, put_command, put_count};
use crate::command::Command;
use crate::encoding::{COMPRESSED_BYTES_MAX, Misses, saves_enough};

/// Smallest command that is compressed, in bytes. Shorter ones save little, and share a WAL sector anyway.
const BYTES_MIN: usize = 512;

/// Size from which a transaction is compressed even if recent commands did not compress, in bytes. It can
/// consist mostly of fields of a fixed width, which take up to nine times the bytes of the request.
const WIDE_TXN_BYTES_MIN: usize = 16 * 1024;

/// Bytes that a compressed command has before its block.
const HEAD_BYTES: usize = 10;

/// The highest ratio of an lz4 block.
const RATIO_MAX: usize = 255;

/// Compresses proposals. Any number of threads can share it.
#[derive(Debug, Default)]
pub struct Compressor {
    /// The [`Misses`]. Concurrent updates can be lost, which only changes how often compression is tried.
    misses: AtomicU32,
}

impl Compressor {
    /// Returns the compressed form of `proposal`, a batch of one, or `None` if that is not worth it.
    pub fn compress(&self, proposal: &[u8]) -> Option<BytesMut> {
        let command = kinds(proposal).next_head()?.command;
        let [kind @ (kind::PUT | kind::TXN), fields @ ..] = command else {
            return None;
        };
        if !(BYTES_MIN..=COMPRESSED_BYTES_MAX).contains(&fields.len()) {
            return None;
        }
        let attempt = || {
            let block = lz4_flex::block::compress(fields);
            saves_enough(command.len(), HEAD_BYTES + block.len()).then_some(block)
        };
        let block = if is_wide_txn(command) {
            attempt()
        } else {
            let mut misses = Misses(self.misses.load(Ordering::Relaxed));
            let block = misses.attempt(attempt);
            self.misses.store(misses.0, Ordering::Relaxed);
            block
        };
        let (block, front) = (block?, &proposal[4..proposal.len() - command.len()]);
        let length = front.len() + HEAD_BYTES + block.len();
        let mut frame = BytesMut::with_capacity(4 + length);
        put_count(&mut frame, length);
        frame.put_slice(front);
        frame.put_slice(&[kind::COMPRESSED, *kind]);
        put_count(&mut frame, fields.len());
        put_count(&mut frame, block.len());
        frame.put_slice(&block);
        Some(frame)
    }
}

fn is_wide_txn(command: &[u8]) -> bool {
    command.len() >= WIDE_TXN_BYTES_MIN && command[0] == kind::TXN
}

/// Returns the most bytes that a proposal of `command` takes in the log, on a member that `compresses` or
/// does not. It encodes the command to find out.
pub fn logged_bytes(command: &Command, compresses: bool) -> usize {
    let mut proposal = BytesMut::zeroed(FRAME_OVERHEAD_BYTES);
    put_command(&mut proposal, command);
    let length = u32::try_from(proposal.len() - 4).expect("requests are limited far below 4 GiB");
    proposal[..4].copy_from_slice(&length.to_le_bytes());
    let is_tried = compresses && is_wide_txn(&proposal[FRAME_OVERHEAD_BYTES..]);
    let compressed = is_tried.then(|| Compressor::default().compress(&proposal));
    compressed.flatten().unwrap_or(proposal).len()
}

/// Returns the size of `batch` with its commands decompressed, to within a few bytes for each. Limits on
/// memory must count this size.
pub fn plain_bytes(batch: &[u8]) -> usize {
    let growth = heads(batch).filter_map(|head| match head.command {
        [kind::COMPRESSED, _, rest @ ..] => {
            let plain = u32::from_le_bytes(*rest.first_chunk()?) as usize;
            Some((FRAME_OVERHEAD_BYTES + plain).saturating_sub(head.frame.len()))
        }
        _ => None,
    });
    batch.len() + growth.sum::<usize>()
}

impl Input {
    /// Decodes what follows the first byte of a compressed command.
    pub(super) fn compressed(&mut self) -> Decoded<Command> {
        let (kind, length, block) = (self.u8()?, self.u32()? as usize, self.slice()?);
        if length > COMPRESSED_BYTES_MAX.min(block.len().saturating_mul(RATIO_MAX)) {
            return Err(DecodeError("a compressed command is too long"));
        }
        let mut fields = vec![0; length];
        if lz4_flex::block::decompress_into(&block, &mut fields).ok() != Some(length) {
            return Err(DecodeError("invalid lz4 block"));
        }
        let mut fields = Self::new(Bytes::from(fields));
        let command = match kind {
            kind::PUT => Command::Put(fields.put()?),
            kind::TXN => Command::Txn(fields.txn(1)?),
            _ => return Err(DecodeError("unknown kind of compressed command")),
        };
        match fields.is_empty() {
            true => Ok(command),
            false => Err(DecodeError("invalid length of a compressed command")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{decode_batch, encode_batch};
    use super::*;
    use crate::command::auth::Actor;
    use crate::command::{CommandId, Operation, Proposal, Put, Range, Txn, TxnOp};
    use crate::testing::Random;

    fn proposal(command: Command) -> Proposal {
        let id = CommandId { origin: 1, session: 2, seq: 3 };
        Proposal { id, low: 2, command }
    }

    fn put(value: Vec<u8>) -> Put {
        Put { key: "k".into(), value: value.into(), ..Put::default() }
    }

    fn compressed(proposal: &Proposal) -> Option<Bytes> {
        Compressor::default().compress(&encode_batch([proposal])).map(BytesMut::freeze)
    }

    #[test]
    fn a_compressed_command_decodes_as_the_original_and_shows_its_kind_and_size() {
        let text = put(b"kind: Pod\n".repeat(400));
        let txn = Command::Txn(Txn { success: vec![TxnOp::Put(text.clone())], ..Txn::default() });
        let as_user = Command::AsUser {
            actor: Actor { name: "ann".into(), revision: 4 },
            command: Box::new(txn.clone()),
        };
        let zeros = Command::Put(put(vec![0; 3 << 20]));
        for (command, operation) in [
            (Command::Put(text), Operation::Put),
            (zeros, Operation::Put),
            (txn, Operation::Txn),
            (as_user, Operation::Txn),
        ] {
            let proposal = proposal(command);
            let (plain, batch) = (encode_batch([&proposal]), compressed(&proposal).unwrap());
            assert!(batch.len() < plain.len() / 10);
            let is_compressed =
                |batch| heads(batch).any(|head| head.command.first() == Some(&kind::COMPRESSED));
            assert!(is_compressed(&batch) && !is_compressed(&plain));
            assert!(plain_bytes(&batch).abs_diff(plain.len()) < 32);
            assert_eq!(kinds(&batch).next_operation(), Some((proposal.id, operation)));
            assert_eq!(Vec::from_iter(decode_batch(&batch)), [Ok(proposal)]);
        }
    }

    #[test]
    fn short_and_random_values_stay_plain() {
        let mut random = Random::new(1);
        let noise = (0..4000).map(|_| random.below(256) as u8).collect();
        for value in [vec![0; 400], noise] {
            assert_eq!(compressed(&proposal(Command::Put(put(value)))), None);
        }
    }

    #[test]
    fn a_wide_transaction_is_compressed_after_any_number_of_commands_that_were_not() {
        let (compressor, mut random) = (Compressor::default(), Random::new(1));
        let read = TxnOp::Range(Range { key: "k".into(), ..Range::default() });
        let wide = proposal(Command::Txn(Txn { failure: vec![read; 1000], ..Txn::default() }));
        let plain = encode_batch([&wide]);
        assert_eq!(logged_bytes(&wide.command, false), plain.len());
        for _ in 0..100 {
            let noise = (0..600).map(|_| random.below(256) as u8).collect();
            assert_eq!(compressor.compress(&encode_batch([&proposal(Command::Put(put(noise)))])), None);
        }
        for _ in 0..2 {
            let bytes = compressor.compress(&plain).unwrap().len();
            assert!(bytes < 1000 && bytes == logged_bytes(&wide.command, true));
        }
    }

    #[test]
    fn a_block_must_have_exactly_its_stated_length() {
        let batch = compressed(&proposal(Command::Put(put(vec![7; 4000])))).unwrap();
        let at = FRAME_OVERHEAD_BYTES + 2;
        let stated = u32::from_le_bytes(*batch[at..].first_chunk().unwrap());
        for length in [0, stated - 1, stated + 1, u32::MAX] {
            let mut forged = batch.to_vec();
            forged[at..at + 4].copy_from_slice(&length.to_le_bytes());
            assert!(decode_batch(&forged.into()).next().unwrap().is_err(), "{length}");
        }
    }
}
