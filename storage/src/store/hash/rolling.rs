//! [`RollingHash`]: a fingerprint of the replicated state, updated by each command and compared between
//! members.
//!
//! It has two parts:
//!
//! * `live` is a sum over the current state: each live key with its revisions, version, lease and size;
//!   leases and their checkpoints; alarms; members; the cluster version; the feature level; the history id;
//!   users and roles; the compact revision. A sum is order-independent and supports removal, so startup can
//!   recompute it from the index and detect rows that the database has lost. It excludes values, because
//!   removing an old value would require reading it.
//! * `log` covers the values. It is folded over the bytes of every record, and over every command id and
//!   whether it was applied, since the cluster was created. It cannot be recomputed, only carried forward. A
//!   value that is later corrupted on disk is detected by its row's checksum.
//!
//! Two members at the same log position that have ever disagreed on a record, command id, lease, alarm or
//! member have different hashes, except with a probability of about 2^-32 per differing record.

use crate::auth::Auth;
use crate::command::{AlarmKind, CommandId};
use crate::feature_level::FeatureLevel;
use crate::history_id::HistoryId;
use crate::member::MemberRecord;
use crate::mvcc::index::KeyMeta;

/// An incrementally updated hash of the current state and of the history of records and commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RollingHash {
    live: u64,
    log: u64,
}

impl RollingHash {
    /// Returns a hash with the `log` part from a checkpoint and an empty `live` part.
    pub(crate) fn restore(log: u64) -> Self {
        Self { live: 0, log }
    }

    /// Replaces the `log` part.
    pub(crate) fn restart_log(&mut self, log: u64) {
        self.log = log;
    }

    /// Returns both parts combined into one number.
    pub(crate) fn value(&self) -> u64 {
        mix(self.live ^ self.log.rotate_left(32))
    }

    /// Returns the `log` part, which a checkpoint stores for [`RollingHash::restore`].
    pub(crate) fn log(&self) -> u64 {
        self.log
    }

    /// Replaces a key's contribution. A deleted key contributes nothing.
    pub(crate) fn replace_key(&mut self, key: &[u8], old: Option<&KeyMeta>, new: Option<&KeyMeta>) {
        let key = hash_bytes(Kind::Key, key);
        let part =
            |meta: Option<&KeyMeta>| meta.filter(|meta| meta.live).map_or(0, |meta| hash_meta(key, meta));
        self.replace(part(old), part(new));
    }

    /// Adds a granted lease.
    pub(crate) fn add_lease(&mut self, id: i64, ttl: i64) {
        self.replace(0, hash_lease(id, ttl));
    }

    /// Removes a revoked lease.
    pub(crate) fn remove_lease(&mut self, id: i64, ttl: i64) {
        self.replace(hash_lease(id, ttl), 0);
    }

    /// Replaces the remaining TTL that is recorded for lease `id`.
    pub(crate) fn replace_lease_checkpoint(&mut self, id: i64, old: Option<i64>, new: Option<i64>) {
        let part = |seconds: i64| hash_numbers(Kind::LeaseCheckpoint, &[id, seconds].map(i64::cast_unsigned));
        self.replace(old.map_or(0, part), new.map_or(0, part));
    }

    /// Adds an activated alarm.
    pub(crate) fn add_alarm(&mut self, member: u64, kind: AlarmKind) {
        self.replace(0, hash_alarm(member, kind));
    }

    /// Removes a deactivated alarm.
    pub(crate) fn remove_alarm(&mut self, member: u64, kind: AlarmKind) {
        self.replace(hash_alarm(member, kind), 0);
    }

    /// Adds the record that the quota of `member` has raised its alarm.
    pub(crate) fn add_quota_alarm(&mut self, member: u64) {
        self.replace(0, hash_numbers(Kind::QuotaAlarm, &[member]));
    }

    /// Removes the record that the quota of `member` has raised its alarm.
    pub(crate) fn remove_quota_alarm(&mut self, member: u64) {
        self.replace(hash_numbers(Kind::QuotaAlarm, &[member]), 0);
    }

