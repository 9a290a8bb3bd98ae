//! [`Bulletin`]: a small message of the server that travels with the reports that members exchange once a
//! second.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

/// State that the server shares with its peers without the log. It flows without a leader.
///
/// Both methods run on the consensus thread, and must not block.
pub trait Bulletin: Send + Sync {
    /// Returns this member's current message.
    fn compose(&self) -> Bytes;

    /// Takes the message of `peer`, which is empty if it has sent none. If it came in a response,
    /// `requested_at` is the time at which the request was sent.
    fn receive(&self, peer: u64, message: Bytes, requested_at: Option<Instant>);
}

/// Holds the server's [`Bulletin`], which is set after the node has started.
#[derive(Default)]
pub(crate) struct BulletinSlot {
    bulletin: OnceLock<Arc<dyn Bulletin>>,
    /// Wakes the exchanges with all peers, for a message that should not wait for the next one.
    pub(crate) urgent: Notify,
}

impl BulletinSlot {
    /// Sets the bulletin. A second call changes nothing.
    pub(crate) fn set(&self, bulletin: Arc<dyn Bulletin>) {
        self.bulletin.get_or_init(|| bulletin);
        self.urgent.notify_waiters();
    }

    /// Returns the message to send, or `None` if no bulletin is set.
    pub(crate) fn compose(&self) -> Option<Bytes> {
        Some(self.bulletin.get()?.compose())
    }

    /// Passes the message of `peer` to [`Bulletin::receive`].
    pub(crate) fn receive(&self, peer: u64, message: Option<Bytes>, requested_at: Option<Instant>) {
        if let Some(bulletin) = self.bulletin.get() {
            bulletin.receive(peer, message.unwrap_or_default(), requested_at);
        }
    }
}
