//! Refuses the peers whose release is [too old](super::release).
//!
//! A refusal carries neither `removed` nor an incarnation report, so it never stops that peer. The member
//! keeps dialing, and accepts the peer once it has been upgraded. The hello of a member without ids is not
//! checked, so that an older member that is being forced sees its running peers.

use kelson_proto::peer;

use super::connection::PeerContext;
use super::release::OlderPeer;

impl PeerContext {
    /// Refuses the sender of `hello`, a member of this cluster, if its release is too old. The refusal is
    /// logged once for each peer.
    pub(crate) fn check_release_of(&self, hello: &peer::Hello) -> Result<(), OlderPeer> {
        let (peer, directory) = (hello.from, &self.directory);
        let label = |id| format!("member {}", directory.name(id).unwrap_or_else(|| format!("{id:x}")));
        let Some(refusal) = OlderPeer::that_sent(hello) else {
            return Ok(());
        };
        let refusal = OlderPeer { peer: label(peer), own: label(self.id), ..refusal };
        let members = directory.members();
        let mut logged = directory.older_peers.lock();
        logged.retain(|id| *id == peer || members.get_node(id).is_some());
        if logged.insert(peer) {
            let remote_peer_id = format!("{peer:x}");
            tracing::error!(remote_peer_id, %refusal, "refused a peer whose release is too old");
        }
        drop(logged);
        directory.statuses.discard(peer);
        Err(refusal)
    }
}
