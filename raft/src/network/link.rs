//! [`Links`]: the standing connections to each peer, which `keeper.rs` holds open in every Raft role.
//!
//! An election, a new leader's appends and forwarded requests therefore need no dial, and go on while names
//! do not resolve, certificates have expired or a firewall admits no new connection.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::frame::Purpose;
use super::session::Session;

/// The standing connections to all members.
#[derive(Default)]
pub(crate) struct Links {
    peers: Mutex<BTreeMap<u64, Arc<PeerLinks>>>,
}

impl Links {
    /// Returns the links to `peer`, which must be or have been a member.
    pub(crate) fn to(&self, peer: u64) -> Arc<PeerLinks> {
        self.peers.lock().entry(peer).or_default().clone()
    }

    /// Ends the pause between the failed dials to `peer`, which has just connected to this member.
    pub(crate) fn redial(&self, peer: u64) {
        if let Some(links) = self.peers.lock().get(&peer) {
            for (_, link) in links.all() {
                link.redial.notify_one();
            }
        }
    }

    /// Drops the links to a removed member.
    pub(crate) fn forget(&self, peer: u64) {
        self.peers.lock().remove(&peer);
    }
}

/// The standing connections to one peer, one for each purpose.
#[derive(Default)]
pub(crate) struct PeerLinks {
    pub(crate) append: Arc<Link>,
    pub(crate) heartbeat: Arc<Link>,
    pub(crate) forward: Arc<Link>,
    pub(crate) reports: Arc<Link>,
}

impl PeerLinks {
    /// Returns each link with its purpose.
    pub(crate) fn all(&self) -> [(Purpose, &Arc<Link>); 4] {
        [
            (Purpose::Incarnations, &self.reports),
            (Purpose::Append, &self.append),
            (Purpose::Heartbeat, &self.heartbeat),
            (Purpose::Forward, &self.forward),
        ]
    }

    /// Whether this member could lead the peer: it can send it entries and heartbeats.
    pub(crate) fn can_lead(&self) -> bool {
        self.append.session().is_some() && self.heartbeat.session().is_some()
    }
}

/// The connection to one peer for one purpose.
#[derive(Default)]
pub(crate) struct Link {
    /// The session, while its connection is neither closed nor silent.
    pub(super) working: watch::Sender<Option<Arc<Session>>>,
    pub(super) redial: Notify,
}

impl Link {
    /// Returns the session, if the connection works.
    pub(crate) fn session(&self) -> Option<Arc<Session>> {
        self.working.borrow().clone().filter(|session| !session.is_closed())
    }

    /// Waits until the connection works, and returns its session.
    pub(crate) async fn wait(&self) -> Arc<Session> {
        let mut changes = self.working.subscribe();
        loop {
            if let Some(session) = self.session() {
                return session;
            }
            // The sender is a field of `self`, so the channel stays open.
            drop(changes.changed().await);
        }
    }

    /// Like [`Self::wait`], but returns an error after `bound`.
    pub(crate) async fn wait_within(&self, bound: Duration) -> io::Result<Arc<Session>> {
        let session = tokio::time::timeout(bound, self.wait()).await;
        session.map_err(|_| io::Error::new(io::ErrorKind::NotConnected, "there is no connection to the peer"))
    }
}
