//! [`Tokens`]: issues and verifies tokens of the configured kind, and remembers those that were used on this
//! member.
//!
//! A token is self-contained, so a login writes nothing to the log, and every member can verify it after any
//! restart. A JWT expires by the wall clock, and a simple token by one of the token clocks in `clocks.rs`.
//!
//! Each use of a simple token extends its life only in this member's memory, so a restart loses those
//! extensions. A password change ends a user's tokens, and unlike in etcd it ends a JWT for administrative
//! calls too. A keepalive stream then ends at its next renewal. A snapshot or a range that is already being
//! sent completes, because it has only data from before the change.
//!
//! A copy of a data directory contains the key that signs simple tokens. A password change ends the tokens
//! that such a key has signed. `auth disable` and `auth enable` replace the key, and so does the removal of a
//! member, after which the old key works for one more TTL. A forced clone generates its own key, but its disk
//! can still hold the old one, and a shared JWT key signs for any user. So a clone needs new passwords and
//! its own JWT key.

mod clocks;
mod jwt;
mod jwt_keys;
mod retired;
mod simple;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use kelson_shared::config::auth::{AuthSettings, TokenKind};
use kelson_shared::rpc::errors::{ClientError, Code};
use kelson_storage::auth::{Actor, Auth, AuthChange, Secret};
use parking_lot::Mutex;

use self::clocks::{ClockReport, TokenClocks};
use self::jwt::Jwt;
use self::retired::{GraceReport, RetiredKeys};
pub(crate) use self::simple::new_token_key;
use super::{Identity, Now};

/// Bytes of remembered tokens: about 40,000 simple ones. A token that does not fit is verified on each use,
/// and its use does not extend its life.
const REMEMBERED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Bytes that an entry takes besides its token.
const ENTRY_BYTES: usize = 128;

/// Shortest time between two scans for expired entries.
const SWEEP_EVERY: Duration = Duration::from_secs(10);

/// The token provider of one member.
pub(crate) struct Tokens {
    kind: Kind,
    ttl: Duration,
    remembered: Mutex<Remembered>,
    local: Mutex<Option<LocalKey>>,
    retired: Mutex<RetiredKeys>,
    clocks: Mutex<TokenClocks>,
}

/// What members report to each other, so that a simple token ends at the same moment on all of them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct TokenReport {
    #[prost(message, repeated, tag = "1")]
    clocks: Vec<ClockReport>,
    #[prost(message, repeated, tag = "2")]
    retired_keys: Vec<GraceReport>,
}

/// A key of simple tokens that only this process has, for logins while no quorum can replicate one. It ends
/// with any change to the users, the roles or the replicated key.
struct LocalKey {
    /// The store's value that lacks a key. It is compared by address.
    keyless: Arc<Auth>,
    /// The same with the key.
    keyed: Arc<Auth>,
}

enum Kind {
    None,
    Simple,
    Jwt(Box<Jwt>),
}

/// The content of an authentic token.
#[derive(Clone)]
struct Verified {
    actor: Actor,
    /// When it expires: as the token states it, and from [`Tokens::check`] on by the clock of
    /// [`Tokens::time`].
    expires: Duration,
    /// The password hash that it was issued for; `None` for a JWT that is bound to none.
    hash: Option<Secret>,
    /// The replicated key that it is signed with; `None` for a JWT.
    key: Option<Secret>,
}

/// The token of one stream, once it has been found authentic.
#[derive(Default)]
pub(super) struct Established(Mutex<Option<Verified>>);

#[derive(Default)]
struct Remembered {
    tokens: HashMap<Box<[u8]>, Verified>,
    bytes: usize,
    swept: Duration,
}

impl Tokens {
    pub(super) fn new(settings: &AuthSettings) -> Result<Self, String> {
        let kind = match &settings.token {
            TokenKind::None => Kind::None,
            TokenKind::Simple => Kind::Simple,
            TokenKind::Jwt { sign_method, public_key, private_key } => {
                Kind::Jwt(Box::new(Jwt::load(sign_method, public_key.as_deref(), private_key.as_deref())?))
            }
        };
        Ok(Self {
            kind,
            ttl: settings.token_ttl,
            remembered: Mutex::default(),
            local: Mutex::default(),
            retired: Mutex::default(),
            clocks: Mutex::new(TokenClocks::new(random_byte()?)),
        })
    }

