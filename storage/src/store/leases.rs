//! [`Leases`]: the existing leases and their attached keys. A TTL is only data here; the server runs the
//! expiry timers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::error::Rejected;
use crate::instrument::work;
use crate::limits::LEASE_TTL_SECONDS_MAX;
use crate::tables::LeaseCheckpoints;

/// All leases. Every attached key belongs to exactly one lease, which exists.
#[derive(Debug, Default)]
pub struct Leases {
    by_id: BTreeMap<i64, Lease>,
    /// Only of leases that exist. Empty below feature level 3.
    checkpoints: LeaseCheckpoints,
    /// Ids granted, revoked or checkpointed since the last [`Leases::take_changed`].
    changed: BTreeSet<i64>,
}

#[derive(Debug)]
struct Lease {
    ttl: i64,
    /// A hash set would stop apply whenever it grows, for 0.3 s at a million keys.
    keys: BTreeSet<Box<[u8]>>,
}

impl Leases {
    /// Restores leases from a checkpoint's ids and TTLs, with no keys attached.
    pub fn restore(leases: impl IntoIterator<Item = (i64, i64)>) -> Self {
        let by_id = leases.into_iter().map(|(id, ttl)| (id, Lease::new(ttl))).collect();
        Self { by_id, ..Self::default() }
    }

    /// Adds the stored remaining TTLs to restored leases.
    pub(super) fn with_checkpoints(self, checkpoints: LeaseCheckpoints) -> Self {
        Self { checkpoints, ..self }
    }

    /// Returns the remaining TTL that is recorded for a lease, in seconds.
    pub(super) fn checkpoint(&self, id: i64) -> Option<i64> {
        self.checkpoints.get(&id).copied()
    }

    pub(super) fn checkpoints(&self) -> &LeaseCheckpoints {
        &self.checkpoints
    }

    /// Sets or removes the remaining TTL of a lease that exists, and returns the former one.
    pub(super) fn set_checkpoint(&mut self, id: i64, remaining: Option<i64>) -> Option<i64> {
        let old = match remaining {
            Some(seconds) => self.checkpoints.insert(id, seconds),
            None => self.checkpoints.remove(&id),
        };
        if old != remaining {
            self.changed.insert(id);
        }
        old
    }

    /// Creates a lease of `ttl` seconds. As in etcd, an excessive TTL is reported before a duplicate id.
    pub fn grant(&mut self, id: i64, ttl: i64) -> Result<(), Rejected> {
        if ttl > LEASE_TTL_SECONDS_MAX {
            return Err(Rejected::LeaseTtlTooLarge);
        }
        if self.by_id.contains_key(&id) {
            return Err(Rejected::LeaseExists);
        }
        self.by_id.insert(id, Lease::new(ttl));
        self.changed.insert(id);
        Ok(())
    }

    /// Removes a lease and returns its TTL; `None` if it does not exist.
    ///
    /// # Panics
    /// If keys are still attached to it.
    pub fn remove(&mut self, id: i64) -> Option<i64> {
        let lease = self.by_id.remove(&id)?;
        assert!(lease.keys.is_empty(), "lease {id} is removed while it holds keys");
        self.changed.insert(id);
        Some(lease.ttl)
    }

    /// Granted TTL in seconds.
    pub fn ttl(&self, id: i64) -> Option<i64> {
        self.by_id.get(&id).map(|lease| lease.ttl)
    }

    /// Iterates over the keys of a lease, in order. A lease that does not exist has none.
    pub(super) fn attached(&self, id: i64) -> impl Iterator<Item = &[u8]> {
        self.by_id
            .get(&id)
            .into_iter()
            .flat_map(|lease| &lease.keys)
            .inspect(|_| work::step())
            .map(|key| &**key)
    }

    /// Attached keys in order; none if there is no such lease.
    pub fn keys(&self, id: i64) -> Option<Vec<Bytes>> {
        self.by_id.contains_key(&id).then(|| self.attached(id).map(Bytes::copy_from_slice).collect())
    }

    /// Number of leases.
    pub(super) fn count(&self) -> usize {
        self.by_id.len()
    }

    /// All leases: id and TTL, by id.
    pub fn iter(&self) -> impl Iterator<Item = (i64, i64)> {
        let leases = self.by_id.iter().inspect(|_| work::step());
        leases.map(|(id, lease)| (*id, lease.ttl))
    }

    /// Moves a key from one lease to another, where 0 means no lease. Returns `false` if the new lease does
    /// not exist.
    pub fn move_key(&mut self, key: &[u8], from: i64, to: i64) -> bool {
        if from == to {
            return true;
        }
        if from != 0 {
            let lease = self.by_id.get_mut(&from).expect("an attached key's lease exists");
            assert!(lease.keys.remove(key), "a key was not attached to its lease {from}");
        }
        if to == 0 {
            return true;
        }
        // A copy: a slice of a log entry or a record would keep all of its buffer in memory.
        let key = Box::from(key);
        self.by_id.get_mut(&to).map(|lease| lease.keys.insert(key)).is_some()
    }

    /// Returns the leases granted, revoked or checkpointed since the last call: each id with its TTL, or
    /// `None` if it was revoked.
    pub fn take_changed(&mut self) -> Vec<(i64, Option<i64>)> {
        let changed = std::mem::take(&mut self.changed);
        changed.into_iter().map(|id| (id, self.ttl(id))).collect()
    }
}

impl Lease {
    fn new(ttl: i64) -> Self {
        Self { ttl, keys: BTreeSet::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_is_checked_before_the_id() {
        let mut leases = Leases::default();
        assert_eq!(leases.grant(7, LEASE_TTL_SECONDS_MAX), Ok(()));
        assert_eq!(leases.grant(7, LEASE_TTL_SECONDS_MAX + 1), Err(Rejected::LeaseTtlTooLarge));
        assert_eq!(leases.grant(7, 5), Err(Rejected::LeaseExists));
        assert_eq!(leases.grant(i64::MIN, -5), Ok(()));
        assert_eq!(leases.iter().collect::<Vec<_>>(), [(i64::MIN, -5), (7, LEASE_TTL_SECONDS_MAX)]);
    }

    #[test]
    fn key_belongs_to_the_lease_it_was_moved_to() {
        let mut leases = Leases::restore([(1, 10), (2, 20)]);
        assert!(leases.move_key(b"b", 0, 1));
        assert!(leases.move_key(b"a", 0, 1));
        assert_eq!(leases.keys(1).unwrap(), ["a", "b"]);
        assert!(leases.move_key(b"a", 1, 2));
        assert!(leases.move_key(b"b", 1, 0));
        assert!(!leases.move_key(b"c", 0, 3));
        assert_eq!(leases.keys(1).unwrap(), [""; 0]);
        assert_eq!(leases.keys(2).unwrap(), ["a"]);
        assert_eq!(leases.keys(3), None);
    }

    #[test]
    fn changes_are_told_once() {
        let mut leases = Leases::restore([(1, 10)]);
        assert_eq!(leases.take_changed(), []);
        leases.grant(2, 20).unwrap();
        leases.grant(3, 30).unwrap();
        leases.remove(3).unwrap();
        leases.remove(1).unwrap();
        assert_eq!(leases.take_changed(), [(1, None), (2, Some(20)), (3, None)]);
        assert_eq!(leases.take_changed(), []);
    }
}
