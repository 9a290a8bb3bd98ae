//! [`Passwords`]: bcrypt on the blocking pool, with a bound on its threads, and without repeating a
//! verification.
//!
//! All clients log in at once when their tokens end, so a password that has been verified is recognized by
//! its MAC. The logins of one user take turns, and one that needs bcrypt keeps its turn until that has ended,
//! also if it is cancelled. The quick response to a known password therefore allows no faster guessing than
//! bcrypt does. A dump of the member's memory does allow fast guessing, because it has the MACs and their
//! key.

use std::collections::HashMap;
use std::sync::Arc;

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use kelson_shared::rpc::errors::ClientError;
use kelson_shared::rpc::password_hash::{PASSWORD_BYTES_MAX, check_length, hash_password};
use kelson_storage::auth::Secret;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use crate::rpc::fairness::{Gate, Slots, Waiter};

/// Most hashes that are remembered, apart from those in use: twice the users that a cluster can have.
const HASHES_MAX: usize = 64 * 1024;

/// Hashes and verifies passwords.
pub(crate) struct Passwords {
    cost: u32,
    /// The threads for logins, which anybody can ask for: half of the cores, so that the others serve
    /// requests.
    logins: Arc<Semaphore>,
    /// For new passwords, so that one can be changed during a flood of logins.
    changes: Gate<Slots>,
    /// Only this process has it.
    key: hmac::Key,
    hashes: Mutex<HashMap<Box<[u8]>, Arc<Attempts>>>,
    /// At most one for each hash.
    verifications: Mutex<JoinSet<()>>,
}

/// The logins against one hash.
struct Attempts {
    turns: Gate<Slots>,
    /// The MACs of the newest wrong password and of the right one.
    known: Mutex<[Option<hmac::Tag>; 2]>,
}