    /// Whether a token cannot be issued before `auth` has a key for it.
    pub(crate) fn lacks_key(&self, auth: &Auth) -> bool {
        matches!(self.kind, Kind::Simple) && auth.token_key().is_none()
    }

    /// Returns `auth`, which lacks a key, with one that only this process has. Tokens that are issued under
    /// the result are valid on this member for as long as the store holds that same `auth`.
    pub(crate) fn with_local_key(&self, auth: &Arc<Auth>) -> Result<Arc<Auth>, ClientError> {
        let mut local = self.local.lock();
        if let Some(known) = local.as_ref().filter(|known| Arc::ptr_eq(&known.keyless, auth)) {
            return Ok(known.keyed.clone());
        }
        let token_key = new_token_key()?;
        let keyed = Arc::new(auth.with(AuthChange::SetTokenKey { token_key })?);
        *local = Some(LocalKey { keyless: auth.clone(), keyed: keyed.clone() });
        Ok(keyed)
    }

    /// Returns the result of [`Tokens::with_local_key`] for `auth`, if there is one.
    fn local_key_of(&self, auth: &Auth) -> Option<Arc<Auth>> {
        let local = self.local.lock();
        let known = local.as_ref().filter(|known| std::ptr::eq(&*known.keyless, auth))?;
        Some(known.keyed.clone())
    }

    /// Issues a token for user `name`, whose password has been verified against `auth`.
    pub(crate) fn issue(&self, auth: &Auth, name: &str, now: Now) -> Result<String, ClientError> {
        match (&self.kind, password_hash(auth, name)) {
            (Kind::Simple, _) => {
                let expires = self.clocks.lock().expiry(self.ttl, now);
                simple::issue(auth, name, expires).ok_or(ClientError::AuthFailed)
            }
            (Kind::Jwt(jwt), Some(hash)) => {
                jwt.issue(name, hash, auth.revision(), now.wall + self.ttl).ok_or_else(|| {
                    ClientError::other(Code::Unknown, "auth: token signing attempted with verify-only key")
                })
            }
            _ => Err(ClientError::AuthFailed),
        }
    }

    /// Returns who `token` stands for; `None` if it is malformed, forged, expired or void. Each use of a
    /// simple token extends its life on this member.
    pub(super) fn verify(&self, auth: &Auth, token: &[u8], now: Now) -> Option<Identity> {
        Some(self.identity(auth, self.check(auth, token, now)?))
    }

    /// As [`Tokens::verify`], for a stream that presents one token for all its messages. Once that was
    /// authentic it stays so under a later key, and only its expiry or a change of its user ends it. No other
    /// stream gains from that, so a copy of the earlier key does not either.
    pub(super) fn verify_again(
        &self,
        auth: &Auth,
        token: &[u8],
        now: Now,
        established: &Established,
    ) -> Option<Identity> {
        let mut established = established.0.lock();
        match self.check(auth, token, now) {
            Some(verified) => *established = Some(verified),
            None => self.accept(auth, established.as_mut()?, now)?,
        }
        Some(self.identity(auth, established.clone()?))
    }

    fn identity(&self, auth: &Auth, verified: Verified) -> Identity {
        Identity {
            is_outdated: !matches!(self.kind, Kind::Simple) && verified.actor.revision < auth.revision(),
            actor: Some(verified.actor),
        }
    }

    /// Returns the content of a token that is authentic and valid.
    fn check(&self, auth: &Auth, token: &[u8], now: Now) -> Option<Verified> {
        let local = self.lacks_key(auth).then(|| self.local_key_of(auth)).flatten();
        let auth = local.as_deref().unwrap_or(auth);
        if let Some(verified) = self.remembered.lock().tokens.get_mut(token) {
            let has_valid_key =
                |key: &Secret| auth.token_key() == Some(key) || self.retired_keys(auth, now).contains(&key);
            verified.key.as_ref().is_none_or(has_valid_key).then_some(())?;
            return self.accept(auth, verified, now).map(|()| verified.clone());
        }
        let mut verified = match &self.kind {
            Kind::None => None,
            Kind::Simple => {
                let mut keys = auth.token_key().into_iter().chain(self.retired_keys(auth, now));
                let stated = keys.find_map(|key| simple::verify(auth, key, token))?;
                let expires = self.clocks.lock().deadline(stated.expires, now)?;
                Some(Verified { expires, ..stated })
            }
            Kind::Jwt(jwt) => jwt.verify(auth, token, now.wall),
        }?;
        self.accept(auth, &mut verified, now)?;
        self.remembered.lock().insert(token, verified.clone(), self.time(now));
        Some(verified)
    }

