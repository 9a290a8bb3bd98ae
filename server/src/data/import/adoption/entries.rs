//! The entries of etcd's log that one waiting member sends to another whose log is shorter.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kelson_storage::error::Fault;
use kelson_storage::etcd::wal::Payload;
use kelson_storage::revision::LogPosition;

use super::source::Source;

/// Size after which a batch ends, in bytes. With one more entry it must fit in a peer frame.
const BATCH_BYTES: usize = 16 * 1024 * 1024;

/// Returns a batch of the entries after `index`, each as `term u64 | index u64 | request`. It ends before a change of the
/// membership, which the receiver's members would lack. It blocks.
pub(super) fn batch_after(source: &Source, index: u64) -> Result<Vec<Bytes>, Fault> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    source.for_each_after(index.min(source.summary().end.index), |position, payload| {
        match payload {
            Payload::Request(request) if bytes < BATCH_BYTES => {
                let mut entry = BytesMut::new();
                entry.put_u64(position.term);
                entry.put_u64(position.index);
                entry.put(request);
                bytes += entry.len();
                batch.push(entry.freeze());
            }
            _ => bytes = BATCH_BYTES,
        }
        Ok(())
    })?;
    Ok(batch)
}

/// Decodes one entry of a batch.
pub(super) fn decode(mut entry: Bytes) -> Option<(LogPosition, Payload)> {
    let (term, index) = (entry.try_get_u64().ok()?, entry.try_get_u64().ok()?);
    Some((LogPosition { term, index }, Payload::Request(entry)))
}
