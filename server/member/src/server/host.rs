//! [`Host`]: what a member runs in. Everything that concerns the whole process goes through it, so that a
//! member inside another program leaves that program's signals and service manager alone.

use std::sync::{Arc, mpsc};

use kelson_raft::node::Node;
use kelson_shared::base::signals::Signals;
use kelson_storage::limits::WAL_SEGMENT_BYTES;
use parking_lot::Mutex;
use tracing::{error, info};

use super::systemd;

/// Maximum size of an embedded member's WAL segments. Startup fills the first segment, an eighth of this,
/// with zeros.
const EMBEDDED_WAL_SEGMENT_BYTES: u64 = 16 << 20;

/// What a member runs in.
pub enum Host {
    /// The member is the process: signals stop it, and systemd learns when it is ready.
    Process(Signals),
    /// The member is part of another program, which stops it by dropping its future and halting its node.
    Embedded {
        /// Receives the node as soon as it runs.
        node: Arc<Mutex<Option<Node>>>,
        /// Receives `Ok` once the member serves clients.
        ready: mpsc::SyncSender<Result<(), String>>,
    },
}

impl Host {
    /// Resolves with the name of the next signal that requests a graceful shutdown.
    pub(super) async fn stop_signal(&mut self) -> &'static str {
        match self {
            Self::Process(signals) => signals.next().await,
            Self::Embedded { .. } => std::future::pending().await,
        }
    }

    /// Returns the maximum size of a WAL segment, in bytes.
    pub(super) fn wal_segment_bytes(&self) -> u64 {
        match self {
            Self::Process(_) => WAL_SEGMENT_BYTES,
            Self::Embedded { .. } => EMBEDDED_WAL_SEGMENT_BYTES,
        }
    }

    /// Reports that the member's Raft node runs.
    pub(super) fn node_started(&self, started: &Node) {
        if let Self::Embedded { node, .. } = self {
            *node.lock() = Some(started.clone());
        }
    }

    /// Reports that the member's node has stopped, so that nothing keeps its database open.
    pub(super) fn node_stopped(&self) {
        if let Self::Embedded { node, .. } = self {
            *node.lock() = None;
        }
    }

    /// Reports that the member serves clients.
    pub(super) fn ready(&self) {
        match self {
            Self::Process(_) => notify_systemd(),
            // The receiver is gone if it has timed out.
            Self::Embedded { ready, .. } => drop(ready.try_send(Ok(()))),
        }
    }
}

fn notify_systemd() {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else {
        return;
    };
    info!("notifying init daemon");
    match systemd::ready(&socket) {
        Ok(()) => info!("successfully notified init daemon"),
        Err(error) => error!(%error, "failed to notify systemd for readiness"),
    }
}
