//! The task that stays in contact with every peer. It exchanges incarnation and health reports, keeps the directory's
//! list of connected peers current, and admits a member that started empty or was restored.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use kelson_proto::peer;
use kelson_storage::feature_level::FeatureLevel;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use crate::codec::invalid;
use crate::health::{EXCHANGE_EVERY, ReportExtension};
use crate::network::connection::{CLUSTER_ID_MISMATCH, Connection, PeerContext};
use crate::network::frame::{Kind, Purpose};
use crate::state_machine::Raft;

/// Keeps this member and its peers informed of each other.
pub(crate) struct Gossip {
    pub(crate) context: Arc<PeerContext>,
    pub(crate) raft: Raft,
    pub(crate) election_timeout: Duration,
}

impl Gossip {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        tokio::join!(biased; self.follow_membership(), self.admit());
    }

    /// Runs one exchange for each peer, as peers are added and removed.
    async fn follow_membership(&self) {
        let directory = &self.context.directory;
        let (mut server, mut heard) = (self.raft.server_metrics(), directory.watch_heard());
        let mut running = BTreeMap::<u64, AbortHandle>::new();
        let mut exchanges = FuturesUnordered::new();
        loop {
            server.borrow_and_update();
            heard.mark_unchanged();
            let members = directory.members();
            running.retain(|id, exchange| {
                let stays = members.get_node(id).is_some();
                if !stays {
                    exchange.abort();
                    directory.disconnected(*id);
                    directory.statuses.discard(*id);
                    self.context.health.forget(*id);
                }
                stays
            });
            for (&id, _) in members.nodes().filter(|(id, _)| **id != self.context.id) {
                running.entry(id).or_insert_with(|| {
                    let (exchange, handle) = abortable(self.exchange(id));
                    exchanges.push(exchange);
                    handle
                });
            }
            tokio::select! {
                biased;
                changed = server.changed() => if changed.is_err() { return },
                _ = heard.changed() => {}
                Some(_) = exchanges.next() => {}
            }
        }
    }

    /// Admits this member once it would form a quorum with voters that have no record of it.
    ///
    /// Any one voter may be the only one with a record, so each gets an election timeout to respond first. A joiner
    /// needs as many as a voter would, because it may have been promoted before it lost its data.
    async fn admit(&self) {
        let (guard, directory) = (&self.context.amnesia, &self.context.directory);
        let (mut server, mut heard) = (self.raft.server_metrics(), directory.watch_heard());
        let mut contacts = guard.contacts();
        let mut deadline = None;
        while !guard.is_admitted() {
            server.borrow_and_update();
            heard.mark_unchanged();
            // openraft reports the membership shortly after it starts, and a joiner hears it from a peer.
            let voters: Vec<u64> = directory.members().voter_ids().collect();
            if !voters.is_empty() {
                let deadline = *deadline.get_or_insert_with(|| Instant::now() + self.election_timeout);
                let others: Vec<&u64> = voters.iter().filter(|id| **id != self.context.id).collect();
                let tried = contacts.borrow_and_update();
                let cleared = others.iter().filter(|id| tried.get(id) == Some(&true)).count();
                let has_waited = others.iter().all(|id| tried.contains_key(id)) || Instant::now() >= deadline;
                if has_waited && cleared >= others.len().div_ceil(2) {
                    return guard.admit();
                }
            }
            let wake = deadline.filter(|deadline| *deadline > Instant::now());
            tokio::select! {
                biased;
                changed = server.changed() => if changed.is_err() { return },
                _ = heard.changed() => {}
                _ = contacts.changed() => {}
                () = tokio::time::sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
            }
        }
    }

    async fn exchange(&self, peer: u64) {
        let guard = &self.context.amnesia;
        let (mut is_logged, mut logged_contact) = (false, None);
        loop {
            let began = Instant::now();
            let connected = Connection::connect(&self.context, peer, Purpose::Incarnations).await;
            self.log_contact(peer, &connected, &mut logged_contact);
            let exchanged = async { self.exchange_on(connected?, peer).await };
            if let Err(error) = exchanged.await {
                guard.unreachable(peer);
                let (id, peer) = (peer, format!("{peer:x}"));
                let label = || self.context.directory.label(id);
                if self.context.directory.disconnected(id) {
                    self.context.metrics.peer(id).disconnections.add(1);
                    tracing::warn!(remote_peer_id = peer, remote_peer = label(), %error, "peer became inactive");
                }
                if !guard.is_admitted() && !std::mem::replace(&mut is_logged, true) {
                    tracing::info!(
                        remote_peer_id = peer,
                        remote_peer = label(),
                        %error,
                        "{}",
                        if guard.is_empty() {
                            "the data directory is empty; waiting for a quorum to confirm that this member is new"
                        } else {
                            "the data directory was restored; waiting for a quorum that has no record of a later run"
                        }
                    );
                }
                tracing::debug!(remote_peer_id = peer, %error, "cannot exchange incarnation reports");
            }
            // Counted from the dial, so that a connection that has lasted is replaced immediately. That is how a
            // removed member learns of its removal.
            let interval = if guard.is_admitted() {
                EXCHANGE_EVERY
            } else {
                self.election_timeout / 10
            };
            tokio::time::sleep_until(began + interval).await;
        }
    }

    /// Logs in etcd's words whether `peer` accepts this member, unless `logged` already says so. Bitnami's start script
    /// waits for one of these lines, also on a follower, which makes no other connection to most peers.
    fn log_contact(&self, peer: u64, connected: &io::Result<Connection>, logged: &mut Option<bool>) {
        let is_accepted = match connected {
            Ok(_) => Some(true),
            Err(error) => (error.to_string() == CLUSTER_ID_MISMATCH).then_some(false),
        };
        if std::mem::replace(logged, is_accepted) == is_accepted {
            return;
        }
        let (remote_peer_id, remote_peer) = (format!("{peer:x}"), self.context.directory.label(peer));
        match is_accepted {
            Some(true) => tracing::info!(
                remote_peer_id,
                remote_peer,
                "established TCP streaming connection with remote peer"
            ),
            Some(false) => tracing::warn!(
                remote_peer_id,
                remote_peer,
                error = CLUSTER_ID_MISMATCH,
                "request sent was ignored by remote peer due to cluster ID mismatch"
            ),
            None => {}
        }
    }

    /// Exchanges reports until the connection fails. With a peer of release 0.1.0 there is only the hello.
    async fn exchange_on(&self, mut connection: Connection, peer: u64) -> io::Result<()> {
        let (guard, statuses) = (&self.context.amnesia, &self.context.directory.statuses);
        let health = &self.context.health;
        if connection.feature_level_max == FeatureLevel::One.number() {
            statuses.discard(peer);
            // That release does not dial for reports, so its direction is assumed to work.
            health.responded(peer, None, Duration::ZERO);
            health.requested(peer, None);
            return Ok(());
        }
        let mut changes = health.changes();
        let mut is_first = true;
        loop {
            // Nothing is due between two exchanges, so whatever the read returns ends the connection.
            let pause = async {
                if std::mem::take(&mut is_first) {
                    guard.admitted().await;
                } else {
                    drop(tokio::time::timeout(EXCHANGE_EVERY, changes.changed()).await);
                }
            };
            tokio::select! {
                biased;
                frame = connection.reader.require() => {
                    return Err(invalid(format!("unexpected {:?} frame", frame?.kind)));
                }
                () = pause => {}
            }
            let expected = statuses.applied_anywhere();
            let (kind, began) = (Kind::IncarnationReport, Instant::now());
            let own = ReportExtension {
                health: Some(health.report()),
            };
            connection
                .writer
                .put_extended(kind, &guard.report_for(peer), &own);
            let response = connection.response(self.context.reply_timeout).await?;
            let (report, extension): (peer::IncarnationReport, ReportExtension) = response.extended(kind)?;
            health.responded(peer, extension.health, began.elapsed());
            let met = guard.meet_again(peer, &report, self.election_timeout / 10);
            met.await.map_err(invalid)?;
            statuses.record(peer, &report, expected);
        }
    }
}
