//! Name lookups that concurrent dials share.
//!
//! `getaddrinfo` cannot be cancelled, and holds a thread of the blocking pool for many seconds while DNS is
//! down. With a lookup for each dial, the attempts to reach a few dead peers would fill the pool.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// Age up to which a dial joins a lookup in progress. An older one may wait for a query that was lost.
const SHARED_FOR: Duration = Duration::from_secs(1);

type Outcome = watch::Receiver<Option<Result<Vec<SocketAddr>, Arc<io::Error>>>>;

/// The newest lookup of each authority, with its start. Finished ones are removed at the next lookup.
static LOOKUPS: Mutex<BTreeMap<String, (Instant, Outcome)>> = Mutex::new(BTreeMap::new());

/// Returns the addresses of `host:port`. No result is cached, so a peer may return at another address.
pub(super) async fn lookup(authority: String) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = authority.replacen("%25", "%", 1).parse() {
        return Ok(vec![address]);
    }
    shared(authority, resolve).await
}

/// Returns the addresses of a URL's `host:port`. It blocks on the name service, unless the host is an IP
/// address.
pub fn resolve(authority: &str) -> io::Result<Vec<SocketAddr>> {
    let bracketed = authority.strip_prefix('[').and_then(|rest| rest.split_once("]:"));
    let addresses = match bracketed {
        // `getaddrinfo` finds the interface that an IPv6 zone names, but takes no brackets. A URL writes the
        // zone's `%` as `%25`.
        Some((host, port)) => {
            let port: u16 =
                port.parse().map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
            (host.replacen("%25", "%", 1), port).to_socket_addrs()
        }
        None => authority.to_socket_addrs(),
    };
    addresses.map(Iterator::collect)
}

async fn shared(
    authority: String,
    resolve: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    let mut outcome = {
        let mut lookups = LOOKUPS.lock();
        lookups.retain(|_, (began, outcome)| began.elapsed() < SHARED_FOR && outcome.borrow().is_none());
        let (_, outcome) = lookups.entry(authority.clone()).or_insert_with(|| {
            let (resolved, outcome) = watch::channel(None);
            tokio::task::spawn_blocking(move || {
                resolved.send_replace(Some(resolve(&authority).map_err(Arc::new)))
            });
            (Instant::now(), outcome)
        });
        outcome.clone()
    };
    // The lookup is dropped unfinished only if its runtime shuts down.
    drop(outcome.wait_for(Option::is_some).await);
    let resolved = outcome.borrow().clone().ok_or(io::ErrorKind::Interrupted)?;
    resolved.map_err(|error| io::Error::new(error.kind(), error))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// The clock is paused so that the lookup does not age.
    #[tokio::test(start_paused = true)]
    async fn dials_share_a_lookup_in_progress_but_no_result() {
        let name = || "shared.test:1".to_owned();
        let address = |last| vec![SocketAddr::from(([127, 0, 0, last], 1))];
        let (release, released) = std::sync::mpsc::channel();
        let slow = move |_: &str| released.recv().map(|()| address(1)).map_err(io::Error::other);
        assert!(shared(name(), slow).now_or_never().is_none(), "its dial gives up");

        let mut joined = std::pin::pin!(shared(name(), move |_| Ok(address(2))));
        assert!(joined.as_mut().now_or_never().is_none());
        release.send(()).unwrap();
        assert_eq!(joined.await.unwrap(), address(1));
        assert_eq!(shared(name(), move |_| Ok(address(3))).await.unwrap(), address(3));
    }
}
