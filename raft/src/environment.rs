//! [`Environment`]: the disk, network and executor that a node runs on. A simulation replaces all three.

use std::sync::Arc;

use kelson_storage::background::IndexFilePolicy;
use kelson_storage::disk::Disk;
use kelson_storage::limits::WAL_SEGMENT_BYTES;
use kelson_storage::revision::LogPosition;

use crate::network::transport::Transport;
use crate::runtime::executor::Executor;

/// The external dependencies of a node. The clock is not among them: it is tokio's, which a simulation
/// pauses.
#[derive(Clone)]
pub struct Environment {
    /// The file system that holds the data directory.
    pub disk: Arc<dyn Disk>,
    /// The transport for peer connections.
    pub transport: Arc<dyn Transport>,
    /// The executor for tasks, threads and blocking calls.
    pub executor: Executor,
    /// An optional observer of every applied entry.
    pub observer: Option<Arc<dyn Observer>>,
    /// Maximum size of a WAL segment, in bytes; those of a short log have an eighth of it. A simulation uses
    /// a small one to exercise many segments.
    pub wal_segment_bytes: u64,
    /// When to write the index to a file, which saves the next startup from reading every row.
    pub index_files: IndexFilePolicy,
}

/// Observes a member's applied entries, for external checkers. It is called on the apply task and must not
/// block.
pub trait Observer: Send + Sync + 'static {
    /// Reports that the entry at `at` has been applied, with the store's resulting rolling hash.
    fn applied(&self, at: LogPosition, rolling_hash: u64);
}

impl Environment {
    /// Returns the production environment: `disk` and `transport`, with the operating system's threads.
    pub fn real(disk: Arc<dyn Disk>, transport: Arc<dyn Transport>) -> Self {
        Self {
            disk,
            transport,
            executor: Executor::default(),
            observer: None,
            wal_segment_bytes: WAL_SEGMENT_BYTES,
            index_files: IndexFilePolicy::default(),
        }
    }
}