impl Passwords {
    /// `cost` applies to new hashes, and must be within 4 to 31.
    pub(super) fn new(cost: u32) -> Result<Self, String> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let key = hmac::Key::generate(HMAC_SHA256, &aws_lc_rs::rand::SystemRandom::new());
        Ok(Self {
            cost,
            logins: Arc::new(Semaphore::new((cores / 2).max(1))),
            changes: Gate::new(Slots(1)),
            key: key.map_err(|_| "auth: cannot draw a random key")?,
            hashes: Mutex::default(),
            verifications: Mutex::default(),
        })
    }

    /// Returns a salted hash in the form that etcd writes. If the `current` hash is one of this password and
    /// has the configured cost, it is returned, so that the user's streams continue.
    pub(crate) async fn hash(
        &self,
        waiter: Waiter<'_>,
        password: String,
        current: Option<Secret>,
    ) -> Result<Secret, ClientError> {
        // Before the queue, which would otherwise hold passwords of any size.
        check_length(&password)?;
        let (cost, turn) = (self.cost, self.changes.enter(waiter, 1, None).await?);
        let hashing = tokio::task::spawn_blocking(move || {
            // Held by the work, so that a client that cancels its calls cannot start more threads.
            let _turn = turn;
            let is_reusable = |hash: &Secret| {
                str::from_utf8(hash.expose()).is_ok_and(|hash| {
                    hash.starts_with(&format!("$2a${cost:02}$"))
                        && bcrypt::verify(&password, hash).unwrap_or(false)
                })
            };
            current.filter(is_reusable).map_or_else(|| hash_password(&password, cost), Ok)
        });
        hashing.await.map_err(|_stopping| ClientError::Stopped)?
    }

    /// Returns whether `password` matches `hash`. Only its first 72 bytes count, because old releases of etcd
    /// accepted longer ones. Nothing matches a malformed hash.
    pub(crate) async fn verify(
        &self,
        waiter: Waiter<'_>,
        password: String,
        hash: Secret,
    ) -> Result<bool, ClientError> {
        let start = password.as_bytes()[..password.len().min(PASSWORD_BYTES_MAX)].to_vec();
        drop(password);
        let attempts = self.attempts(&hash);
        let turn = attempts.turns.enter(waiter, 1, None).await?;
        // With the hash and so its salt, the MACs of equal passwords differ.
        let mac = hmac::sign(&self.key, &[hash.expose(), &start].concat());
        let is_same = |known: &Option<hmac::Tag>| known.is_some_and(|known| known.as_ref() == mac.as_ref());
        if let Some(place) = attempts.known.lock().iter().position(is_same) {
            return Ok(place == usize::from(true));
        }
        let (threads, (answer, verified)) = (self.logins.clone(), oneshot::channel());
        self.spawn(async move {
            let _held = (turn, threads.acquire().await);
            let verifying = tokio::task::spawn_blocking(move || {
                let hash = str::from_utf8(hash.expose());
                hash.is_ok_and(|hash| bcrypt::verify(start, hash).unwrap_or(false))
            });
            if let Ok(is_right) = verifying.await {
                attempts.known.lock()[usize::from(is_right)] = Some(mac);
                // The client may have left.
                let _ = answer.send(is_right);
            }
        });
        verified.await.map_err(|_stopping| ClientError::Stopped)
    }

    fn spawn(&self, verification: impl Future<Output = ()> + Send + 'static) {
        let mut verifications = self.verifications.lock();
        while verifications.try_join_next().is_some() {}
        verifications.spawn(verification);
    }

    fn attempts(&self, hash: &Secret) -> Arc<Attempts> {
        let mut hashes = self.hashes.lock();
        if let Some(attempts) = hashes.get(hash.expose()) {
            return attempts.clone();
        }
        if hashes.len() >= HASHES_MAX {
            hashes.retain(|_, attempts| Arc::strong_count(attempts) > 1);
        }
        let attempts = Arc::new(Attempts { turns: Gate::new(Slots(1)), known: Mutex::default() });
        hashes.insert(hash.expose().into(), attempts.clone());
        attempts
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use futures::{FutureExt, poll};

    use super::*;
    use crate::rpc::fairness::{Backlog, Flow};

    fn waiter(backlog: &Backlog) -> Waiter<'_> {
        static FLOW: Flow = Flow::NONE;
        Waiter { backlog, flow: &FLOW, bytes: 0 }
    }

    #[tokio::test]
    async fn passwords_of_up_to_72_bytes_are_hashed_and_verified() {
        let (passwords, longest, backlog) = (Passwords::new(4).unwrap(), "p".repeat(72), Backlog::default());
        let waiter = waiter(&backlog);
        let hash = passwords.hash(waiter, longest.clone(), None).await.unwrap();
        assert!(hash.expose().starts_with(b"$2a$04$"));
        let attempts = [(longest, true), ("p".repeat(80), true), ("p".repeat(71), false)];
        for (password, expected) in attempts.iter().chain(&attempts) {
            assert_eq!(passwords.verify(waiter, password.clone(), hash.clone()).await, Ok(*expected));
        }
        let too_long = passwords.hash(waiter, "p".repeat(73), None).await;
        assert!(too_long.unwrap_err().text().contains("72 bytes"));
        for malformed in [&b""[..], b"\xff", &[b'$'; 60]] {
            let verified = passwords.verify(waiter, String::new(), Secret::new(malformed));
            assert_eq!(verified.await, Ok(false));
        }
    }

    #[tokio::test]
    async fn a_hash_is_kept_only_for_the_same_password_and_cost() {
        let (passwords, backlog) = (Passwords::new(4).unwrap(), Backlog::default());
        for (password, cost, is_kept) in [("same", 4, true), ("other", 4, false), ("same", 5, false)] {
            let current = hash_password(password, cost).unwrap();
            let hash = passwords.hash(waiter(&backlog), "same".into(), Some(current.clone()));
            assert_eq!(hash.await.unwrap() == current, is_kept, "{password} {cost}");
        }
    }

    #[tokio::test]
    async fn equal_logins_need_one_bcrypt_until_the_hash_changes() {
        let (mut passwords, backlog) = (Passwords::new(4).unwrap(), Backlog::default());
        passwords.logins = Arc::new(Semaphore::new(1));
        let hash = hash_password("right", 4).unwrap();
        let verify =
            |password: &str, hash: &Secret| passwords.verify(waiter(&backlog), password.into(), hash.clone());
        for (password, expected) in [("right", true), ("wrong", false)] {
            let mut logins: Vec<_> = (0..2000).map(|_| Box::pin(verify(password, &hash))).collect();
            for login in &mut logins {
                assert!(poll!(login).is_pending());
            }
            assert_eq!(logins.remove(0).await, Ok(expected));
            let _no_thread = passwords.logins.acquire().await;
            assert!(join_all(logins).await.iter().all(|result| *result == Ok(expected)));
        }
        assert_eq!(verify("right", &hash).now_or_never(), Some(Ok(true)));
        assert_eq!(verify("right", &hash_password("new", 4).unwrap()).await, Ok(false));
    }

    #[tokio::test]
    async fn a_cancelled_guess_keeps_its_users_turn_and_delays_no_other_user_or_change() {
        let (mut passwords, backlog) = (Passwords::new(4).unwrap(), Backlog::default());
        passwords.logins = Arc::new(Semaphore::new(1));
        let [guessed, other] = [(); 2].map(|()| hash_password("right", 4).unwrap());
        let verify =
            |password: &str, hash: &Secret| passwords.verify(waiter(&backlog), password.into(), hash.clone());
        for hash in [&guessed, &other] {
            assert_eq!(verify("right", hash).await, Ok(true));
        }
        let no_thread = passwords.logins.acquire().await;
        assert!(verify("guess", &guessed).now_or_never().is_none());
        assert_eq!(verify("right", &other).now_or_never(), Some(Ok(true)));
        passwords.hash(waiter(&backlog), "new".into(), None).await.unwrap();
        assert!(verify("right", &guessed).now_or_never().is_none());
        drop(no_thread);
        assert_eq!(verify("right", &guessed).await, Ok(true));
    }
}
