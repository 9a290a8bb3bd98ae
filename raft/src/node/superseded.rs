//! Notices that a read replica is *superseded*: another cluster has taken the place of its voters.
//!
//! A snapshot has no members, so the voters that were restored from one do not know the replica, and never
//! dial it. To the replica that would look like a partition, during which it serves its last state. But the
//! operator has discarded that state.
//!
//! The replica still dials its peers' URLs. It is superseded if both of these hold:
//!
//! * The member at one of those URLs has a quorum, and does not list the replica. That covers a restore with
//!   a new cluster ID and with the same one, and voters that run on copies from before the replica was added.
//!   If a quorum of another history does list the replica, the replica stops (`amnesia/verdict.rs`).
//! * The replica hears from no leader. One that still follows its leader has only met an unrelated cluster at
//!   the address of a dead peer.
//!
//! The file `member/superseded` keeps the finding through a restart, after which the other cluster may be
//! unreachable. The finding ends when the replica hears from a leader again, as when the restore is undone.
//! The replica keeps running, because its data may be the only copy of the writes after the backup.

use std::sync::Arc;

use kelson_storage::disk::SmallFile;
use kelson_storage::error::Fault;
use tokio::sync::watch;

use super::Node;
use crate::config::NodeConfig;
use crate::environment::Environment;
use crate::network::connection::PeerContext;
use crate::runtime::executor::{Blocked, Executor, Tasks};
use crate::type_config::voters_of;

/// Election timeouts for which the replica waits for its leader once it has met another cluster. It is less
/// than the three after which a member that starts without a leader begins to serve.
const LEADER_WAIT_ELECTION_TIMEOUTS: u32 = 2;

impl Node {
    /// Whether this is a read replica whose voters were replaced by another cluster, as by a restore. Its
    /// data is then of a discarded history, and must not be served.
    pub fn is_superseded(&self) -> bool {
        self.inner.superseded.as_ref().is_some_and(|superseded| *superseded.borrow())
    }

    /// Returns a receiver of [`Node::is_superseded`]; `None` if this member runs without `--replica`.
    pub fn superseded_changes(&self) -> Option<watch::Receiver<bool>> {
        self.inner.superseded.clone()
    }
}

/// Starts the check if this member runs with `--replica`, and returns a receiver of whether it is superseded.
pub(super) async fn start(
    environment: &Environment,
    config: &NodeConfig,
    context: &Arc<PeerContext>,
    tasks: &Tasks,
) -> Result<Option<watch::Receiver<bool>>, Blocked> {
    if !config.has_replica_flag {
        return Ok(None);
    }
    let file = SmallFile::new(environment.disk.clone(), config.data_dir.join("member").join("superseded"));
    let executor = environment.executor.clone();
    let (was_superseded, file) = executor.blocking(move || Ok((file.read()?.is_some(), file))).await?;
    let (state, receiver) = watch::channel(was_superseded);
    tasks.spawn(SupersededCheck { context: context.clone(), executor, file, state }.run());
    Ok(Some(receiver))
}

/// The task that decides whether a replica is superseded.
struct SupersededCheck {
    context: Arc<PeerContext>,
    executor: Executor,
    /// Exists while the replica is superseded.
    file: SmallFile,
    state: watch::Sender<bool>,
}

impl SupersededCheck {
    /// Runs until the node stops.
    async fn run(self) {
        loop {
            if !*self.state.borrow() {
                self.met_successor().await;
                self.state.send_replace(true);
                self.save(|file| file.replace(b"")).await;
            }
            tracing::error!(
                "another cluster has replaced the voters of this replica, as after a restore; refusing reads and \
                 watches; `kelson snapshot save --allow-stale` still saves its data; see docs/sites.md"
            );
            self.context.directory.leader_heard().await;
            self.state.send_replace(false);
            self.save(SmallFile::remove).await;
            tracing::info!("this replica follows a leader again, serving reads and watches");
        }
    }

    /// Waits until the conditions of this module hold.
    async fn met_successor(&self) {
        let PeerContext { id, amnesia, directory, health, .. } = &*self.context;
        let wait = LEADER_WAIT_ELECTION_TIMEOUTS * health.election_timeout;
        loop {
            directory.unlisted.notified().await;
            let has_leader = tokio::time::timeout(wait, directory.leader_heard()).await.is_ok();
            // A member with `--replica` may have been promoted, or may be joining without any data yet.
            let is_voter = voters_of(&directory.members()).any(|voter| voter == *id);
            if !has_leader && !is_voter && !amnesia.is_empty() {
                return;
            }
        }
    }

    /// Applies `change` to the file. A failure does not stop the replica, which decides again at its next
    /// contact with either cluster.
    async fn save(&self, change: fn(&SmallFile) -> Result<(), Fault>) {
        let file = self.file.clone();
        if let Err(error) = self.executor.blocking(move || change(&file)).await {
            tracing::warn!(%error, "cannot record whether this replica is superseded");
        }
    }
}
