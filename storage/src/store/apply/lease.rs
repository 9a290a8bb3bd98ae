//! Applies lease grants and revocations. An expiry is a revocation that is valid only in the term that
//! proposed it.

use super::guard::Applying;
use super::{Effect, Executed};
use crate::error::Rejected;
use crate::mutant;
use crate::store::outcome::Applied;

impl Applying<'_> {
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
    pub(super) fn revoke(
        &mut self,
        id: i64,
        expiry_term: Option<u64>,
        term: u64,
        effects: &mut Vec<Effect>,
    ) -> Executed<Applied> {
        // M38: a leader that was replaced ends leases that the new one has renewed.
        if expiry_term.is_some_and(|counted_in| counted_in != term) && !mutant!("M38") {
            crate::cover!("lease_expiry_of_former_term");
            return Ok(Err(Rejected::ExpiryStale));
        }
        let Some(mut keys) = self.leases.keys_unordered(id) else {
            return Ok(Err(Rejected::LeaseNotFound));
        };
        if expiry_term.is_some() && !keys.is_empty() {
            crate::cover!("lease_ended_with_keys");
        }
        self.unlocked(|| keys.sort_unstable());
        for key in keys {
            let live = self.index.get(&key).filter(|meta| meta.live && meta.lease == id);
            self.delete(&key, live.expect("an attached key is alive and knows its lease"));
            self.wrote();
        }
        let ttl = self.leases.remove(id).expect("it was there");
        self.hash.remove_lease(id, ttl);
        self.lease_writers.forget(id);
        effects.push(Effect::LeaseRevoked { id });
        Ok(Ok(Applied::LeaseRevoke))
    }
}
