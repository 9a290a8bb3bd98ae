//! Inbound RPCs: accepts peer connections, and serves each in its own task.
//!
//! Nothing reaches openraft before the hello has passed the checks of cluster id, member id, protocol version
//! and lost state. The hello's purpose then selects the handler: [`raft`] for appends and votes, [`snapshot`]
//! for snapshots, and [`forward`] for requests to the leader. State hashes and incarnation reports are served
//! here. [`validate`] decodes and checks the requests.

mod forward;
mod raft;
mod snapshot;
pub(crate) mod validate;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use kelson_proto::peer;
use kelson_storage::disk::Disk;
use openraft::async_runtime::WatchReceiver;

use crate::codec::invalid;
use crate::election::evidence::LeaderEvidence;
use crate::election::vote_lease::VoteLease;
use crate::leader::batcher::Batcher;
use crate::leader::read_index::LeaderReads;
use crate::leader::service::LeaderServiceSlot;
use crate::metrics::PeerMetrics;
use crate::network::connection::PeerContext;
use crate::network::frame::{FrameReader, FrameWriter, Kind, PROTOCOL_VERSION, Purpose};
use crate::network::transport::{Listener, Reader, Writer};
use crate::replication::waiting_peers::WaitingPeers;
use crate::runtime::executor::{Executor, Tasks};
use crate::state_machine::Raft;
use crate::state_machine::hashes::StateHashes;

/// The state that the handlers of inbound connections share.
pub(crate) struct PeerService {
    pub(crate) context: Arc<PeerContext>,
    pub(crate) raft: Raft,
    pub(crate) batcher: Arc<Batcher>,
    pub(crate) reads: Arc<LeaderReads>,
    pub(crate) waiting_peers: Arc<WaitingPeers>,
    pub(crate) leader_service: LeaderServiceSlot,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) executor: Executor,
    /// The directory in which received snapshots are assembled.
    pub(crate) snapshot_directory: PathBuf,
    /// Where the handlers record the leader's messages and broken connections.
    pub(crate) evidence: Arc<LeaderEvidence>,
    pub(crate) vote_lease: VoteLease,
    /// This member's state hashes at its newest positions.
    pub(crate) hashes: Arc<StateHashes>,
}

impl PeerService {
    /// Accepts connections and spawns a task for each, until the node stops.
    pub(crate) async fn listen(self: Arc<Self>, mut listener: Box<dyn Listener>, tasks: Tasks) {
        loop {
            match listener.accept().await {
                Ok((reader, writer)) => {
                    let service = self.clone();
                    tasks.spawn(async move {
                        if let Err(error) = service.serve(reader, writer).await {
                            tracing::debug!(%error, "peer connection ended");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a peer connection");
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                }
            }
        }
    }

    async fn serve(&self, reader: Reader, writer: Writer) -> io::Result<()> {
        let mut reader = FrameReader::new(reader);
        let mut writer = FrameWriter::new(writer);
        let hello = tokio::time::timeout(self.context.hello_timeout, reader.require())
            .await
            .map_err(|_| {
                io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the peer's hello")
            })??;
        let (hello, report) = hello.hello()?;
        let (refusal, own_report) = match self.refusal(&hello) {
            Some(refusal) => (Some(refusal), None),
            None => {
                let refusal = self.check_incarnations(&hello, report.as_ref()).await.err();
                (
                    refusal,
                    report.map(|_| self.context.amnesia.report_for(hello.from)),
                )
            }
        };
        let answer = peer::Hello {
            cluster_id: self.context.cluster_id,
            from: self.context.id,
            to: hello.from,
            version: PROTOCOL_VERSION,
            purpose: hello.purpose,
            refusal: refusal.clone().unwrap_or_default(),
        };
        writer.put_hello(&answer, own_report);
        writer.flush_within(self.context.reply_timeout).await?;
        if let Some(refusal) = refusal {
            kelson_storage::cover!("peer_refused");
            tracing::warn!(from = format!("{:x}", hello.from), refusal, "refused a peer");
            return Ok(());
        }
        let peer = self.metrics_of(hello.from);
        reader.count_for(peer.clone());
        writer.count_for(peer.clone());
        match Purpose::of(hello.purpose) {
            Some(purpose @ (Purpose::Append | Purpose::Heartbeat)) => {
                let mut replicates = false;
                let ended = self
                    .serve_raft(hello.from, purpose, reader, writer, &mut replicates)
                    .await;
                // The end of a connection that only carried votes says nothing about the leader.
                if replicates {
                    self.evidence.connection_lost(hello.from);
                }
                ended
            }
            Some(Purpose::Snapshot) => self.serve_snapshots(reader, writer, &peer).await,
            Some(Purpose::Forward) => self.serve_forward(hello.from, reader, writer).await,
            Some(Purpose::Agreement) => self.serve_agreement(reader, writer).await,
            Some(Purpose::Incarnations) => self.serve_incarnations(hello.from, reader, writer).await,
            None => Err(invalid(format!(
                "connection for unknown purpose {}",
                hello.purpose
            ))),
        }
    }

    /// Checks that neither end has lost state, and that this member is admitted unless the connection only serves to
    /// find that out. The error is the refusal.
    async fn check_incarnations(
        &self,
        hello: &peer::Hello,
        report: Option<&peer::IncarnationReport>,
    ) -> Result<(), String> {
        let guard = &self.context.amnesia;
        guard.meet(hello.from, report).await?;
        if Purpose::of(hello.purpose) == Some(Purpose::Incarnations) {
            return Ok(());
        }
        // While a cluster is being bootstrapped, admission is moments away.
        tokio::time::timeout(self.context.redial_after, guard.admitted())
            .await
            .map_err(|_| {
                "this member started empty, and no quorum has confirmed yet that it is new".to_owned()
            })
    }

    async fn serve_incarnations(
        &self,
        peer: u64,
        mut reader: FrameReader,
        mut writer: FrameWriter,
    ) -> io::Result<()> {
        let guard = &self.context.amnesia;
        while let Some(frame) = reader.next().await? {
            let met = guard
                .meet(peer, Some(&frame.expect(Kind::IncarnationReport)?))
                .await;
            writer.put(Kind::IncarnationReport, &guard.report_for(peer));
            writer.flush_within(self.context.reply_timeout).await?;
            met.map_err(invalid)?;
        }
        Ok(())
    }

    /// Members alone are remembered: whoever knows the cluster's id can say hello under any number of names.
    fn metrics_of(&self, id: u64) -> Arc<PeerMetrics> {
        let metrics = self.raft.server_metrics();
        let is_member = metrics
            .borrow_watched()
            .membership_config
            .membership()
            .get_node(&id)
            .is_some();
        if is_member {
            self.context.metrics.peer(id)
        } else {
            Arc::default()
        }
    }

    fn refusal(&self, hello: &peer::Hello) -> Option<String> {
        if hello.cluster_id != self.context.cluster_id {
            Some("cluster ID mismatch".to_owned())
        } else if hello.to != self.context.id {
            Some("member ID mismatch".to_owned())
        } else if hello.version != PROTOCOL_VERSION {
            Some(format!(
                "protocol version {} is not {PROTOCOL_VERSION}",
                hello.version
            ))
        } else {
            None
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
