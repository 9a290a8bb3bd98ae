//! [`Member`]: the interface through which the HTTP endpoints query the member, during startup and after it.

use futures::FutureExt;
use futures::future::BoxFuture;
use kelson_raft::health::DiskPart;
use kelson_raft::node::Node;
use kelson_shared::base::metrics_text::Text;
use kelson_shared::base::version::STORAGE_VERSION;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::{AlarmKind, Range};
use kelson_storage::store::StoreReader;
use kelson_storage::sys::budget;

use crate::api::services::downgrade;
use crate::frontend::metrics;
use crate::watch::WatchHub;

/// A member, as far as its health is concerned. Texts of errors are what etcd's client errors print as.
pub(crate) trait Member: Send + Sync + 'static {
    /// Active alarms of the whole cluster.
    fn alarms(&self) -> Vec<AlarmKind>;
    /// Whether a leader is known.
    fn has_leader(&self) -> bool;
    /// Whether the member neither votes nor serves as a replica.
    fn is_learner(&self) -> bool;
    /// Reads from the member's own state.
    fn serializable_read(&self) -> Result<(), String>;
    /// Reads what a quorum agrees is current; ends at the request timeout. Fails while the member's disk is
    /// stalled.
    fn linearizable_read(&self) -> BoxFuture<'_, Result<(), String>>;
    /// `major.minor.0` that all members speak, once it is decided.
    fn cluster_version(&self) -> Option<String>;
    /// The storage version, which is the target's once the member is ready for a downgrade.
    fn storage_version(&self) -> &'static str {
        STORAGE_VERSION
    }
    /// Writes the member's own metrics.
    fn metrics(&self, text: &mut Text);
}

/// A member that has not come so far that it could be asked.
pub(crate) struct Starting;

const STARTING: &str = "etcdserver: server is starting";

impl Member for Starting {
    fn alarms(&self) -> Vec<AlarmKind> {
        Vec::new()
    }
    fn has_leader(&self) -> bool {
        false
    }
    fn is_learner(&self) -> bool {
        false
    }
    fn serializable_read(&self) -> Result<(), String> {
        Err(STARTING.to_owned())
    }
    fn linearizable_read(&self) -> BoxFuture<'_, Result<(), String>> {
        futures::future::ready(Err(STARTING.to_owned())).boxed()
    }
    fn cluster_version(&self) -> Option<String> {
        None
    }
    fn metrics(&self, _: &mut Text) {}
}

/// A running member.
pub(crate) struct Running {
    /// The Raft participant.
    pub node: Node,
    /// Its watch hub.
    pub watch_hub: WatchHub,
    /// What its metrics say about its configuration.
    pub facts: metrics::Facts,
}

impl Member for Running {
    fn alarms(&self) -> Vec<AlarmKind> {
        self.node.reader().alarms().into_iter().map(|(_, kind)| kind).collect()
    }

    fn has_leader(&self) -> bool {
        self.node.status().leader != 0
    }

    fn is_learner(&self) -> bool {
        let serves_as_replica = self.node.has_replica_flag() && !self.node.is_superseded();
        let refuses_clients = self.node.status().is_learner && !serves_as_replica;
        // A rolling update must not take a voter that is still catching up for one that counts towards the
        // quorum.
        refuses_clients || self.node.joining_voters().contains(&self.node.id())
    }

    fn serializable_read(&self) -> Result<(), String> {
        read_one(self.node.reader())
    }

    fn linearizable_read(&self) -> BoxFuture<'_, Result<(), String>> {
        let read = async {
            // A read can succeed on a stalled disk, as long as no write waits to be applied.
            disk_progress(&self.node)?;
            entry_delivery(&self.node)?;
            let read = self.node.read_index().await;
            // A stall that was detected during the wait explains a timeout.
            disk_progress(&self.node)?;
            read.map_err(|error| ClientError::from(error).text().to_owned())?;
            read_one(self.node.reader())
        };
        read.boxed()
    }

    fn cluster_version(&self) -> Option<String> {
        downgrade::cluster_version(self.node.reader())
    }

    fn storage_version(&self) -> &'static str {
        downgrade::storage_version(self.node.reader())
    }

    fn metrics(&self, text: &mut Text) {
        metrics::member(text, &self.node, &self.watch_hub, &self.facts);
    }
}

/// Fails while the member's WAL or database makes no progress, or the WAL of a peer that the quorum needs.
fn disk_progress(node: &Node) -> Result<(), String> {
    let Some(stall) = node.health(node.id()).and_then(|health| health.stall) else {
        return match node.stalled_quorum_member() {
            Some(peer) => {
                Err(format!("disk stalled: the quorum needs member {peer:x}, whose WAL makes no progress"))
            }
            None => Ok(()),
        };
    };
    let part = if stall.part == DiskPart::Wal { "WAL" } else { "database" };
    let seconds = stall.duration.as_secs();
    Err(format!("disk stalled: the {part} has made no progress for {seconds} s"))
}

/// Fails while the member reports that it has stepped down because large messages between it and a quorum are
/// lost. The large writes that it forwards are likely to vanish too, although a read succeeds.
fn entry_delivery(node: &Node) -> Result<(), String> {
    match node.health(node.id()).is_some_and(|health| health.cannot_send_entries) {
        true => {
            Err("cannot send entries: heartbeats passed between it and a quorum, and writes did not"
                .to_owned())
        }
        false => Ok(()),
    }
}

/// The read behind every check: the first key of all, without its value.
fn read_one(reader: &StoreReader) -> Result<(), String> {
    let first_key = Range {
        key: bytes::Bytes::from_static(&[0]),
        range_end: bytes::Bytes::from_static(&[0]),
        limit: 1,
        keys_only: true,
        ..Range::default()
    };
    // The first key can lie behind millions of deleted ones. A scan that passes many of them shows just as
    // well that reads work.
    match budget::without_waiting(|| reader.view().range(&first_key)) {
        Ok(Err(error)) => Err(format!("etcdserver: {error}")),
        Ok(Ok(_)) | Err(_) => Ok(()),
    }
}
