//! [`Conversion`]: builds Kelson's member directory from etcd's, under a temporary name. All calls block.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kelson_raft::import::LogStart;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use kelson_storage::tables::Tables;
use serde_json::{Value, json};
use tracing::{info, warn};

use super::from_shadow;
use super::source::Source;
use super::swap::Swap;
use crate::data::data_dir::Identity;
use crate::data::import::replay::{Replay, import_warning};

/// The file in `member` that records what the cluster has adopted.
const ADOPTED: &str = "adopted";

/// Size of the page cache with which an empty database is created.
const CACHE_BYTES: usize = 1024 * 1024;

/// What a member starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// The data of a fresh restore, which every other member has too.
    Restored,
    /// The data that it has staged, which is at `end` and has the rolling hash `state`.
    Own { end: LogPosition, state: u64 },
    /// No data. The cluster has adopted a log that ended at `end`, and sends a snapshot.
    Empty { end: LogPosition, state: Option<u64> },
}

/// An adoption in progress.
pub(super) struct Conversion {
    pub source: Source,
    pub swap: Swap,
    /// `--shadow-dir`.
    pub shadow_dir: Option<PathBuf>,
    /// A lease that the log grants gets at least this many seconds, as in etcd.
    pub lease_ttl_min: i64,
    /// Keeps other imports out of the data directory.
    pub _lock: File,
}

impl Conversion {
    /// Stages this member's data, with as much of its log as is known to precede `end`.
    pub(super) fn replay_own_log(&self, end: LogPosition) -> Result<Replay, Fault> {
        let (source, summary, staging) = (&self.source, self.source.summary(), &self.swap.staging);
        let last = if summary.end == end {
            end.index
        } else {
            summary.committed
        };
        // etcd may have run since an earlier attempt, so nothing of that is reused.
        staging.begin()?;
        if let Some(path) = &self.shadow_dir {
            match from_shadow::take(source, path, &staging.database(), last, self.lease_ttl_min) {
                Ok(replay) => {
                    info!(revision = replay.reader.revision(), "took over the shadow's copy");
                    return Ok(replay);
                }
                Err(fault) => warn!(reason = %fault, "ignoring the shadow's copy"),
            }
            staging.begin()?;
        }
        info!(bytes = source.database.bytes(), "converting etcd's database");
        let (database, ttl) = (staging.database(), self.lease_ttl_min);
        let mut replay = Replay::import(&source.database, summary.applied, &database, ttl, &mut |_| ())?;
        source.for_each_after(summary.applied.index, |position, payload| {
            if position.index > last {
                return Ok(());
            }
            let command = replay.command_of(payload, source.is_before_3_6());
            replay.apply(
                position,
                command.map_err(|doubt| source.refusal(position.index, doubt.text()))?,
            )
        })?;
        Ok(replay)
    }

    /// Converts the data of a member that asks no other.
    pub(super) fn run_alone(&self) -> Result<(), Fault> {
        let end = self.source.summary().end;
        let (_, state) = self
            .replay_own_log(end)?
            .start_cluster(self.source.start_at(end))?;
        self.install(Start::Own { end, state })
    }

    /// Completes the staged directory, and puts it in the place of etcd's.
    pub(super) fn install(&self, start: Start) -> Result<(), Fault> {
        let (summary, staging) = (self.source.summary(), &self.swap.staging);
        let log_start = |after: LogPosition| LogStart {
            after,
            term: summary.term.max(after.term),
        };
        let log_start = match start {
            Start::Restored => {
                info!(bytes = self.source.database.bytes(), "converting etcd's database");
                staging.begin()?;
                let import = self.source.start_at(summary.applied);
                import_warning(&self.source.database, &staging.database(), import, &mut |_| ())?;
                Some(log_start(summary.end))
            }
            Start::Own { end, state } => {
                self.record(end, Some(state))?;
                Some(log_start(end))
            }
            Start::Empty { end, state } => {
                info!("another member has converted etcd's data; this one starts empty and receives it");
                staging.begin()?;
                self.record(end, state)?;
                drop(Tables::open(
                    Arc::new(RealDisk::new()),
                    &staging.database(),
                    CACHE_BYTES,
                )?);
                None
            }
        };
        let identity = Identity {
            member_id: summary.member_id,
            cluster_id: summary.cluster_id,
        };
        staging.complete(identity, log_start)?;
        self.swap.commit()
    }

    /// Stores what was adopted, for the members that have yet to ask for it.
    fn record(&self, end: LogPosition, state: Option<u64>) -> Result<(), Fault> {
        let path = self.swap.staging.member.join(ADOPTED);
        let write = |mut file: File| {
            writeln!(
                file,
                "{}",
                json!({ "term": end.term, "index": end.index, "state": state })
            )?;
            file.sync_all()
        };
        File::create(&path)
            .and_then(write)
            .map_err(|error| Fault::io("write", &path, error))
    }
}

/// Returns the end of the etcd log that this member's cluster has adopted, and the rolling hash there if it is known.
/// Returns `None` if it has adopted none.
pub(crate) fn adopted(data_dir: &Path) -> Result<Option<(LogPosition, Option<u64>)>, Fault> {
    let path = data_dir.join("member").join(ADOPTED);
    let record: Value = match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_default(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Fault::io("read", &path, error)),
    };
    let (term, index) = record["term"]
        .as_u64()
        .zip(record["index"].as_u64())
        .ok_or_else(|| {
            Fault::damaged(
                &path,
                0,
                "it holds no log position; delete it if all members have left etcd",
            )
        })?;
    Ok(Some((LogPosition { term, index }, record["state"].as_u64())))
}
