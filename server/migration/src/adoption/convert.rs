//! [`Conversion`]: builds Kelson's member directory from etcd's, under a temporary name. All calls block.
//!
//! The conversion applies every entry after the database's `consistent_index`, also those after the saved
//! commit index, which can lag behind acknowledged writes. It skips lease checkpoints: whether a member's
//! database has them depends on its own flags, so the members would arrive at different states. The adoption
//! is refused if the entries include one of these:
//!
//! * a change of the members that the database lacks;
//! * a password in plain text, which etcd 3.4 logs;
//! * a transaction or a lease revocation that only some releases of etcd permit;
//! * a denied request during a NOSPACE alarm of etcd 3.4 or 3.5, which those releases may have executed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kelson_raft::import::LogStart;
use kelson_shared::data::data_dir::Identity;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::disk::owner;
use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use kelson_storage::tables::Tables;
use serde_json::{Value, json};
use tracing::{info, warn};

use super::from_shadow;
use super::source::Source;
use super::swap::Swap;
use crate::replay::{Replay, import_warning};

/// The file in `member` that records what the cluster has adopted.
const ADOPTED: &str = "adopted";

/// Size of the page cache with which an empty database is created.
const CACHE_BYTES: usize = 1024 * 1024;

/// What a member starts with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// The data of a fresh restore, which every other member has too.
    Restored,
    /// The data that it has staged, which is what the cluster adopts.
    Own(Adopted),
    /// No data. The cluster has adopted another member's, and sends a snapshot.
    Empty(Adopted),
}

/// What a cluster has adopted, as each member stores it for those that still have etcd's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Adopted {
    /// The end of the most recent etcd log.
    pub end: LogPosition,
    /// The rolling hash there; release 0.2.0 records none.
    pub state: Option<u64>,
    /// The end of each voter's etcd log, by member id; releases up to 0.3.0 record none.
    pub log_ends: BTreeMap<u64, LogPosition>,
}

impl Adopted {
    fn to_json(&self) -> Value {
        let position = |at: LogPosition| json!({ "term": at.term, "index": at.index });
        let log_ends = self.log_ends.iter().map(|(id, end)| (format!("{id:x}"), position(*end)));
        let mut record = position(self.end);
        record["state"] = self.state.into();
        record["log_ends"] = log_ends.collect();
        record
    }

    fn from_json(record: &Value) -> Option<Self> {
        let position = |value: &Value| {
            let (term, index) = value["term"].as_u64().zip(value["index"].as_u64())?;
            Some(LogPosition { term, index })
        };
        let log_ends = record["log_ends"].as_object().into_iter().flatten();
        let log_ends = log_ends.map(|(id, end)| u64::from_str_radix(id, 16).ok().zip(position(end)));
        Some(Self {
            end: position(record)?,
            state: record["state"].as_u64(),
            log_ends: log_ends.collect::<Option<_>>()?,
        })
    }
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
        let last = if summary.end == end { end.index } else { summary.committed };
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
            replay.apply(position, command.map_err(|doubt| source.refusal(position.index, doubt.text()))?)
        })?;
        Ok(replay)
    }

    /// Converts the data of a member that asks no other.
    pub(super) fn run_alone(&self) -> Result<(), Fault> {
        let end = self.source.summary().end;
        let (_, state) = self.replay_own_log(end)?.start_cluster(self.source.start_at(end))?;
        self.install(Start::Own(Adopted {
            end,
            state: Some(state),
            log_ends: [(self.source.summary().member_id, end)].into(),
        }))
    }

    /// Completes the staged directory, and puts it in the place of etcd's.
    pub(super) fn install(&self, start: Start) -> Result<(), Fault> {
        let (summary, staging) = (self.source.summary(), &self.swap.staging);
        let log_start = |after: LogPosition| LogStart { after, term: summary.term.max(after.term) };
        let log_start = match start {
            Start::Restored => {
                info!(bytes = self.source.database.bytes(), "converting etcd's database");
                staging.begin()?;
                let import = self.source.start_at(summary.applied);
                import_warning(&self.source.database, &staging.database(), import, &mut |_| ())?;
                Some(log_start(summary.end))
            }
            Start::Own(adopted) => {
                self.record(&adopted)?;
                Some(log_start(adopted.end))
            }
            Start::Empty(adopted) => {
                info!("another member has converted etcd's data; this one starts empty and receives it");
                staging.begin()?;
                self.record(&adopted)?;
                drop(Tables::open(Arc::new(RealDisk::new()), &staging.database(), CACHE_BYTES)?);
                None
            }
        };
        let identity = Identity { member_id: summary.member_id, cluster_id: summary.cluster_id };
        staging.complete(identity, log_start)?;
        self.swap.commit()
    }

    /// Stores what was adopted, for the members that have yet to ask for it.
    fn record(&self, adopted: &Adopted) -> Result<(), Fault> {
        let path = self.swap.staging.member.join(ADOPTED);
        let write = |mut file: File| {
            writeln!(file, "{}", adopted.to_json())?;
            file.sync_all()
        };
        owner::prepare_file(&path);
        File::create(&path).and_then(write).map_err(|error| Fault::io("write", &path, error))
    }
}

/// Returns what this member's cluster has adopted, or `None` if it was not converted from a running etcd
/// cluster.
pub fn adopted(data_dir: &Path) -> Result<Option<Adopted>, Fault> {
    let path = data_dir.join("member").join(ADOPTED);
    let record: Value = match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_default(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Fault::io("read", &path, error)),
    };
    let what = "it holds no log position; delete it if all members have left etcd";
    Adopted::from_json(&record).map(Some).ok_or_else(|| Fault::damaged(&path, 0, what))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_read_with_and_without_log_ends() {
        let read = |text: &str| Adopted::from_json(&serde_json::from_str(text).unwrap());
        let mut expected =
            Adopted { end: LogPosition { term: 2, index: 9 }, state: Some(7), log_ends: BTreeMap::new() };
        assert_eq!(read(r#"{"index":9,"state":7,"term":2}"#).unwrap(), expected);
        expected.log_ends.insert(0xab, LogPosition { term: 1, index: 8 });
        let text = r#"{"index":9,"log_ends":{"ab":{"index":8,"term":1}},"state":7,"term":2}"#;
        assert_eq!(read(text).unwrap(), expected);
        assert_eq!(read(&expected.to_json().to_string()).unwrap(), expected);
        assert_eq!(read(&text.replace("ab", "zz")), None);
    }
}
