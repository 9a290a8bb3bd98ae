//! [`Passwords`]: bcrypt on the blocking pool, with a bound on its threads and on the requests that wait for one.

use std::sync::Arc;

use kelson_storage::auth::Secret;
use tokio::sync::Semaphore;

use crate::rpc::errors::{ClientError, Code};

/// bcrypt uses this many bytes of a password.
const PASSWORD_BYTES_MAX: usize = 72;

/// Most requests that wait in one [`Lane`]. Further ones are refused with "too many requests".
const WAITING_MAX: usize = 1024;

/// Hashes and verifies passwords.
pub(crate) struct Passwords {
    cost: u32,
    /// For logins, which anybody can ask for. It has half of the cores, so that the others serve requests.
    logins: Lane,
    /// For new passwords, so that one can be changed during a flood of logins.
    changes: Lane,
}

/// A queue in front of some threads. A request that is cancelled while it waits costs nothing.
struct Lane {
    waiting: Semaphore,
    threads: Arc<Semaphore>,
}

impl Passwords {
    /// `cost` applies to new hashes, and must be within 4 to 31.
    pub(super) fn new(cost: u32) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            cost,
            logins: Lane::new((cores / 2).max(1), WAITING_MAX),
            changes: Lane::new(1, WAITING_MAX),
        }
    }

    /// Returns a salted hash in the form that etcd writes.
    pub(crate) async fn hash(&self, password: String) -> Result<Secret, ClientError> {
        // Before the queue, which would otherwise hold passwords of any size.
        check_length(&password)?;
        let cost = self.cost;
        self.changes.run(move || hash_password(&password, cost)).await?
    }

    /// Returns whether `password` matches `hash`. Only its first 72 bytes count, because old releases of etcd accepted
    /// longer ones. Nothing matches a malformed hash.
    pub(crate) async fn verify(&self, password: String, hash: Secret) -> Result<bool, ClientError> {
        let start = password.as_bytes()[..password.len().min(PASSWORD_BYTES_MAX)].to_vec();
        drop(password);
        let matches = move || {
            let hash = str::from_utf8(hash.expose());
            hash.is_ok_and(|hash| bcrypt::verify(start, hash).unwrap_or(false))
        };
        self.logins.run(matches).await
    }
}

/// Returns a salted hash in the form that etcd writes. It blocks. `cost` must be within 4 to 31.
pub(crate) fn hash_password(password: &str, cost: u32) -> Result<Secret, ClientError> {
    check_length(password)?;
    let hash = bcrypt::hash_with_result(password, cost)
        .map_err(|_| ClientError::other(Code::Internal, "bcrypt: cannot draw a salt"))?;
    Ok(Secret::new(
        hash.format_for_version(bcrypt::Version::TwoA).as_bytes(),
    ))
}

fn check_length(password: &str) -> Result<(), ClientError> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(ClientError::other(
            Code::Unknown,
            "bcrypt: password length exceeds 72 bytes",
        ));
    }
    Ok(())
}

impl Lane {
    fn new(threads: usize, waiting_max: usize) -> Self {
        Self {
            waiting: Semaphore::new(waiting_max),
            threads: Arc::new(Semaphore::new(threads)),
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ClientError> {
        let place = self
            .waiting
            .try_acquire()
            .map_err(|_full| ClientError::TooManyRequests)?;
        let thread = self.threads.clone().acquire_owned().await;
        drop(place);
        let running = tokio::task::spawn_blocking(move || {
            // Held by the work, so that a client that cancels its calls cannot start more threads.
            let _thread = thread;
            work()
        });
        running.await.map_err(|_stopping| ClientError::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn passwords_of_up_to_72_bytes_are_hashed_and_verified() {
        let (passwords, longest) = (Passwords::new(4), "p".repeat(72));
        let hash = passwords.hash(longest.clone()).await.unwrap();
        assert!(hash.expose().starts_with(b"$2a$04$"));
        for (password, expected) in [
            (longest.clone(), true),
            ("p".repeat(80), true),
            ("p".repeat(71), false),
        ] {
            assert_eq!(passwords.verify(password, hash.clone()).await, Ok(expected));
        }
        assert!(
            passwords
                .hash("p".repeat(73))
                .await
                .unwrap_err()
                .text()
                .contains("72 bytes")
        );
        for malformed in [&b""[..], b"\xff", &[b'$'; 60]] {
            assert_eq!(
                passwords.verify(String::new(), Secret::new(malformed)).await,
                Ok(false)
            );
        }
    }

    #[tokio::test]
    async fn a_flood_of_logins_is_bounded_and_leaves_room_for_password_changes() {
        let mut passwords = Passwords::new(4);
        passwords.logins = Lane::new(1, 2);
        let (release, released) = std::sync::mpsc::channel::<()>();
        // Its caller goes away, and the thread stays taken.
        assert!(
            passwords
                .logins
                .run(move || released.recv())
                .now_or_never()
                .is_none()
        );
        let mut waiting = [1, 2].map(|number| Box::pin(passwords.logins.run(move || number)));
        assert!(waiting.iter_mut().all(|login| login.now_or_never().is_none()));
        assert_eq!(
            passwords.logins.run(|| 3).await,
            Err(ClientError::TooManyRequests)
        );
        passwords.hash("new".into()).await.unwrap();
        drop(release);
        assert_eq!(futures::future::join_all(waiting).await, [Ok(1), Ok(2)]);
    }
}
