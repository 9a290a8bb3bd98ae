//! The task that exchanges incarnation reports with every peer, and admits a member that started empty.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_proto::peer;
use tokio::time::Instant;

use crate::codec::invalid;
use crate::leader::read_index::MembershipNow;
use crate::network::connection::{Connection, PeerContext};
use crate::network::frame::{Kind, Purpose};

/// Time between two exchanges with one peer. A peer's view of this member's progress lags by up to this much.
const EXCHANGE_EVERY: Duration = Duration::from_secs(1);

/// Keeps this member and its peers informed of each other's incarnations.
pub(crate) struct Gossip {
    pub(crate) context: Arc<PeerContext>,
    pub(crate) membership: MembershipNow,
    pub(crate) election_timeout: Duration,
}

impl Gossip {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        // openraft reports the membership shortly after it starts.
        let membership = loop {
            let membership = (self.membership)();
            if membership.voter_ids().next().is_some() {
                break membership;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        };
        let peers = membership.nodes().filter(|(id, _)| **id != self.context.id);
        let exchanges: FuturesUnordered<_> = peers.map(|(id, node)| self.exchange(*id, &node.urls)).collect();
        let voters = membership
            .voter_ids()
            .filter(|id| *id != self.context.id)
            .collect();
        tokio::join!(biased; exchanges.count(), self.admit(voters));
    }

    /// Admits this member once it forms a quorum with peers that have no record of it.
    ///
    /// Any one peer may be the only one with a record, so every peer gets an election timeout to respond first.
    async fn admit(&self, others: Vec<u64>) {
        let guard = &self.context.amnesia;
        if guard.is_admitted() {
            return;
        }
        let mut contacts = guard.contacts();
        let all_tried = contacts.wait_for(|contacts| others.iter().all(|id| contacts.contains_key(id)));
        // After the timeout, the peers that have not responded count as unreachable.
        drop(tokio::time::timeout(self.election_timeout, all_tried).await);
        let needed = others.len().div_ceil(2);
        let is_quorum = contacts.wait_for(|contacts| {
            let cleared = others.iter().filter(|id| contacts.get(id) == Some(&true));
            cleared.count() >= needed
        });
        if is_quorum.await.is_ok() {
            guard.admit();
        }
    }

    async fn exchange(&self, peer: u64, urls: &[String]) {
        let guard = &self.context.amnesia;
        let mut is_logged = false;
        loop {
            if let Err(error) = self.exchange_on_one_connection(peer, urls).await {
                guard.unreachable(peer);
                let peer = format!("{peer:x}");
                if !guard.is_admitted() && !std::mem::replace(&mut is_logged, true) {
                    tracing::info!(
                        remote_peer_id = peer,
                        %error,
                        "the data directory is empty; waiting for a quorum to confirm that this member is new"
                    );
                }
                tracing::debug!(remote_peer_id = peer, %error, "cannot exchange incarnation reports");
            }
            let pause = if guard.is_admitted() {
                EXCHANGE_EVERY
            } else {
                self.election_timeout / 10
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Exchanges reports until the connection fails. A peer of release 6d19d9b closes it after the hello.
    async fn exchange_on_one_connection(&self, peer: u64, urls: &[String]) -> io::Result<()> {
        let guard = &self.context.amnesia;
        let mut connection = Connection::connect(&self.context, peer, urls, Purpose::Incarnations).await?;
        // An idle connection is not a sign of life for the `active_peers` metric.
        connection.stop_counting();
        guard.admitted().await;
        loop {
            let next = Instant::now() + EXCHANGE_EVERY;
            let (kind, timeout) = (Kind::IncarnationReport, self.context.reply_timeout);
            let report: peer::IncarnationReport = connection
                .call(kind, &guard.report_for(peer), kind, timeout)
                .await?;
            guard.meet(peer, Some(&report)).await.map_err(invalid)?;
            tokio::time::sleep_until(next).await;
        }
    }
}
