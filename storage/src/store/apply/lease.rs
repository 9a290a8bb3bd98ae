//! Applies lease grants, revocations and lease checkpoints, which record a lease's remaining TTL.
//!
//! Only the leader tracks when leases run out. It proposes an expiry as a revocation that names its term. An
//! expiry or a checkpoint is valid only in an entry of that term, because a later leader may have renewed the
//! lease.

use super::guard::Applying;
use super::{Effect, Executed};
use crate::command::LeaseCheckpoint;
use crate::error::Rejected;
use crate::feature_level::FeatureLevel;
use crate::mutant;
use crate::store::outcome::Applied;
use crate::store::state::State;

impl Applying<'_> {
    /// Creates a lease. The state has only its TTL. Its deadline is kept outside of apply, which reads no
    /// clock.
    pub(super) fn grant(
        &mut self,
        id: i64,
        ttl: i64,
        effects: &mut Vec<Effect>,
    ) -> Result<Applied, Rejected> {
        self.leases.grant(id, ttl)?;
        self.hash.add_lease(id, ttl);
        effects.push(Effect::LeaseGranted { id, ttl });
        Ok(Applied::LeaseGrant { id, ttl })
    }

    /// Revokes a lease and deletes its keys in one revision, in key order.
    ///
    /// An expiry has the term of the leader that saw the lease run out, as `expiry_term`. It is rejected in
    /// an entry of another `term`, because the new leader may have renewed the lease.
    pub(super) fn revoke(
        &mut self,
        id: i64,
        expiry_term: Option<u64>,
        term: u64,
        effects: &mut Vec<Effect>,
    ) -> Executed<Applied> {
        // Mutant: a leader that was replaced ends leases that the new one has renewed.
        if expiry_term.is_some_and(|counted_in| counted_in != term) && !mutant!("stale-leader-expires") {
            crate::cover!("lease_expiry_of_former_term");
            return Ok(Err(Rejected::ExpiryStale));
        }
        if self.leases.ttl(id).is_none() {
            return Ok(Err(Rejected::LeaseNotFound));
        }
        let first_key = |state: &State| state.leases.attached(id).next().map(<[u8]>::to_vec);
        if expiry_term.is_some() && first_key(self).is_some() {
            crate::cover!("lease_ended_with_keys");
        }
        // A deletion detaches its key from the lease, so each round finds the next key.
        while let Some(key) = first_key(self) {
            let live = self.index.get(&key).filter(|meta| meta.live && meta.lease == id);
            self.delete(&key, live.expect("an attached key is alive and knows its lease"));
            self.wrote();
        }
        self.set_lease_checkpoint(id, None);
        let ttl = self.leases.remove(id).expect("the lease was found above");
        self.hash.remove_lease(id, ttl);
        self.lease_writers.forget(id);
        effects.push(Effect::LeaseRevoked { id });
        Ok(Ok(Applied::LeaseRevoke))
    }
}

impl State {
    /// Applies the checkpoints that the leader of term `counted_in` has put into an entry of `term`. A
    /// checkpoint is the remaining TTL from which the next leader continues. Leases that no longer exist are
    /// skipped.
    pub(super) fn checkpoint_leases(
        &mut self,
        counted_in: u64,
        term: u64,
        leases: &[(i64, LeaseCheckpoint)],
    ) -> Result<Applied, Rejected> {
        self.require_level(FeatureLevel::Three)?;
        if counted_in != term {
            return Err(Rejected::ExpiryStale);
        }
        for (id, change) in leases {
            let Some(ttl) = self.leases.ttl(*id).filter(|ttl| *ttl > 0) else {
                continue;
            };
            let old = self.leases.checkpoint(*id);
            let new = match change {
                LeaseCheckpoint::Clear => None,
                LeaseCheckpoint::Mark => old.or(Some(ttl)),
                LeaseCheckpoint::Remaining(seconds) => old.and(Some((*seconds).clamp(1, ttl))),
            };
            self.set_lease_checkpoint(*id, new);
        }
        Ok(Applied::Done)
    }

    /// Removes all checkpoints, for a feature level that cannot store them.
    pub(super) fn clear_lease_checkpoints(&mut self) {
        let ids: Vec<i64> = self.leases.checkpoints().keys().copied().collect();
        for id in ids {
            self.set_lease_checkpoint(id, None);
        }
    }

    fn set_lease_checkpoint(&mut self, id: i64, remaining: Option<i64>) {
        let old = self.leases.set_checkpoint(id, remaining);
        self.hash.replace_lease_checkpoint(id, old, remaining);
    }
}
