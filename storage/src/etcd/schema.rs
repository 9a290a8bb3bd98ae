//! The buckets of etcd's database, and the encoding of their keys and values. Source: etcd's
//! `server/storage/schema`.

use bytes::Buf;

use crate::command::AlarmKind;
use crate::revision::Revision;

/// The newest storage version that Kelson reads. Its own snapshots name none, so that older releases of etcd
/// accept them.
pub const STORAGE_VERSION: &str = "3.7.0";

// The buckets, in the order of their names.
pub(super) const ALARM: &[u8] = b"alarm";
pub(super) const AUTH: &[u8] = b"auth";
pub(super) const AUTH_ROLES: &[u8] = b"authRoles";
pub(super) const AUTH_USERS: &[u8] = b"authUsers";
pub(super) const CLUSTER: &[u8] = b"cluster";
pub(super) const KEY: &[u8] = b"key";
pub(super) const LEASE: &[u8] = b"lease";
pub(super) const MEMBERS: &[u8] = b"members";
pub(super) const MEMBERS_REMOVED: &[u8] = b"members_removed";
pub(super) const META: &[u8] = b"meta";

// The keys of `auth`.
pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
pub(super) const AUTH_REVISION: &[u8] = b"authRevision";

// A key of `cluster`.
pub(super) const CLUSTER_VERSION: &[u8] = b"clusterVersion";

// The keys of `meta`, in order.
pub(super) const CONF_STATE: &[u8] = b"confState";
pub(super) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub(super) const FINISHED_COMPACT: &[u8] = b"finishedCompactRev";
/// Kelson's own: an encoded [`Origin`](super::Origin).
pub(super) const ORIGIN: &[u8] = b"kelson";
pub(super) const SCHEDULED_COMPACT: &[u8] = b"scheduledCompactRev";
pub(super) const VERSION: &[u8] = b"storageVersion";
pub(super) const TERM: &[u8] = b"term";

/// Largest revision, log index or term that is imported. It leaves room to count on within an `i64`.
pub(super) const COUNTER_MAX: u64 = 1 << 62;

/// A value of `lease`: etcd's `leasepb.Lease`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// The checkpoint, in seconds; 0 if there is none.
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

/// The alarm kinds, indexed by their number in etcd's `AlarmType`.
pub(super) const ALARM_KINDS: [AlarmKind; 3] = [AlarmKind::None, AlarmKind::NoSpace, AlarmKind::Corrupt];

/// Encodes a key of `key`: `main u64 | '_' | sub u64 | ['t']`, big-endian.
pub(super) fn encode_revision(revision: Revision, is_tombstone: bool, key: &mut Vec<u8>) {
    key.clear();
    key.extend_from_slice(&revision.main.to_be_bytes());
    key.push(b'_');
    key.extend_from_slice(&u64::from(revision.sub).to_be_bytes());
    key.extend(is_tombstone.then_some(b't'));
}

/// Decodes the output of [`encode_revision`].
pub(super) fn decode_revision(mut key: &[u8]) -> Option<(Revision, bool)> {
    let main = key.try_get_u64().ok().filter(|main| *main <= COUNTER_MAX)?;
    key = key.strip_prefix(b"_")?;
    let sub = u32::try_from(key.try_get_u64().ok()?).ok()?;
    matches!(key, b"" | b"t").then_some((Revision::new(main, sub), !key.is_empty()))
}

/// Decodes a big-endian log index or term.
pub(super) fn decode_counter(value: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(value.try_into().ok()?)).filter(|number| *number <= COUNTER_MAX)
}

/// Decodes a key of `members_removed`: the id in hexadecimal.
pub(super) fn decode_member_id(key: &[u8]) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(key).ok()?, 16).ok()
}

/// Decodes the major and minor number of a version such as `3.7.0`.
pub(super) fn decode_version(text: &[u8]) -> Option<(u32, u32)> {
    let mut numbers = str::from_utf8(text).ok()?.split('.').map(|number| number.parse().ok());
    let (major, minor, _patch) = (numbers.next()??, numbers.next()??, numbers.next()??);
    numbers.next().is_none().then_some((major, minor))
}
