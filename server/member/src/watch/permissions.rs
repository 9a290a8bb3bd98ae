//! Keeps every watcher within its user's permissions, and ends those of a changed password. etcd checks
//! only when a watcher is created.
//!
//! The hub's task reads the permissions after it has read new events and before it delivers them. So no event
//! that follows a revocation in the log reaches the watcher.

use std::sync::Arc;

use kelson_proto::etcdserverpb::WatchResponse;
use kelson_storage::auth::{Actor, Auth};

use super::hub::{Hub, StreamState};
use super::range::WatchedRange;
use super::source::Present;

/// The cancel reason. Source: etcd `rpctypes.ErrGRPCPermissionDenied`.
const REASON_DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

/// The cancel reason once the password has changed that the stream's token stands for. No client sees it,
/// because the service ends the stream instead.
pub(crate) const REASON_NEW_PASSWORD: &str =
    "rpc error: code = Unauthenticated desc = etcdserver: the password has changed";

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

impl StreamState {
    /// Makes the stream act for `actor`, whom the service has identified under `auth` or under earlier
    /// permissions. The error is the cancel reason.
    pub(super) fn identify(&mut self, actor: Option<Actor>, auth: &Auth) -> Result<(), &'static str> {
        if let Some(actor) = actor.as_ref().filter(|actor| actor.depends_on_password())
            && let Some(user) = auth.user(&actor.name)
        {
            if auth.is_enabled() && actor.revision < user.valid_from {
                return Err(REASON_NEW_PASSWORD);
            }
            // A stream has one token for all its requests.
            if self.password.is_none() {
                self.password.clone_from(&user.hash);
            }
        }
        // The token's revision is dropped, because enabling auth again voids tokens and must end no watcher.
        self.actor = actor.map(|actor| Actor::named(actor.name));
        // While auth is disabled, the stream keeps the user that it had.
        if auth.is_enabled() {
            self.identified_at = auth.revision();
        }
        Ok(())
    }

    /// Checks that the stream's credentials still stand for its user. The error is the cancel reason.
    ///
    /// A member that catches up from a snapshot cannot see that a user was deleted and added again in the
    /// meantime. The watchers of that user's certificate then continue with the new user's permissions. Those
    /// of a token end, because the password hash differs.
    fn check_credentials(&self, auth: &Auth) -> Result<(), &'static str> {
        match self.actor.as_ref().and_then(|actor| auth.user(&actor.name)) {
            // If a user is deleted and the name is reused at once, the hub may never see the state in
            // between. The new user must not inherit the watchers, so compare when the user was created.
            Some(user) if user.exists_since() > self.identified_at => Err(REASON_DENIED),
            Some(user) if self.password.is_some() && self.password != user.hash => Err(REASON_NEW_PASSWORD),
            _ => Ok(()),
        }
    }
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
            let credentials = state.check_credentials(&self.auth);
            for (id, slot) in &state.watchers {
                let range = &self.watchers.at(*slot).range;
                let checked = credentials.and_then(|()| check(&self.auth, state.actor.as_ref(), range));
                denied.extend(checked.err().map(|reason| (*stream, *id, reason)));
            }
        }
        // The simulation must not depend on the order of a hash map.
        denied.sort_unstable();
        let present = present();
        for (stream, id, reason) in denied {
            self.cancel(stream, id, reason, None, present);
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
        let added =
            auth.with(AuthChange::UserAdd { user: user.clone(), hash: Some(Secret::new(b"old")) }).unwrap();
        added.with(AuthChange::UserGrantRole { user, role }).unwrap()
    }

    fn enabled(auth: &Auth) -> Auth {
        auth.with(AuthChange::Enable { token_key: None }).unwrap()
    }

    fn disabled(auth: &Auth) -> Auth {
        auth.with(AuthChange::Disable).unwrap()
    }

    fn with_new_password(auth: &Auth, name: &str) -> Auth {
        let (user, hash) = (name.to_owned(), Secret::new(b"new"));
        auth.with(AuthChange::UserChangePassword { user, hash }).unwrap()
    }

    /// Whether a watcher of `user` goes on if the hub sees only the state before `change` and the state after
    /// it: with a token, and with a certificate.
    fn outlasts(change: impl Fn(&Auth) -> Auth) -> [bool; 2] {
        let users = with_administrator(&with_administrator(&Auth::default(), ROOT), "user");
        let auth = Arc::new(enabled(&users));
        let token = Actor { name: "user".into(), revision: auth.revision() };
        let present = || Present { revision: 1, term: 1 };
        [token, Actor::named("user")].map(|actor| {
            let identity = Identity { cluster_id: 1, member_id: 1 };
            let mut hub = Hub::new(identity, 1);
            let watch = |hub: &mut Hub, stream| {
                hub.open(stream, Arc::new(SendQueue::new(Arc::default())));
                let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
                hub.request(stream, Request::CreateAs(Some(actor.clone()), create), None, present());
            };
            hub.enforce(auth.clone(), present);
            watch(&mut hub, 1);
            assert_eq!(hub.watcher_count(), 1);
            hub.enforce(Arc::new(change(&auth)), present);
            let goes_on = hub.watcher_count() == 1;
            if !goes_on && actor.depends_on_password() {
                watch(&mut hub, 2);
                assert_eq!(hub.watcher_count(), 0, "a request that the change has overtaken");
            }
            goes_on
        })
    }

    #[test]
    fn a_watcher_ends_with_its_user_although_the_name_is_taken_again() {
        let delete = || AuthChange::UserDelete { user: "user".to_owned() };
        let replace = |auth: &Auth| with_administrator(&auth.with(delete()).unwrap(), "user");
        assert_eq!(outlasts(replace), [false, false]);
    }

    #[test]
    fn a_new_password_ends_only_the_watchers_of_its_users_tokens() {
        assert_eq!(outlasts(|auth| with_new_password(auth, "user")), [false, true]);
        assert_eq!(outlasts(|auth| with_new_password(auth, ROOT)), [true, true]);
        assert_eq!(outlasts(|auth| enabled(&disabled(auth))), [true, true]);
        let while_disabled = |auth: &Auth| enabled(&with_new_password(&disabled(auth), "user"));
        assert_eq!(outlasts(while_disabled), [false, true]);
    }
}
