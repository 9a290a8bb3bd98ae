//! Inbound RPCs: accepts peer connections, and serves each in its own task.
//!
//! Nothing reaches openraft before the hello has passed the checks of cluster id, member id, protocol
//! version, removal, release and lost state. The hello's purpose then selects the handler: [`raft`] for
//! appends and votes, [`heartbeat`] for heartbeats, [`snapshot`] for snapshots, [`forward`] for requests to
//! the leader, and [`members`] for membership changes and joining members. State hashes and incarnation
//! reports are served here. [`room`] makes appends wait for disk space. [`validate`] decodes and checks the
//! requests.

mod forward;
mod heartbeat;
mod members;
mod raft;
mod revoked;
mod room;
mod snapshot;
pub(crate) mod validate;

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use kelson_proto::peer;
use kelson_storage::disk::Disk;
use kelson_storage::error::Fault;
use kelson_storage::mutant;
use kelson_storage::store::StoreReader;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::amnesia::Exchange;
use crate::codec::invalid;
use crate::election::evidence::LeaderEvidence;
use crate::election::vote_lease::VoteLease;
use crate::forward::Forwarder;
use crate::leader::batcher::Batcher;
use crate::leader::read_index::LeaderReads;
use crate::leader::service::LeaderServiceSlot;
use crate::membership::origin::ChangeOrigin;
use crate::metrics::PeerMetrics;
use crate::network::connection::{CLUSTER_ID_MISMATCH, PeerContext, own_hello};
use crate::network::frame::{FrameReader, FrameWriter, Kind, PROTOCOL_VERSION, Purpose};
use crate::network::http::first_frame;
use crate::network::inbound::Inbound;
use crate::network::transport::{Listener, Reader, Writer};
use crate::replication::waiting_peers::WaitingPeers;
use crate::runtime::executor::{Executor, Tasks};
use crate::space::intake::Intake;
use crate::state_machine::Raft;
use crate::state_machine::hashes::StateHashes;
use crate::type_config::{LogId, TypeConfig, Vote, position};

/// The state that the handlers of inbound connections share.
pub(crate) struct PeerService {
    pub(crate) context: Arc<PeerContext>,
    pub(crate) raft: Raft,
    pub(crate) batcher: Arc<Batcher>,
    pub(crate) reads: Arc<LeaderReads>,
    pub(crate) waiting_peers: Arc<WaitingPeers>,
    pub(crate) leader_service: LeaderServiceSlot,
    pub(crate) store: StoreReader,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) executor: Executor,
    /// The directory in which received snapshots are assembled.
    pub(crate) snapshot_directory: PathBuf,
    /// The number of snapshot transfers to this member that have begun.
    pub(crate) snapshots_begun: AtomicU64,
    pub(crate) intake: Arc<Intake>,
    /// Where the handlers record the leader's messages and broken connections.
    pub(crate) evidence: Arc<LeaderEvidence>,
    pub(crate) vote_lease: VoteLease,
    /// This member's state hashes at its newest positions.
    pub(crate) hashes: Arc<StateHashes>,
    pub(crate) changes: Arc<ChangeOrigin>,
    pub(crate) forwarder: Arc<Forwarder>,
    /// The newest accepted heartbeat, on its way to openraft.
    pub(crate) heartbeat: watch::Sender<Option<AppendEntriesRequest<TypeConfig>>>,
    /// The newest transfer to this member, on its way to openraft.
    pub(crate) transfer: watch::Sender<Option<TransferLeaderRequest<TypeConfig>>>,
}

/// Why a hello is refused.
enum Refusal {
    Logged(String),
    /// The cause is harmless, or was logged where it was found.
    Quiet(String),
}

impl From<String> for Refusal {
    fn from(text: String) -> Self {
        Self::Logged(text)
    }
}

