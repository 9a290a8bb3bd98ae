//! Keeps every watcher within its user's permissions. etcd checks them only when a watcher is created.
//!
//! The task reads the permissions after the events and before it delivers them, so no event that follows a revocation
//! in the log reaches the watcher.

use std::sync::Arc;

use kelson_storage::auth::{Actor, Auth};

use super::hub::{Hub, Present};
use super::range::WatchedRange;

/// The cancel reason. Source: etcd `rpctypes.ErrGRPCPermissionDenied`.
const REASON_DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

/// Requires READ on all of `range`. The error is the cancel reason.
pub(super) fn check(auth: &Auth, actor: Option<&Actor>, range: &WatchedRange) -> Result<(), &'static str> {
    let (key, range_end): (&[u8], &[u8]) = match range {
        WatchedRange::Key(key) => (key, &[]),
        WatchedRange::Range(interval) => (&interval.start, interval.end.as_deref().unwrap_or(&[0])),
    };
    let checked = auth.rights(actor).and_then(|rights| rights.read(key, range_end));
    checked.map_err(|_| REASON_DENIED)
}

impl Hub {
    /// Switches to the permissions `auth`, and cancels the watchers that they do not allow.
    pub(crate) fn enforce(&mut self, auth: Arc<Auth>, present: impl FnOnce() -> Present) {
        if Arc::ptr_eq(&self.auth, &auth) {
            return;
        }
        self.auth = auth;
        let mut denied = Vec::new();
        for (stream, state) in self.streams.iter().filter(|_| self.auth.is_enabled()) {
            let is_denied =
                |slot| check(&self.auth, state.actor.as_ref(), &self.watchers.at(slot).range).is_err();
            let ids = state.watchers.iter().filter(|(_, slot)| is_denied(**slot));
            denied.extend(ids.map(|(id, _)| (*stream, *id)));
        }
        // The simulation must not depend on the order of a hash map.
        denied.sort_unstable();
        let present = present();
        for (stream, id) in denied {
            self.cancel(stream, id, REASON_DENIED, None, present);
        }
    }
}
