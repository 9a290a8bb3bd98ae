//! Passes appends to openraft no faster than the disk has space for their entries, which
//! [`crate::space::intake`] decides.

use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::Mutex;

use super::PeerService;
use crate::codec::payload_bytes;
use crate::metrics::InFlight;
use crate::type_config::TypeConfig;

type Request = AppendEntriesRequest<TypeConfig>;

impl PeerService {
    /// Appends the entries of `request`, and waits for disk space first if necessary.
    ///
    /// The appends of one connection share the lock `order`. It is fair, so no append overtakes one that
    /// waits. An append that overtook would find its predecessor missing from the log, and be refused as a
    /// conflict.
    pub(super) async fn append_within_disk_space(
        &self,
        request: Request,
        order: &Mutex<()>,
    ) -> Result<AppendResult<TypeConfig>, RaftError<TypeConfig>> {
        let turn = order.lock().await;
        let bytes = request.entries.iter().map(|entry| payload_bytes(entry).len() as u64).sum();
        // The guard lives until the append has ended. A measurement of the disk can miss these bytes until
        // then, and would grant their space a second time.
        let _admitted = match self.intake.try_take(bytes) {
            Some(admitted) => admitted,
            None => {
                // The health report counts this wait as a paced append.
                let _waiting = InFlight::new(&self.context.health.paced_appends);
                self.intake.take(bytes).await
            }
        };
        // The lock is released before the wait for the fsync, so that the following appends can share that
        // fsync. The order still holds, because one task polls all appends of a connection. No `await` may
        // come between these two lines.
        drop(turn);
        self.raft.append_entries(request).await
    }
}
