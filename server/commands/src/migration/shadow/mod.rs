//! `kelson shadow`: follows a running etcd member, replays its log into a Kelson store, and compares the two.
//!
//! `copy.rs` loads a snapshot, `follow.rs` replays what `log.rs` reads, and `events.rs` and `hashes.rs`
//! compare. They block on one thread, and call etcd through `client.rs`. The main thread runs the connection,
//! the signals and `metrics.rs`. `supervise.rs` decides what follows an interruption.
//!
//! A shadow tests Kelson's apply and storage, but not its Raft or its reads. Leases and alarms are compared
//! only through their effect on keys. It calls Status, Snapshot, Watch, HashKV, Range and Authenticate, and
//! only reads etcd's directory. After its first copy, it needs only half of the initial disk space.
//!
//! It takes a new snapshot when it cannot follow the log:
//!
//! * etcd has deleted the entries that it needs, has received a snapshot from the leader, or was restored.
//! * Its own files are corrupt.
//! * etcd 3.4 has set a password, which its log holds without the hash, or etcd has stored a role in another
//!   way than Kelson.
//! * It has guessed wrong about a request that only some releases of etcd permit.

mod client;
mod copy;
mod events;
mod follow;
mod hashes;
mod log;
mod metrics;
mod options;
mod outcome;
mod supervise;

use std::sync::Arc;

use anyhow::Context;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::base::signals::Signals;
use kelson_storage::disk::owner;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::client::Etcd;
use self::metrics::{Metrics, Phase};
use self::options::Options;
pub use self::options::Shadow;
pub use self::outcome::{EVENTS_VARIABLE, Event};
use crate::common::output::CommandError;

pub fn run(arguments: &Shadow) -> Result<(), CommandError> {
    let options = Options::of(arguments)?;
    // If root runs the command, new files get the same owner as the existing copy.
    if let Ok(copy_metadata) = options.data_dir.join("copy").symlink_metadata() {
        owner::follow(&copy_metadata);
    }
    let runtime = Runtime::new()?;
    let stop = CancellationToken::new();
    let metrics = Arc::new(Metrics::default());
    let etcd = Etcd::new(&options.access, runtime.handle().clone(), stop.clone())?;
    runtime.block_on(async {
        let mut signals = Signals::listen().context("cannot handle signals")?;
        let mut listeners = JoinSet::new();
        for url in &options.metrics_urls {
            listeners.spawn(metrics::serve(metrics::bind(url).await?, metrics.clone()));
        }
        let supervisor_metrics = metrics.clone();
        let mut supervisor = spawn_blocking(move || supervise::run(&options, etcd, &supervisor_metrics));
        let join_result = tokio::select! {
            join_result = &mut supervisor => join_result,
            _ = signals.next() => {
                stop.cancel();
                // An unfinished copy is worthless, and its conversion cannot be interrupted.
                if metrics.lock().phase == Phase::Copying {
                    return Ok(());
                }
                supervisor.await
            }
        };
        // The outer error is the failure of the thread. The inner result is the supervisor's own.
        join_result.map_err(anyhow::Error::msg)?
    })
}
