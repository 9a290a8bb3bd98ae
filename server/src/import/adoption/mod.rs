//! Adoption: a member that starts on etcd's data directory converts it in place.
//!
//! 1. `source.rs` locks and verifies etcd's files. `tail.rs` decodes the log entries that its database lacks.
//! 2. The logs of a cluster's members end at different entries, so they cannot each convert their own. They wait
//!    for each other (`wait.rs`), and `decide.rs` picks the one with the most recent log. It converts its data,
//!    and the others then start empty and receive its snapshot. A single member does not wait, and neither do the
//!    members of a fresh restore, whose data is equal.
//! 3. `convert.rs` builds the new member directory, renames etcd's to `member.etcd`, and installs the new one.
//!
//! Nothing is written before step 3. The rename of etcd's directory is the commit point: after a crash, the next
//! startup begins again if it has not happened, and finishes the installation if it has.

mod convert;
mod decide;
mod force;
mod source;
mod tail;
mod wait;

use std::path::Path;
use std::sync::Arc;

use kelson_raft::network::transport::Transport;
use kelson_storage::error::Fault;
use tracing::info;

use self::convert::Conversion;
pub(crate) use self::convert::adopted_position;
use self::decide::Role;
use self::source::Source;
use super::unusable;
use crate::config::Config;
use crate::data_dir::{self, is_bbolt};
use crate::lease::minimum_ttl;

/// Converts the data directory if it is etcd's, which can take until all other members run Kelson too. It may be
/// cancelled at any time if the process then exits.
pub(crate) async fn adopt(config: &Config, transport: &dyn Transport) -> Result<(), Fault> {
    let member = config.data_dir.join("member");
    let database = member.join("snap").join("db");
    // The claim of the data directory reports a failed lookup.
    if !is_bbolt(&database).unwrap_or(false) {
        return Conversion::resume(&config.data_dir, config.wal_dir.as_deref());
    }
    let conversion = Conversion::new(&config.data_dir, config.wal_dir.as_deref())?;
    conversion.check_paths()?;
    let wal = config.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
    let open = move || {
        check_wal_dir(&database, &member.join("wal"), &wal)?;
        Source::open(&database, &wal)
    };
    let source = Arc::new(blocking(config, open).await?);
    let summary = source.summary();
    if !summary.is_restored {
        conversion.check_first()?;
    }
    info!(
        "local-member-id" = format_args!("{:x}", summary.member_id),
        "cluster-id" = format_args!("{:x}", summary.cluster_id),
        "database-index" = summary.applied.index,
        "last-index" = summary.end.index,
        "last-term" = summary.end.term,
        restored = summary.is_restored,
        "found etcd's data in the data directory"
    );
    let lease_ttl_min = minimum_ttl(config.cluster.election_timeout);
    let convert = |role| {
        let source = source.clone();
        blocking(config, move || conversion.run(&source, role, lease_ttl_min))
    };
    if summary.is_restored {
        convert(Role::Restored).await
    } else if source.members.len() == 1 || config.membership.force_new_cluster {
        force::refuse_live_cluster(config, transport, &source).await?;
        convert(Role::Source).await
    } else {
        wait::for_peers(config, transport, &source, convert).await
    }
}

/// Refuses a `--wal-dir` with a log from before the database was restored. `inside` is the default WAL directory.
/// The ids do not reveal such a log, because a restore with the same flags derives the same ones. It blocks.
fn check_wal_dir(database: &Path, inside: &Path, wal: &Path) -> Result<(), Fault> {
    if inside.canonicalize().ok() != wal.canonicalize().ok() && source::is_restored(database, inside) {
        let remedy = data_dir::misplaced_log_remedy(inside, wal);
        return Err(unusable(
            wal,
            format!("this is not the log of the restored database: {remedy}"),
        ));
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
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_| unusable(&config.data_dir, "the adoption was interrupted"))?
}
