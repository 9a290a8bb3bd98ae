//! The encoding of what the archive adds to the log: the leader's time, and changes to the timeline.

use bytes::{BufMut, Bytes, BytesMut};

use super::{DecodeError, Decoded, Input};
use crate::command::TimelineChange;

/// The length field of a stamp. Every proposal is longer.
const STAMP_LENGTH: [u8; 4] = 8_u32.to_le_bytes();

const BEGIN: u8 = 0;
const SEAL: u8 = 1;

/// Returns a batch without commands that dates the entry which it begins. It needs feature level 3.
pub fn encode_stamp(unix_ms: u64) -> Bytes {
    [&STAMP_LENGTH[..], &unix_ms.to_le_bytes()].concat().into()
}

/// Returns the time with which `batch` begins, in Unix milliseconds.
pub fn stamp_of(batch: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*batch.strip_prefix(&STAMP_LENGTH)?.first_chunk()?))
}

/// Returns the size of the stamps at the beginning of `batch`.
pub(super) fn stamp_bytes(batch: &[u8]) -> usize {
    const FRAME_BYTES: usize = STAMP_LENGTH.len() + size_of::<u64>();
    let stamps = batch.chunks(FRAME_BYTES).map_while(stamp_of);
    FRAME_BYTES * stamps.count()
}

pub(super) fn put_change(out: &mut BytesMut, change: TimelineChange) {
    let (kind, fields) = match change {
        TimelineChange::Begin { id, replaces, time_ms } => (BEGIN, [id, replaces, time_ms]),
        TimelineChange::Seal { timeline, after, archived } => (SEAL, [timeline, after, archived]),
    };
    out.put_u8(kind);
    fields.into_iter().for_each(|field| out.put_u64_le(field));
}

impl Input {
    pub(super) fn timeline_change(&mut self) -> Decoded<TimelineChange> {
        match (self.u8()?, self.u64()?, self.u64()?, self.u64()?) {
            (BEGIN, id, replaces, time_ms) => Ok(TimelineChange::Begin { id, replaces, time_ms }),
            (SEAL, timeline, after, archived) => Ok(TimelineChange::Seal { timeline, after, archived }),
            _ => Err(DecodeError("unknown timeline change")),
        }
    }
}
