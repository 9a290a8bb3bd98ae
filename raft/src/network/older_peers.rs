//! [`OlderPeers`]: refuses the peers whose release is [too old](super::release).
//!
//! The hellos of 0.4.0 to 0.9.0 look like that of 0.10.0, so such a peer is recognized only by its first
//! report. Its connections are then closed, and its hellos are refused until it has restarted. The frames
//! that pass before are harmless, because those releases follow the same rules of Raft.

use std::collections::BTreeMap;

use kelson_proto::peer;
use tokio::sync::watch;

use super::connection::PeerContext;
use super::peer_status::RELEASE_CHARS_MAX;
use super::release::{OlderPeer, announced, is_too_old};

/// The process that was last refused, for each member.
#[derive(Default)]
pub(crate) struct OlderPeers(watch::Sender<BTreeMap<u64, Refused>>);

struct Refused {
    /// Of the process's incarnation; `None` if it reports none.
    nonce: Option<u64>,
    release: String,
}

fn nonce_of(report: Option<&peer::IncarnationReport>) -> Option<u64> {
    Some(report?.own.last()?.nonce)
}

impl Refused {
    fn has_sent(&self, hello: &peer::Hello) -> bool {
        self.nonce.is_some() && self.nonce == nonce_of(hello.incarnations.as_ref())
    }
}

impl OlderPeers {
    /// Resolves once the process that has sent `hello` is refused.
    pub(crate) async fn refused(&self, hello: &peer::Hello) {
        let mut peers = self.0.subscribe();
        // The sender is a field of `self`, so the channel stays open.
        drop(peers.wait_for(|peers| peers.get(&hello.from).is_some_and(|old| old.has_sent(hello))).await);
    }
}

impl PeerContext {
    /// Refuses the sender of `hello`, a member of this cluster, if its release is known to be too old.
    pub(crate) fn check_release_of(&self, hello: &peer::Hello) -> Result<(), OlderPeer> {
        let release = match self.directory.older_peers.0.borrow().get(&hello.from) {
            Some(old) if old.has_sent(hello) => old.release.clone(),
            _ => announced(hello).to_owned(),
        };
        self.check_release(hello.from, &release, hello.incarnations.as_ref())
    }

    /// Refuses the process of `peer` that has sent `report`, if `release` is too old. The refusal is logged
    /// once for each peer and release.
    pub(crate) fn check_release(
        &self,
        peer: u64,
        release: &str,
        report: Option<&peer::IncarnationReport>,
    ) -> Result<(), OlderPeer> {
        if !is_too_old(release) {
            return Ok(());
        }
        let release: String = release.chars().take(RELEASE_CHARS_MAX).collect();
        let directory = &self.directory;
        let label = |id| format!("member {}", directory.name(id).unwrap_or_else(|| format!("{id:x}")));
        let refusal = OlderPeer {
            cluster_id: self.cluster_id,
            release: release.clone(),
            peer: label(peer),
            own: label(self.id),
        };
        let (members, nonce) = (directory.members(), nonce_of(report));
        let mut before = None;
        directory.older_peers.0.send_modify(|peers| {
            before = peers.insert(peer, Refused { nonce, release });
            peers.retain(|id, _| *id == peer || members.get_node(id).is_some());
        });
        if before.is_none_or(|before| before.release != refusal.release) {
            let remote_peer_id = format!("{peer:x}");
            tracing::error!(remote_peer_id, %refusal, "refused a peer whose release is too old");
        }
        directory.statuses.discard(peer);
        Err(refusal)
    }
}
