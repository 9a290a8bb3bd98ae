//! Checks each command against the permissions in force at its log position, and applies changes to users and
//! roles.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::auth::{Actor, Auth, AuthChange, Rights};
use crate::command::Command;
use crate::error::Rejected;
use crate::mutant;
use crate::store::leases::Leases;
use crate::store::outcome::Applied;
use crate::store::state::State;

/// For each lease, a user who is known to have WRITE on all its keys. Without it, attaching `n` keys to one
/// lease would take `n²` checks. It never changes a decision, and is not replicated.
///
/// An entry stays true because every put that attaches a key is checked here first, and replaces or removes
/// it.
#[derive(Debug, Default)]
pub(in crate::store) struct LeaseWriters(BTreeMap<i64, Arc<str>>);

impl LeaseWriters {
    /// Requires WRITE on every key of lease `id`. A lease that does not exist has none.
    fn check(
        &mut self,
        leases: &Leases,
        id: i64,
        rights: Rights<'_>,
        actor: Option<&Actor>,
    ) -> Result<(), Rejected> {
        let actor = match actor {
            Some(actor) if !rights.is_unlimited() => actor,
            _ => {
                self.forget(id);
                return Ok(());
            }
        };
        if self.0.get(&id) != Some(&actor.name) && leases.ttl(id).is_some() {
            rights.write_each(leases.attached(id))?;
            self.0.insert(id, Arc::clone(&actor.name));
        }
        Ok(())
    }

    /// Drops what is known about lease `id`.
    pub(super) fn forget(&mut self, id: i64) {
        self.0.remove(&id);
    }
}

impl State {
    /// Decides whether `actor` may run `command`. Expiry, compaction and the commands about the cluster need
    /// no permission here: members propose them too, so the RPC checks its caller.
    pub(in crate::store) fn authorize(
        &mut self,
        actor: Option<&Actor>,
        command: &Command,
    ) -> Result<(), Rejected> {
        let auth = &*self.auth;
        if !auth.is_enabled() {
            return Ok(());
        }
        let rights = || auth.rights(actor);
        let mut lease = |id| self.lease_writers.check(&self.leases, id, rights()?, actor);
        match command {
            Command::Put(put) => rights()?.put(put, &mut lease),
            Command::DeleteRange(delete) => rights()?.delete(delete),
            Command::Txn(txn) => rights()?.txn(txn, &mut lease),
            Command::LeaseGrant { .. } => auth.check_identified(actor),
            Command::LeaseRevoke { id, expiry_term: None } => self.authorize_lease(actor, *id),
            Command::Auth(change) if change.is_about_token_key() => Ok(()),
            Command::Auth(_) => auth.check_root(actor),
            Command::AsUser { command, .. } => self.authorize(actor, command),
            Command::LeaseRevoke { .. }
            | Command::Compact { .. }
            | Command::Alarm { .. }
            | Command::QuotaExceeded { .. }
            | Command::CheckpointLeases { .. }
            | Command::Timeline(_)
            | Command::SetHistoryId { .. }
            | Command::PublishMember { .. }
            | Command::ClusterVersion { .. }
            | Command::SetFeatureLevel { .. } => Ok(()),
        }
    }

    /// Decides whether `actor` may renew or revoke lease `id`. As in etcd, any user name will do while it has
    /// no key.
    pub(in crate::store) fn authorize_lease(
        &mut self,
        actor: Option<&Actor>,
        id: i64,
    ) -> Result<(), Rejected> {
        self.auth.check_identified(actor)?;
        if !self.auth.is_enabled() || self.leases.attached(id).next().is_none() {
            return Ok(());
        }
        self.lease_writers.check(&self.leases, id, self.auth.rights(actor)?, actor)
    }

    /// Applies a change to users, roles or the token key.
    pub(super) fn change_auth(&mut self, change: AuthChange) -> Result<Applied, Rejected> {
        self.require_level_for(&change)?;
        self.set_auth(self.auth.with(change)?);
        Ok(Applied::Done)
    }

    /// Voids all simple tokens, and what any copy of the state knows of their key. Apply cannot draw a new
    /// key, so the next login does.
    pub(in crate::store) fn discard_token_key(&mut self) {
        if self.auth.token_key().is_some() || !self.auth.retired_token_keys().is_empty() {
            self.set_auth(self.auth.without_token_key());
        }
    }

    /// As [`Self::discard_token_key`], but the server may accept the key's tokens for a while.
    pub(in crate::store) fn retire_token_key(&mut self) {
        if self.auth.token_key().is_some() {
            self.set_auth(self.auth.with_token_key_retired());
        }
    }

    /// Replaces the users and roles, and forgets what was known about permissions on leases.
    pub(super) fn set_auth(&mut self, auth: Auth) {
        let level = self.feature_level;
        self.hash.replace_auth(Some((&self.auth, level)), (&auth, level));
        self.auth = Arc::new(auth);
        // Mutant: a user keeps its hold on a lease after it has lost the permission.
        if !mutant!("stale-permissions") {
            self.lease_writers = LeaseWriters::default();
        }
    }
}
