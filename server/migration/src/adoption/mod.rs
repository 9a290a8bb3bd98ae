//! Adoption: a member that starts on etcd's data directory converts it in place.
//!
//! 1. `source.rs` locks and verifies etcd's files, and `members.rs` finds the members in them.
//! 2. The logs of a cluster's members end at different entries, and one member's data may be damaged. So they
//!    wait for each other (`wait.rs`). A single member does not wait, and neither do the members of a fresh
//!    restore.
//! 3. Each stages its data (`convert.rs`), from etcd's database or from a shadow's copy (`from_shadow.rs`),
//!    and brings it to the end of the most recent log (`entries.rs`). `decide.rs` compares the results. A
//!    member whose result is not the chosen one starts empty, and receives a snapshot.
//! 4. `swap.rs` renames etcd's directory to `member.etcd`, and installs the new one.
//!
//! Nothing is written before step 3. The rename of etcd's directory is the commit point: after a crash, the
//! next startup begins again if it has not happened, and finishes the installation if it has.

mod convert;
mod decide;
mod entries;
pub mod etcd_peer;
mod force;
mod from_shadow;
mod members;
mod source;
pub(super) mod swap;
mod wait;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kelson_raft::network::transport::Transport;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::config::Config;
use kelson_shared::config::limits::minimum_ttl;
use kelson_shared::data::data_dir;
use kelson_storage::error::Fault;
use tracing::{info, warn};

pub use self::convert::adopted;
use self::convert::{Conversion, Start};
pub use self::force::responds_at;
pub use self::source::Source;
use self::swap::Swap;
use super::unusable;

/// The warning for an etcd that has keys that an adoption leaves behind.
pub const V2_KEYS: &str = "etcd's v2 store has keys, which are not converted; move them to the v3 API first";

/// Receives the URLs of each member that an adoption waits for, and the reason. It is not called if etcd has
/// auth enabled.
pub(crate) type OnWait<'f> = &'f (dyn Fn(Vec<(String, String)>) + Sync);

/// Whether an adoption has kept etcd's files in the data directory. It blocks.
pub fn has_kept_files(config: &Config) -> bool {
    config.data_dir.join(swap::KEPT).is_dir()
}

/// Whether an adoption has left the member that it was building. It blocks.
pub fn is_staged(config: &Config) -> bool {
    Swap::new(&config.data_dir, config.wal_dir.as_deref()).is_ok_and(|swap| swap.staging.member.exists())
}

/// Finishes an adoption that was interrupted after its commit point. It blocks.
pub fn finish(config: &Config) -> Result<(), Fault> {
    Swap::new(&config.data_dir, config.wal_dir.as_deref())?.resume()
}

/// Converts etcd's data directory, which can take until all other members run Kelson too. It may be
/// cancelled at any time if the process then exits.
pub async fn adopt(config: &Config, transport: &dyn Transport, on_wait: OnWait<'_>) -> Result<(), Fault> {
    let (database, wal) = etcd_paths(config);
    if !config.membership.force_new_cluster {
        kelson_raft::offline::forced_mark(Arc::new(config.disk()), &config.data_dir).remove()?;
    }
    let copy = config.clone();
    let open = move || check_paths(&copy).and_then(|()| Source::open(&database, &wal));
    let source = blocking(config, open).await?;
    let summary = source.summary();
    info!(
        "local-member-id" = format_args!("{:x}", summary.member_id),
        "cluster-id" = format_args!("{:x}", summary.cluster_id),
        "database-index" = summary.applied.index,
        "last-index" = summary.end.index,
        "last-term" = summary.end.term,
        restored = summary.is_restored,
        "found etcd's data in the data directory"
    );
    if source.has_v2_keys {
        warn!("{V2_KEYS}");
    }
    let is_restored = summary.is_restored;
    let is_alone = source.members.list().len() == 1 || config.membership.force_new_cluster;
    let swap = Swap::new(&config.data_dir, config.wal_dir.as_deref())?;
    let conversion = Arc::new(Conversion {
        _lock: swap.staging.lock()?,
        source,
        swap,
        shadow_dir: config.shadow_dir.clone(),
        lease_ttl_min: minimum_ttl(config.cluster.election_timeout),
    });
    let own = conversion.clone();
    let converted = if is_restored {
        blocking(config, move || own.install(Start::Restored)).await
    } else if is_alone {
        force::refuse_live_cluster(config, transport, &own.source).await?;
        blocking(config, move || own.run_alone()).await
    } else {
        wait::with_peers(config, transport, &own, on_wait).await
    };
    converted.inspect_err(|_| conversion.swap.abandon())
}

/// Returns the paths of etcd's database and WAL.
pub fn etcd_paths(config: &Config) -> (PathBuf, PathBuf) {
    let member = config.data_dir.join("member");
    let wal = config.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
    (member.join("snap").join("db"), wal)
}

/// Refuses a layout of etcd's directories that cannot be adopted. It blocks.
pub fn check_paths(config: &Config) -> Result<(), Fault> {
    Swap::new(&config.data_dir, config.wal_dir.as_deref())?.check_paths()?;
    let (database, wal) = etcd_paths(config);
    check_wal_dir(&database, &config.data_dir.join("member").join("wal"), &wal)
}

/// Refuses a `--wal-dir` with a log from before the database was restored. `inside` is the default WAL
/// directory. The ids do not reveal such a log, because a restore with the same flags derives the same ones.
/// It blocks.
fn check_wal_dir(database: &Path, inside: &Path, wal: &Path) -> Result<(), Fault> {
    if inside.canonicalize().ok() != wal.canonicalize().ok() && source::is_restored(database, inside) {
        let remedy = data_dir::misplaced_log_remedy(inside, wal);
        return Err(unusable(wal, format!("this is not the log of the restored database: {remedy}")));
    }
    if data_dir::has_log(wal).map_err(|what| unusable(wal, what))? {
        let what = "it has Kelson's log, which does not belong to etcd's database in the data directory; move its \
                    files away, except those that etcd or etcdutl wrote with that database";
        return Err(unusable(wal, what));
    }
    Ok(())
}

/// Runs `work` off the runtime, which serves the metrics and the peers meanwhile.
async fn blocking<T: Send + 'static>(
    config: &Config,
    work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    let done = spawn_blocking(work).await;
    done.map_err(|_| unusable(&config.data_dir, "the adoption was interrupted"))?
}
