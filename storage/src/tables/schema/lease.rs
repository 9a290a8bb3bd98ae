//! The `lease` table: the granted TTL of each lease, and from feature level 3 on its checkpoint.
//!
//! ```text
//! Key:   lease id, i64
//! Value: crc32 u32 | granted TTL in seconds i64 | [remaining TTL in seconds i64], big-endian
//! ```
//!
//! The CRC covers the id (big-endian) and the TTLs.

use std::collections::BTreeMap;

use super::fields::{Fields, PutFields};

/// The remaining TTL in seconds of the leases that have a checkpoint, by id.
pub(crate) type LeaseCheckpoints = BTreeMap<i64, i64>;

/// One lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseRow {
    /// The lease's id; any value but 0.
    pub id: i64,
    /// Granted TTL, in seconds.
    pub ttl: i64,
}

/// The value of a lease with the checkpoint `remaining`.
pub(in crate::tables) fn encode(lease: LeaseRow, remaining: Option<i64>) -> Vec<u8> {
    let mut value = Vec::new();
    value.put_u32(crc(lease, remaining));
    value.put_i64(lease.ttl);
    if let Some(seconds) = remaining {
        value.put_i64(seconds);
    }
    value
}

/// Reads what [`encode`] wrote for lease `id`; `None` if it is not that.
pub(in crate::tables) fn decode(id: i64, value: &[u8]) -> Option<(LeaseRow, Option<i64>)> {
    let mut fields = Fields(value);
    let stored = fields.u32()?;
    let (lease, remaining) = decode_ttls(id, fields)?;
    (crc(lease, remaining) == stored).then_some((lease, remaining))
}

/// Reads the granted TTL and the optional remaining TTL, which must end `fields`.
pub(crate) fn decode_ttls(id: i64, mut fields: Fields<'_>) -> Option<(LeaseRow, Option<i64>)> {
    let ttl = fields.i64()?;
    let remaining = match fields.0 {
        [] => None,
        _ => Some(fields.i64().filter(|seconds| (1..=ttl).contains(seconds))?),
    };
    fields.end()?;
    Some((LeaseRow { id, ttl }, remaining))
}

fn crc(lease: LeaseRow, remaining: Option<i64>) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for number in [lease.id, lease.ttl].into_iter().chain(remaining) {
        hasher.update(&number.to_be_bytes());
    }
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_come_back_as_written_and_flips_are_refused() {
        let lease = LeaseRow { id: -5, ttl: 60 };
        for (remaining, bytes) in [(None, 12), (Some(7), 20)] {
            let value = encode(lease, remaining);
            assert_eq!(value.len(), bytes);
            assert_eq!(decode(-5, &value), Some((lease, remaining)));
            assert_eq!(decode(5, &value), None);
            for bit in 0..bytes * 8 {
                let mut flipped = value.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(decode(-5, &flipped), None, "bit {bit}");
            }
        }
    }
}
