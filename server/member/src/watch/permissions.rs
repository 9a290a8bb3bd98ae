//! Keeps every watcher within its user's permissions. etcd checks them only when a watcher is created.
//!
//! The hub's task reads the permissions after it has read new events and before it delivers them. So no event
//! that follows a revocation in the log reaches the watcher.

use std::sync::Arc;

use kelson_proto::etcdserverpb::WatchResponse;
use kelson_storage::auth::{Actor, Auth};

use super::hub::Hub;
use super::range::WatchedRange;
use super::source::Present;

/// The cancel reason. Source: etcd `rpctypes.ErrGRPCPermissionDenied`.
const REASON_DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

/// Whether the cancel reason `reason` is an auth error. Only those reasons have the form of a gRPC error as
/// Go prints it.
pub(crate) fn is_denial(reason: &str) -> bool {
    reason.starts_with("rpc error: ")
}

/// Makes the `cancellation` of a watcher of `etcd grpc-proxy` reach the proxy's clients. `first_missing` is
/// the first revision that the watcher has not received.
///
/// The proxy serves all its clients from one stream, under the token of the first client, so a denial also
/// affects permitted clients. They must get an error, or they would wait forever without events. Two
/// properties of the proxy are in the way:
///
/// * It drops a cancellation that has no compact revision, so one is set.
/// * While one of its clients keeps the canceled watcher, it attaches new clients to that watcher, unless the
///   watcher's last header is ahead of them. So the header gets the highest revision. No client can rely on
///   that field, because etcd leaves it 0 in the response for a compaction.
///
/// Source: `watcher.send`, `watchBroadcast.add` and `watchBroadcasts.coalesce` in etcd's
/// `server/proxy/grpcproxy`.
pub(super) fn pass_through_proxy(cancellation: &mut WatchResponse, first_missing: u64) {
    cancellation.compact_revision = first_missing.cast_signed();
    // The proxy adds 1 to the revision, which must not overflow.
    cancellation.header.get_or_insert_default().revision = i64::MAX - 1;
}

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
        let earlier = std::mem::replace(&mut self.auth, auth);
        if !self.auth.is_enabled() || self.auth.only_adds_to(&earlier) {
            return;
        }
        let mut denied = Vec::new();
        for (stream, state) in &self.streams {
            // If a user is deleted and the name is reused at once, the hub may never see the state in
            // between. The new user must not inherit the watchers, so compare when the user was created.
            let user = state.actor.as_ref().and_then(|actor| self.auth.user(&actor.name));
            let is_another_user = user.is_some_and(|user| user.exists_since() > state.identified_at);
            let is_denied = |slot| {
                is_another_user
                    || check(&self.auth, state.actor.as_ref(), &self.watchers.at(slot).range).is_err()
            };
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

#[cfg(test)]
mod tests {
    use kelson_proto::etcdserverpb::WatchCreateRequest;
    use kelson_storage::auth::{AuthChange, ROOT, Secret};

    use super::super::Identity;
    use super::super::send_queue::SendQueue;
    use super::super::stream::Request;
    use super::*;

    fn with_administrator(auth: &Auth, name: &str) -> Auth {
        let (user, role) = (name.to_owned(), ROOT.to_owned());
        let added = auth
            .with(AuthChange::UserAdd {
                user: user.clone(),
                hash: None,
            })
            .unwrap();
        added.with(AuthChange::UserGrantRole { user, role }).unwrap()
    }

    /// Whether a watcher of `user` goes on if the hub sees only the state before `change` and the state after
    /// it.
    fn outlasts(change: impl FnOnce(&Auth) -> Auth) -> bool {
        let users = with_administrator(&with_administrator(&Auth::default(), ROOT), "user");
        let auth = Arc::new(users.with(AuthChange::Enable { token_key: None }).unwrap());
        let present = || Present { revision: 1, term: 1 };
        let mut hub = Hub::new(
            Identity {
                cluster_id: 1,
                member_id: 1,
            },
            1,
        );
        hub.enforce(auth.clone(), present);
        hub.open(1, Arc::new(SendQueue::new(Arc::default())));
        let create = WatchCreateRequest {
            key: "k".into(),
            ..Default::default()
        };
        hub.request(1, Request::CreateAs(Some("user".into()), create), None, present());
        assert_eq!(hub.watcher_count(), 1);
        hub.enforce(Arc::new(change(&auth)), present);
        hub.watcher_count() == 1
    }

    #[test]
    fn a_watcher_ends_with_its_user_although_the_name_is_taken_again_and_outlasts_a_new_password() {
        let user = || "user".to_owned();
        assert!(!outlasts(|auth| with_administrator(
            &auth.with(AuthChange::UserDelete { user: user() }).unwrap(),
            "user"
        )));
        assert!(outlasts(|auth| auth
            .with(AuthChange::UserChangePassword {
                user: user(),
                hash: Secret::new(b"new")
            })
            .unwrap()));
    }
}
