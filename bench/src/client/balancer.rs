//! [`Balancer`]: spreads calls over the members that are up, and repeats only those that etcd's Go client
//! repeats.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::connection::{self, Channel};

/// How often a connection is checked, and a lost one is dialed.
const REDIAL_PERIOD: Duration = Duration::from_millis(100);

/// Most attempts of one call, and the pause between two. Source: the defaults of etcd's Go client.
const ATTEMPTS_MAX: u32 = 100;
const BACKOFF: Duration = Duration::from_millis(25);

/// Whether a call may run twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It is repeated whenever its member is unavailable.
    Repeatable,
    /// It is repeated only if the member is known not to have run it.
    AtMostOnce,
}

/// Connections to the members of a cluster, which are replaced when they end.
pub struct Balancer {
    channels: Vec<Arc<Mutex<Channel>>>,
    turn: AtomicUsize,
    _dialers: JoinSet<()>,
}

impl Balancer {
    /// Opens `connections` connections, to the endpoints in turn.
    pub async fn connect(endpoints: &[String], connections: usize) -> anyhow::Result<Self> {
        let channels = connection::connect(endpoints, connections).await?.into_iter();
        let channels: Vec<_> = channels.map(|channel| Arc::new(Mutex::new(channel))).collect();
        let slots = channels.iter().zip(endpoints.iter().cycle());
        let dialers = slots.map(|(slot, endpoint)| redial(Arc::clone(slot), endpoint.clone()));
        Ok(Self { _dialers: dialers.collect(), channels, turn: AtomicUsize::new(0) })
    }

    /// Runs `attempt` on the next open connection, and again on the following ones as far as `effect` allows.
    pub async fn call<T, F: Future<Output = Result<T, Status>>>(
        &self,
        effect: Effect,
        attempt: impl Fn(Channel) -> F,
    ) -> Result<T, Status> {
        let mut attempts = 1;
        loop {
            match attempt(self.next_open()).await {
                Err(status) if attempts < ATTEMPTS_MAX && is_retried(&status, effect) => {}
                result => return result,
            }
            // Like Go's client, it tries other members before it pauses.
            if attempts.is_multiple_of(2) {
                tokio::time::sleep(BACKOFF).await;
            }
            attempts += 1;
        }
    }

    /// Returns the next open connection, or any if none is open.
    fn next_open(&self) -> Channel {
        let next = || {
            let turn = self.turn.fetch_add(1, Ordering::Relaxed);
            self.channels[turn % self.channels.len()].lock().clone()
        };
        let mut candidates = std::iter::repeat_with(next).take(self.channels.len());
        candidates.find(Channel::is_open).unwrap_or_else(next)
    }
}

/// Keeps an open connection to `endpoint` in `slot`. The calls on a replaced connection run to their end.
async fn redial(slot: Arc<Mutex<Channel>>, endpoint: String) {
    loop {
        tokio::time::sleep(REDIAL_PERIOD).await;
        let is_open = slot.lock().is_open();
        if !is_open && let Ok(channel) = Channel::open_confirmed(&endpoint).await {
            *slot.lock() = channel;
        }
    }
}

/// Whether a call that failed with `status` is sent again.
pub fn is_retried(status: &Status, effect: Effect) -> bool {
    let transport = status.source();
    // HTTP/2 guarantees that these streams were not processed (RFC 9113, section 8.7).
    let was_refused = transport.and_then(|error| error.downcast_ref::<h2::Error>()).is_some_and(|error| {
        error.is_remote() && (error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM))
    });
    let is_unavailable = transport.is_some() || status.code() == Code::Unavailable;
    was_refused
        || status.message() == "etcdserver: rpc not supported for learner"
        || (effect == Effect::Repeatable && is_unavailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_repeated_only_if_it_cannot_have_run() {
        let lost = Status::from_error(std::io::Error::from(std::io::ErrorKind::ConnectionReset).into());
        let retried = |status: &Status| {
            [Effect::Repeatable, Effect::AtMostOnce].map(|effect| is_retried(status, effect))
        };
        assert_eq!(retried(&lost), [true, false]);
        assert_eq!(retried(&Status::unavailable("etcdserver: server stopped")), [true, false]);
        let learner = Status::failed_precondition("etcdserver: rpc not supported for learner");
        assert_eq!(retried(&learner), [true, true]);
        assert_eq!(retried(&Status::permission_denied("")), [false, false]);
    }
}
