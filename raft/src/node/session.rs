//! [`SessionStart`]: chooses the session number in the ids of this process's commands.
//!
//! A command's id must never repeat, or apply would drop a new command as a duplicate, or deliver an old
//! command's outcome to its caller. The session is normally the incarnation number, which the WAL increments
//! at every start. But a member that is restored from a copy of its data directory repeats the numbers of the
//! runs after that copy, and the cluster's log may hold commands with those numbers.
//!
//! So no command is proposed until this member has applied everything that was committed before it started,
//! and has chosen a number above all of its sessions in the applied state.

use std::sync::Arc;

use kelson_storage::mutant;
use kelson_storage::store::StoreReader;
use tokio::sync::watch;

use crate::election::leadership::Leadership;
use crate::error::ReadIndexError;
use crate::forward::Forwarder;
use crate::log::LogStorage;

/// The task that opens the forwarder for proposals.
pub(crate) struct SessionStart {
    pub(crate) id: u64,
    /// The number of this process lifetime, durable in the WAL.
    pub(crate) incarnation: u64,
    pub(crate) log: LogStorage,
    pub(crate) store: StoreReader,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) leadership: watch::Receiver<Leadership>,
}

impl SessionStart {
    /// Runs until the session has begun or the node stops.
    pub(crate) async fn run(mut self) {
        // Mutant: the incarnation is the session, whatever the log holds.
        if mutant!("restore-reuses-session") {
            return self.forwarder.begin_session(self.incarnation);
        }
        loop {
            if self.leadership.wait_for(|now| now.leader != 0).await.is_err() {
                return;
            }
            match self.forwarder.read_index().await {
                Ok(()) => break,
                Err(ReadIndexError::Stopped) => return,
                Err(ReadIndexError::Timeout | ReadIndexError::LeaderChanged) => {}
            }
        }
        let session = self.incarnation.max(self.store.newest_session(self.id) + 1);
        // The number must be durable before a command carries it. After a crash, the next process could
        // otherwise choose the same number while that command is still uncommitted. The log thread reports
        // its own failure.
        if session == self.incarnation || self.log.save_incarnation(session).await.is_ok() {
            self.forwarder.begin_session(session);
        }
    }
}