    /// Adds, updates or removes a member.
    pub(crate) fn replace_member(&mut self, old: Option<&MemberRecord>, new: Option<&MemberRecord>) {
        self.replace(old.map_or(0, hash_member), new.map_or(0, hash_member));
    }

    /// Adds the id of a removed member, which may never rejoin.
    pub(crate) fn add_removed_member(&mut self, id: u64) {
        self.replace(0, hash_numbers(Kind::RemovedMember, &[id]));
    }

    /// Replaces the cluster version.
    pub(crate) fn replace_version(&mut self, old: Option<&str>, new: Option<&str>) {
        let part = |version: Option<&str>| {
            version.map_or(0, |version| hash_bytes(Kind::ClusterVersion, version.as_bytes()))
        };
        self.replace(part(old), part(new));
    }

    /// Replaces the feature level. Level 1 contributes nothing, so that the hash equals that of release
    /// 0.1.0.
    pub(crate) fn replace_feature_level(&mut self, old: FeatureLevel, new: FeatureLevel) {
        let part = |level: FeatureLevel| match level {
            FeatureLevel::One => 0,
            level => hash_numbers(Kind::FeatureLevel, &[level.number().into()]),
        };
        self.replace(part(old), part(new));
    }

    /// Replaces the history id.
    pub(crate) fn replace_history_id(&mut self, old: Option<HistoryId>, new: Option<HistoryId>) {
        let part = |it: HistoryId| hash_numbers(Kind::HistoryId, &[it.id, it.term, it.began_empty.into()]);
        self.replace(old.map_or(0, part), new.map_or(0, part));
    }

    /// Replaces the users and roles, each with the feature level of its state. Those of a new cluster
    /// contribute nothing. Below level 4 their whole stored form is hashed, as the releases of those levels
    /// do.
    pub(crate) fn replace_auth(&mut self, old: Option<(&Auth, FeatureLevel)>, new: (&Auth, FeatureLevel)) {
        let part = |(auth, level): (&Auth, FeatureLevel)| match auth.checksums() {
            None => 0,
            Some(checksums) if level >= FeatureLevel::Four => hash_numbers(Kind::Auth, &checksums),
            Some(_) => hash_bytes(Kind::Auth, auth.encoded()),
        };
        self.replace(old.map_or(0, part), part(new));
    }

    /// Replaces the compact revision.
    pub(crate) fn replace_compacted(&mut self, old: Option<u64>, new: Option<u64>) {
        let part = |compacted: Option<u64>| {
            compacted.map_or(0, |compacted| hash_numbers(Kind::Compacted, &[compacted]))
        };
        self.replace(part(old), part(new));
    }

    /// Folds a newly written record into the `log` part.
    pub(crate) fn add_record(&mut self, encoded: &[u8]) {
        let checksum = u64::from(crc32fast::hash(encoded));
        self.fold(checksum << 32 | encoded.len() as u64 & 0xffff_ffff);
    }

    /// Folds a command id into the `log` part, with whether it was applied or dropped as a duplicate.
    pub(crate) fn add_command(&mut self, id: CommandId, low: u64, admitted: bool) {
        let CommandId { origin, session, seq } = id;
        self.fold(hash_numbers(Kind::Command, &[origin, session, seq, low, u64::from(admitted)]));
    }

    /// Folds an entry's time or a timeline's id into the `log` part, so that copies of a cluster differ once
    /// they go their own ways, even if both are idle.
    pub(crate) fn add_archive_mark(&mut self, mark: u64) {
        self.fold(hash_numbers(Kind::ArchiveMark, &[mark]));
    }

    fn replace(&mut self, old: u64, new: u64) {
        self.live = self.live.wrapping_sub(old).wrapping_add(new);
    }

    fn fold(&mut self, value: u64) {
        self.log = (self.log.rotate_left(5) ^ value).wrapping_mul(MULTIPLIER);
    }
}

