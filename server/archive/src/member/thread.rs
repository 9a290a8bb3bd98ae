//! [`ArchiveThread`]: runs the archiver on a runtime of its own. Its TLS and checksums then take no time from
//! consensus, and a directory that hangs takes no thread of the member's blocking pool.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kelson_raft::node::Node;
use kelson_raft::runtime::executor::Executor;
use kelson_shared::config::archive::Location;
use kelson_storage::disk::owner;
use kelson_storage::error::Fault;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::unarchived::Unarchived;
use super::{ArchiveMetrics, Archiver, Memory, Options, Task};
use crate::client::User;
use crate::object_bucket::ObjectBucket;

/// Most threads that compress, export and access a directory. Each kind of work waits for its own call, so
/// few are needed.
const BLOCKING_THREADS_MAX: usize = 8;

/// Pause after the client could not be set up.
const SETUP_PAUSE: Duration = Duration::from_secs(60);

/// The file in the data directory that has the archiver's [`Memory`].
const MEMORY_FILE: &str = "member/archived";

/// The running archiver. Dropping it stops the archiver immediately.
pub struct ArchiveThread {
    stop: CancellationToken,
    _abort: DropGuard,
    ended: oneshot::Receiver<()>,
}

impl ArchiveThread {
    /// Starts archiving to `location`. `spared` are the directories of the member's own files.
    pub fn start(
        node: Node,
        location: Location,
        (data_dir, spared): (&Path, Vec<PathBuf>),
        options: Options,
        metrics: Arc<ArchiveMetrics>,
        faults: mpsc::UnboundedSender<Fault>,
    ) -> io::Result<Self> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().thread_name("kelson-archive").max_blocking_threads(BLOCKING_THREADS_MAX);
        let (stop, abort) = (CancellationToken::new(), CancellationToken::new());
        let (stopped, aborted) = (stop.clone(), abort.clone());
        let (ending, ended) = oneshot::channel::<()>();
        metrics.begin();
        let memory_file = data_dir.join(MEMORY_FILE);
        let unarchived = Unarchived::new(data_dir, node.reader().keyring());
        let archive = async move {
            let bucket = loop {
                match ObjectBucket::open(&location, User::Member, spared.clone()) {
                    Ok(bucket) => break Arc::new(bucket),
                    Err(error) => {
                        tracing::error!(url = %location, %error, "cannot set up the archive's client");
                        metrics.failed(Task::SetUp, &error.to_string());
                        stopped.run_until_cancelled(tokio::time::sleep(SETUP_PAUSE)).await?;
                    }
                }
            };
            if let Some(remark) = bucket.ignored_credentials() {
                tracing::warn!(remark, "some of the archive's credentials have no effect");
            }
            let memory = memory_in(memory_file, &location, unarchived);
            let archiver =
                Archiver::new((node, Executor::default()), bucket, options, memory, metrics, faults);
            archiver.run(stopped.cancelled()).await;
            Some(())
        };
        let run = move || match runtime.build() {
            Ok(runtime) => {
                runtime.block_on(aborted.run_until_cancelled(archive));
                // A call to a directory that hangs is not waited for.
                runtime.shutdown_background();
                drop(ending);
            }
            Err(error) => tracing::error!(%error, "cannot start the archive's runtime"),
        };
        std::thread::Builder::new().name("kelson-archive".to_owned()).spawn(run)?;
        Ok(Self { stop, _abort: abort.drop_guard(), ended })
    }

    /// Uploads the last changes and stops. If the bucket is down, it keeps them on disk instead.
    pub async fn finish(self) {
        self.stop.cancel();
        // The sender is dropped, and never sends.
        let _ = self.ended.await;
    }
}

/// Returns the memory in `file`. It is not synced, so that it costs the WAL's disk nothing: its loss can only
/// cost a new timeline.
fn memory_in(file: PathBuf, location: &Location, unarchived: Unarchived) -> Memory {
    let saved = fs::read(&file).unwrap_or_default();
    let write = move |bytes: &[u8]| {
        let staged = file.with_extension("tmp");
        let mut options = fs::File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        owner::prepare_file(&staged);
        options.open(&staged)?.write_all(bytes)?;
        fs::rename(&staged, &file)
    };
    let has_failed = std::sync::atomic::AtomicBool::new(false);
    let save = move |bytes: Vec<u8>| {
        let written = write(&bytes);
        let had_failed = has_failed.swap(written.is_err(), std::sync::atomic::Ordering::Relaxed);
        if let (Err(error), false) = (written, had_failed) {
            tracing::warn!(%error, file = MEMORY_FILE, "cannot record where the archive ends; a crash can begin a new timeline");
        }
    };
    Memory { url: location.to_string(), saved, save: Arc::new(save), unarchived: Some(unarchived) }
}
