//! [`Sources`]: the addresses from which peers have connected. They reach a peer whose host name does not.
//!
//! A replaced Kubernetes pod keeps its name and gets a new address. It can dial its peers at once, but their
//! DNS caches return the old address for up to 30 s. A leader replicates only over connections that it has
//! dialed, so the pod would stay out of the quorum for that long.
//!
//! So while a peer's URLs fail, `keeper.rs` also dials the address from which that peer is connected, with
//! the port and the TLS name of its URL. Behind NAT or a proxy, that address leads nowhere, to another
//! member, or back to this member. Therefore an address starts out as a guess, which one dial at a time
//! tries:
//!
//! ```text
//!          the peer responds
//! Guess ───────────────────────> Confirmed    every connection to the peer may use the address
//!   │      something else responds
//!   └──────────────────────────> Wrong        the address is not dialed again
//! ```
//!
//! An address is forgotten, along with that verdict, when the peer's last connection from it closes.
//!
//! The incoming connection must have passed the whole handshake. With client certificates that have only host
//! names, that takes `--peer-skip-client-san-verification`, because the check of those names uses the
//! outdated cache too. The same holds on etcd.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

/// What the dials to a [`Source`] have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nothing has responded at the address yet.
    Guess,
    /// The peer has responded.
    Confirmed,
    /// Another member or another program has responded, or none of the peer's URLs has a host name.
    Wrong,
}

/// An address from which a peer is connected.
pub(crate) struct Source {
    peer: u64,
    pub(super) address: IpAddr,
    verdict: Mutex<Verdict>,
    /// Held by the one dial that tries a guess, so that a wrong address gets one connection instead of one
    /// for each purpose.
    pub(super) trial: tokio::sync::Mutex<()>,
}

impl Source {
    pub(super) fn verdict(&self) -> Verdict {
        *self.verdict.lock()
    }

    /// Replaces the verdict, and returns the previous one.
    pub(super) fn set_verdict(&self, verdict: Verdict) -> Verdict {
        std::mem::replace(&mut self.verdict.lock(), verdict)
    }
}

/// The source addresses of the accepted connections, oldest first, each with its number of open connections.
/// The listener's limit on connections bounds their number.
#[derive(Default)]
pub(crate) struct Sources(watch::Sender<Vec<(Arc<Source>, usize)>>);

/// One open connection from a [`Source`]. Only these keep the address known, and a dial to it does not.
pub(crate) struct Connected<'a> {
    sources: &'a Sources,
    peer: u64,
    address: IpAddr,
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.sources.0.send_modify(|sources| {
            sources.retain_mut(|(source, connections)| {
                *connections -= usize::from((source.peer, source.address) == (self.peer, self.address));
                *connections > 0
            });
        });
    }
}

impl Sources {
    /// Records that `peer` is connected from `address`, until the returned value is dropped. The connection
    /// must have passed all checks of the handshake.
    pub(crate) fn add(&self, peer: u64, address: IpAddr) -> Connected<'_> {
        self.0.send_modify(|sources| {
            let known =
                (sources.iter()).position(|(known, _)| (known.peer, known.address) == (peer, address));
            let (source, connections) = match known {
                Some(at) => sources.remove(at),
                None => {
                    let source = Source {
                        peer,
                        address,
                        verdict: Mutex::new(Verdict::Guess),
                        trial: tokio::sync::Mutex::default(),
                    };
                    (Arc::new(source), 0)
                }
            };
            sources.push((source, connections + 1));
        });
        Connected { sources: self, peer, address }
    }

    /// Returns the address from which `peer` has connected most recently, unless it has proved wrong. Older
    /// addresses are ignored, because the connections of a deleted pod can stay open until they time out.
    pub(super) fn newest(&self, peer: u64) -> Option<Arc<Source>> {
        let sources = self.0.borrow();
        let (newest, _) = sources.iter().rfind(|(source, _)| source.peer == peer)?;
        (newest.verdict() != Verdict::Wrong).then(|| newest.clone())
    }

    /// Waits until [`Self::newest`] has an address for `peer`, and returns it.
    pub(super) async fn next(&self, peer: u64) -> Arc<Source> {
        let mut changes = self.0.subscribe();
        loop {
            if let Some(source) = self.newest(peer) {
                return source;
            }
            // The sender is a field of `self`, so the channel stays open.
            drop(changes.changed().await);
        }
    }

    /// Waits until `source` is not to be dialed any more: its last connection has closed, or its peer has
    /// connected from another address.
    pub(super) async fn outdated(&self, source: &Arc<Source>) {
        let mut changes = self.0.subscribe();
        while (self.newest(source.peer)).is_some_and(|newest| Arc::ptr_eq(&newest, source)) {
            drop(changes.changed().await);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn newest(sources: &Sources, peer: u64) -> Option<IpAddr> {
        sources.newest(peer).map(|source| source.address)
    }

    #[test]
    fn a_new_address_replaces_one_whose_connections_are_still_open() {
        let sources = Sources::default();
        let _stale = sources.add(1, address(1));
        let dialed = sources.newest(1).unwrap();
        let mut moved = std::pin::pin!(sources.outdated(&dialed));
        let _other_peer = sources.add(2, address(2));
        assert!(moved.as_mut().now_or_never().is_none());
        let _fresh = sources.add(1, address(11));
        assert!(moved.now_or_never().is_some());
        assert_eq!(newest(&sources, 1), Some(address(11)));
        assert_eq!(newest(&sources, 2), Some(address(2)));
    }

    #[test]
    fn a_wrong_address_is_remembered_until_its_last_connection_closes() {
        let sources = Sources::default();
        let first = sources.add(1, address(1));
        sources.newest(1).unwrap().set_verdict(Verdict::Wrong);
        let second = sources.add(1, address(1));
        drop(first);
        assert_eq!(newest(&sources, 1), None);
        drop(second);
        let third = sources.add(1, address(1));
        assert_eq!(newest(&sources, 1), Some(address(1)));
        drop(third);
        assert_eq!(newest(&sources, 1), None);
    }

    #[test]
    fn a_dial_does_not_keep_an_address_whose_last_connection_has_closed() {
        let sources = Sources::default();
        let (first, second) = (sources.add(1, address(1)), sources.add(1, address(1)));
        let dialed = sources.newest(1).unwrap();
        let mut outdated = std::pin::pin!(sources.outdated(&dialed));
        drop(first);
        assert!(outdated.as_mut().now_or_never().is_none());
        drop(second);
        assert!(outdated.now_or_never().is_some());
        assert!(sources.next(1).now_or_never().is_none());
    }
}