    /// Returns the keys that a member's removal has replaced, and whose tokens are still accepted.
    fn retired_keys<'a>(&self, auth: &'a Auth, now: Now) -> Vec<&'a Secret> {
        self.retired.lock().accepted(auth.retired_token_keys(), self.ttl, now.monotonic)
    }

    /// Starts the grace period of each key that `auth` has retired since the last call, and follows a step of
    /// the wall clock. It must be called every second or so.
    ///
    /// Returns whether the peers should get a report immediately.
    pub(super) fn tick(&self, auth: &Auth, now: Now) -> bool {
        self.retired.lock().observe(auth.retired_token_keys(), now.monotonic);
        self.clocks.lock().follow_wall_clock(self.ttl, now)
    }

    /// Returns this member's report for a peer.
    pub(super) fn report(&self, now: Now) -> TokenReport {
        let clocks = self.clocks.lock().report(now);
        TokenReport { clocks, retired_keys: self.retired.lock().report(self.ttl, now.monotonic) }
    }

    /// Takes the report of a peer.
    pub(super) fn merge(&self, report: &TokenReport, now: Now) {
        self.clocks.lock().merge(&report.clocks, now);
        self.retired.lock().merge(&report.retired_keys, now.monotonic);
    }

    /// Takes note of a peer that sends no report, as it does while it starts.
    pub(super) fn meet_peer_without_clocks(&self, now: Now) {
        self.clocks.lock().meet_peer_without_clocks(now);
    }

    /// Returns `now` by the clock on which verified tokens of this kind expire.
    fn time(&self, now: Now) -> Duration {
        match self.kind {
            Kind::Jwt(_) => now.wall,
            Kind::Simple | Kind::None => now.monotonic,
        }
    }

    /// Uses an authentic token; `None` if it has expired or is void.
    fn accept(&self, auth: &Auth, verified: &mut Verified, now: Now) -> Option<()> {
        let now = self.time(now);
        let is_simple = matches!(self.kind, Kind::Simple);
        let Actor { name, revision } = &verified.actor;
        let user = auth.user(name);
        let is_void = (is_simple && user.is_none_or(|user| user.valid_from != *revision))
            || (verified.hash.is_some() && user.is_none_or(|user| user.hash != verified.hash));
        if is_void || now >= verified.expires {
            return None;
        }
        if is_simple {
            verified.expires = verified.expires.max(now + self.ttl);
        }
        Some(())
    }

    /// Returns the auth revision that `token` claims, without verifying it.
    pub(super) fn claimed_revision(&self, token: &[u8]) -> Option<u64> {
        match self.kind {
            Kind::None => None,
            Kind::Simple => simple::claimed_revision(token),
            Kind::Jwt(_) => jwt::claimed_revision(token),
        }
    }
}

fn random_byte() -> Result<u8, String> {
    let mut byte = [0];
    aws_lc_rs::rand::fill(&mut byte).map_err(|_| "cannot draw a random number")?;
    Ok(byte[0])
}

/// Returns the password hash of user `name`; `None` if that user cannot log in, and so can have no token.
fn password_hash<'a>(auth: &'a Auth, name: &str) -> Option<&'a Secret> {
    let hash = auth.user(name)?.hash.as_ref();
    hash.filter(|hash| !hash.expose().is_empty())
}

impl Remembered {
    fn insert(&mut self, token: &[u8], verified: Verified, now: Duration) {
        if now.abs_diff(self.swept) >= SWEEP_EVERY {
            self.swept = now;
            self.tokens.retain(|_, verified| now < verified.expires);
            self.bytes = self.tokens.keys().map(|token| ENTRY_BYTES + token.len()).sum();
        }
        if self.bytes + ENTRY_BYTES + token.len() <= REMEMBERED_BYTES_MAX {
            self.bytes += ENTRY_BYTES + token.len();
            self.tokens.insert(token.into(), verified);
        }
    }
}