/// Domain separation tags for the kinds of hashed item.
#[derive(Clone, Copy)]
enum Kind {
    Key = 1,
    Lease,
    Alarm,
    Member,
    RemovedMember,
    ClusterVersion,
    Compacted,
    Command,
    FeatureLevel,
    Auth,
    QuotaAlarm,
    LeaseCheckpoint,
    ArchiveMark,
    HistoryId,
}

/// An odd number without pattern: 2^64 divided by the golden ratio.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Spreads every bit of the input over the output (the finalizer of splitmix64).
fn mix(mut value: u64) -> u64 {
    value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}

fn step(hash: u64, word: u64) -> u64 {
    let product = (hash ^ word).wrapping_mul(MULTIPLIER);
    product ^ product >> 32
}

fn hash_bytes(kind: Kind, bytes: &[u8]) -> u64 {
    let mut hash = step(kind as u64, bytes.len() as u64);
    let (words, rest) = bytes.as_chunks();
    for word in words {
        hash = step(hash, u64::from_le_bytes(*word));
    }
    let mut tail = [0; 8];
    tail[..rest.len()].copy_from_slice(rest);
    mix(step(hash, u64::from_le_bytes(tail)))
}

fn hash_numbers(kind: Kind, numbers: &[u64]) -> u64 {
    mix(numbers.iter().fold(step(0, kind as u64), |hash, number| step(hash, *number)))
}

fn hash_meta(key: u64, meta: &KeyMeta) -> u64 {
    let numbers = [
        meta.create,
        meta.modified.main,
        u64::from(meta.modified.sub),
        meta.version,
        meta.lease as u64,
        u64::from(meta.bytes),
    ];
    mix(numbers.into_iter().fold(key, step))
}

fn hash_lease(id: i64, ttl: i64) -> u64 {
    hash_numbers(Kind::Lease, &[id as u64, ttl as u64])
}

fn hash_alarm(member: u64, kind: AlarmKind) -> u64 {
    let kind = match kind {
        AlarmKind::None => 0,
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
    };
    hash_numbers(Kind::Alarm, &[member, kind])
}

fn hash_member(member: &MemberRecord) -> u64 {
    let MemberRecord { id, name, peer_urls, client_urls, is_learner } = member;
    let text = |text: &String| hash_bytes(Kind::Member, text.as_bytes());
    let mut numbers = vec![*id, u64::from(*is_learner), text(name), peer_urls.len() as u64];
    numbers.extend(peer_urls.iter().chain(client_urls).map(text));
    hash_numbers(Kind::Member, &numbers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::revision::Revision;

    fn meta(version: u64) -> KeyMeta {
        KeyMeta { create: 2, modified: Revision::new(5, 0), version, lease: 0, bytes: 20, live: true }
    }

    #[test]
    fn what_goes_in_comes_out() {
        let mut hash = RollingHash::default();
        let empty = hash;
        hash.replace_key(b"a", None, Some(&meta(1)));
        hash.add_lease(1, 2);
        let before = hash;
        hash.replace_key(b"b", None, Some(&meta(1)));
        hash.replace_key(b"b", Some(&meta(1)), Some(&meta(2)));
        assert_ne!(hash, before);
        hash.replace_key(b"b", Some(&meta(2)), None);
        assert_eq!(hash, before);
        hash.remove_lease(1, 2);
        hash.replace_key(b"a", Some(&meta(1)), None);
        assert_eq!(hash, empty);
    }

    #[test]
    fn order_of_records_counts_and_order_of_keys_does_not() {
        let (mut one, mut other) = (RollingHash::default(), RollingHash::default());
        one.replace_key(b"a", None, Some(&meta(1)));
        one.replace_key(b"b", None, Some(&meta(2)));
        other.replace_key(b"b", None, Some(&meta(2)));
        other.replace_key(b"a", None, Some(&meta(1)));
        assert_eq!(one, other);
        one.add_record(b"a");
        one.add_record(b"b");
        other.add_record(b"b");
        other.add_record(b"a");
        assert_ne!(one.value(), other.value());
    }
}