impl PeerService {
    /// Accepts connections and spawns a task for each, until the node stops.
    pub(crate) async fn listen(self: Arc<Self>, mut listener: Box<dyn Listener>, tasks: Tasks) {
        let is_verified = listener.verifies_certificates();
        let context = self.context.clone();
        listener.on_revoked(Arc::new(move |halves| Box::pin(revoked::refuse(context.clone(), halves))));
        loop {
            match listener.accept().await {
                Ok(((reader, writer), source)) => {
                    let service = self.clone();
                    tasks.spawn(async move {
                        if let Err(error) = service.serve(reader, writer, source, is_verified).await {
                            tracing::debug!(%error, "peer connection ended");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a peer connection");
                    // The socket stays readable, so retrying immediately would spin.
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                }
            }
        }
    }

    /// Serves one connection. `is_verified` is whether the dialer has a certificate from the peer CA.
    async fn serve(
        &self,
        reader: Reader,
        writer: Writer,
        source: Option<IpAddr>,
        is_verified: bool,
    ) -> io::Result<()> {
        let began = Instant::now();
        let mut reader = FrameReader::new(reader);
        let mut writer = FrameWriter::new(writer);
        let hello = tokio::time::timeout(self.context.hello_timeout, first_frame(&mut reader, &mut writer))
            .await
            .map_err(|_| {
                io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the peer's hello")
            })??;
        let hello: peer::Hello = hello.expect(Kind::Hello)?;
        let mut answer = peer::Hello {
            cluster_id: self.context.cluster_id,
            from: self.context.id,
            to: hello.from,
            ..own_hello(hello.purpose)
        };
        // A peer that has guessed this address wrongly must leave no trace here. In particular, Bitnami's
        // start script would take the usual warning about the member ID to mean that this member was
        // replaced. Only a TLS handshake in which the dialer rejects this member's certificate is logged.
        let is_wrong_guess =
            hello.is_guess && (hello.cluster_id, hello.to) != (self.context.cluster_id, self.context.id);
        let refusal = if is_wrong_guess {
            Some(Refusal::Quiet("this address belongs to another member".to_owned()))
        } else {
            self.admit(&hello, began, &mut answer).await.err()
        };
        if let Some(Refusal::Quiet(text) | Refusal::Logged(text)) = &refusal {
            answer.refusal.clone_from(text);
        }
        answer.history = Some(self.context.history_for(hello.from));
        writer.put(Kind::Hello, &answer);
        writer.flush_within(self.context.reply_timeout).await?;
        if let Some(Refusal::Logged(refusal)) = &refusal {
            kelson_storage::cover!("peer_refused");
            let remote_peer = self.context.directory.label(hello.from);
            tracing::warn!(from = format!("{:x}", hello.from), remote_peer, refusal, "refused a peer");
        }
        if refusal.is_some() {
            return Ok(());
        }
        let peer = self.metrics_of(hello.from);
        reader.count_for(peer.clone());
        writer.count_for(peer.clone());
        reader.set_offloads(self.context.offloads);
        writer.set_offloads(self.context.offloads);
        let (from, purpose) = (hello.from, hello.purpose);
        let purpose = Purpose::of(purpose)
            .ok_or_else(|| invalid(format!("connection for unknown purpose {purpose}")))?;
        // The peer's URL may lead to an outdated address. A joining member has no ID yet.
        let is_identified = purpose != Purpose::Join;
        let _source =
            source.and_then(|address| is_identified.then(|| self.context.sources.add(from, address)));
        let standing = |reader, writer| {
            self.context.links.redial(from);
            Inbound::new(reader, writer, self.context.acknowledgement_ticks())
        };
        let serving = async {
            match purpose {
                Purpose::Append => self.serve_appends(standing(reader, writer)).await,
                Purpose::Heartbeat => self.serve_heartbeats(from, standing(reader, writer)).await,
                Purpose::Forward => self.serve_forward(from, standing(reader, writer)).await,
                Purpose::Incarnations => {
                    let inbound = standing(reader, writer);
                    self.serve_incarnations(from, &hello, began, inbound).await
                }
                Purpose::Snapshot => self.serve_snapshots(reader, writer, &peer).await,
                Purpose::Agreement => self.serve_agreement(reader, writer).await,
                Purpose::Members => self.serve_change(reader, writer).await,
                Purpose::Join => self.serve_join(reader, writer, is_verified).await,
            }
        };
        match purpose {
            // A member may have asked for its own removal, and a snapshot that has arrived is installed to
            // the end.
            Purpose::Members | Purpose::Join | Purpose::Snapshot => serving.await,
            _ => self.until_removed(&hello, serving).await,
        }
    }

    /// Checks a peer's hello, and completes the `answer`.
    async fn admit(
        &self,
        hello: &peer::Hello,
        began: Instant,
        answer: &mut peer::Hello,
    ) -> Result<(), Refusal> {
        let context = &self.context;
        let is_joining = Purpose::of(hello.purpose) == Some(Purpose::Join);
        if !is_joining {
            if hello.cluster_id != context.cluster_id {
                return Err(CLUSTER_ID_MISMATCH.to_owned().into());
            }
            // Both come before the check of the member id. A removed member may know only addresses that new
            // members have taken over, and a joiner that was replaced before its first contact hears only
            // from its successor's peers. An unknown id is accepted: a lagging member may not know its leader
            // yet. Mutant: a removed member is never told.
            if context.directory.is_removed(hello.from) && !mutant!("removal-not-reported") {
                kelson_storage::cover!("removed_member_refused");
                answer.removed = true;
                return Err(Fault::Removed.to_string().into());
            }
            context.directory.hear(hello).map_err(|error| error.to_string())?;
            if hello.to != context.id {
                // etcd's line, by which Bitnami's start script tells that this member has been replaced.
                tracing::warn!(
                    remote_peer_id = format!("{:x}", hello.from),
                    "ignored streaming request; ID mismatch"
                );
                return Err("member ID mismatch".to_owned().into());
            }
        }
        if hello.version != PROTOCOL_VERSION {
            return Err(format!("protocol version {} is not {PROTOCOL_VERSION}", hello.version).into());
        }
        if is_joining {
            return Ok(());
        }
        context.check_release_of(hello).map_err(|refusal| Refusal::Quiet(refusal.to_string()))?;
        let report =
            hello.incarnations.as_ref().ok_or_else(|| "the hello has no incarnation report".to_owned())?;
        let checked = self
            .check_incarnations(hello, context.request_of(hello.from, report, hello.history, began))
            .await;
        answer.incarnations = Some(context.amnesia.report_for(hello.from));
        checked?;
        context.directory.connected(hello.from, hello.feature_level_max);
        Ok(())
    }

    /// Runs `serving` until it ends, or the sender of `hello` is removed. The peer learns the cause when it
    /// reconnects.
    async fn until_removed(
        &self,
        hello: &peer::Hello,
        serving: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let peer = hello.from;
        let mut membership = self.changes.membership.clone();
        let removed = async {
            // The channel closes only when the node stops.
            drop(
                membership
                    .wait_for(|now| now.get_node(&peer).is_none() && self.context.directory.is_removed(peer))
                    .await,
            );
        };
        tokio::select! {
            biased;
            ended = serving => ended,
            () = removed => Ok(()),
        }
    }

    /// Checks that neither end has lost state, and that this member is admitted unless the connection only
    /// serves to find that out. The error is the refusal.
    async fn check_incarnations(&self, hello: &peer::Hello, exchange: Exchange<'_>) -> Result<(), String> {
        let guard = &self.context.amnesia;
        guard.check_peer(exchange).await?;
        if Purpose::of(hello.purpose) == Some(Purpose::Incarnations) {
            return Ok(());
        }
        // A member that is stopping never ends its hearing.
        drop(tokio::time::timeout(self.context.health.election_timeout, guard.heard()).await);
        // While a cluster is being bootstrapped, admission is moments away.
        tokio::time::timeout(self.context.redial_after, guard.admitted()).await.map_err(|_| {
            "this member started empty or was restored, and no quorum has admitted it yet".to_owned()
        })
    }

    async fn serve_incarnations(
        &self,
        peer: u64,
        hello: &peer::Hello,
        began: Instant,
        mut inbound: Inbound,
    ) -> io::Result<()> {
        let (guard, health) = (&self.context.amnesia, &self.context.health);
        loop {
            // Renewed with each report, since an abandoned replacement of this connection may have displaced
            // it.
            let _advertised = self.context.directory.advertises(peer, hello);
            let Some(frame) = inbound.next().await? else {
                return Ok(());
            };
            let report: peer::IncarnationReport = frame.expect(Kind::IncarnationReport)?;
            let exchange = self.context.request_of(peer, &report, report.history, began);
            let met = guard.check_peer_again(exchange, health.election_timeout / 10).await;
            health.requested(peer, report.health.unwrap_or_default());
            let directory = &self.context.directory;
            if met.is_ok() {
                directory.bulletin.receive(peer, report.bulletin, None);
            }
            let own = directory.statuses.describe(self.context.periodic_report_for(peer));
            inbound.writer.put(Kind::IncarnationReport, &own);
            inbound.writer.flush_within(self.context.reply_timeout).await?;
            met.map_err(invalid)?;
        }
    }

    /// Stops this member if `ids`, from the log of the leader of `vote`, contradict an entry that it has
    /// committed. openraft takes every id at a committed index for a match, so the member would keep its
    /// other history.
    fn check_history(&self, vote: &Vote, ids: impl IntoIterator<Item = LogId>) -> io::Result<()> {
        match self.vote_lease.vote_state.contradicted_commit(vote, ids) {
            Some(committed) => {
                let leader = vote.leader_id.voted_for;
                Err(invalid(self.context.amnesia.stop_ahead(leader, position(&committed))))
            }
            None => Ok(()),
        }
    }

    /// Members alone are remembered: whoever knows the cluster's id can say hello under any number of names.
    fn metrics_of(&self, id: u64) -> Arc<PeerMetrics> {
        if self.context.directory.members().get_node(&id).is_some() {
            self.context.metrics.peer(id)
        } else {
            Arc::default()
        }
    }

    async fn serve_agreement(&self, mut reader: FrameReader, mut writer: FrameWriter) -> io::Result<()> {
        while let Some(frame) = reader.next().await? {
            let request: peer::StateHashRequest = frame.expect(Kind::StateHash)?;
            writer.put(Kind::StateHashReply, &self.hashes.answer(&request));
            writer.flush_within(self.context.reply_timeout).await?;
        }
        Ok(())
    }
}
