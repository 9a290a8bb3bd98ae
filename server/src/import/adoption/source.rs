//! [`Source`]: the locked and verified files of a stopped etcd member.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kelson_storage::disk::Disk;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::error::Fault;
use kelson_storage::etcd::Database;
use kelson_storage::etcd::wal::{Payload, Summary, Wal};
use kelson_storage::member::MemberRecord;
use kelson_storage::revision::LogPosition;
use serde_json::Value;

use super::tail::{self, Logged};
use crate::import::unusable;

/// The remedy for a change that only etcd can apply. etcd 3.4 saves its position only with a write.
const RUN_ETCD_ONCE: &str = "start etcd on all members, put one key, and stop it with SIGTERM";

/// The remedy for data that cannot be converted in place.
const USE_A_SNAPSHOT: &str =
    "move the data with `etcdctl snapshot save` and `kelson snapshot restore` instead";

/// An etcd member that can be adopted. etcd cannot open its files while this value exists.
pub(super) struct Source {
    pub database: Database,
    /// The members, ordered by id. They include this one and a voter.
    pub members: Vec<MemberRecord>,
    /// The sorted ids of removed members.
    pub removed_members: Vec<u64>,
    wal: Wal,
    wal_path: PathBuf,
}

impl Source {
    /// Opens the files read-only, and refuses what a conversion would refuse, apart from corrupt rows. It blocks.
    pub(crate) fn open(database_path: &Path, wal_path: &Path) -> Result<Self, Fault> {
        let disk = Arc::new(ReadOnlyDisk::new());
        // bbolt takes the same lock, and etcd opens its database before its WAL. The disk keeps the file open.
        let locked = disk.open(database_path, false).and_then(|file| file.try_lock());
        locked.map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                unusable(database_path, "locked by another process; stop etcd first")
            }
            _ => Fault::io("lock", database_path, error),
        })?;
        let database = Database::open(&*disk, database_path)?;
        let header = database.header();
        let wal = Wal::open(disk, wal_path, header.consistent_index, header.term)?;
        let summary = wal.summary();
        let refusal = |what: String| unusable(database_path, what);
        let invalid = || refusal(format!("the list of members is invalid; {USE_A_SNAPSHOT}"));
        let founders = members_of(&summary.founders).ok_or_else(invalid)?;
        // A restore leaves the old cluster's `confState` in the database, and that of etcd 3.4 its members too.
        let (members, removed_members) = if summary.is_restored {
            (founders, Vec::new())
        } else {
            let members = members_of(&header.members).ok_or_else(invalid)?;
            let is_known =
                |id| members.iter().any(|member| member.id == id) || header.removed_members.contains(&id);
            let is_current = match &header.conf_state {
                Some(conf_state) => voters_in(conf_state) == Some(voters_of(&members)),
                None => founders.iter().all(|founder| is_known(founder.id)),
            };
            if !is_current {
                return Err(refusal(format!(
                    "the members in etcd's database differ from those of its Raft state; {RUN_ETCD_ONCE}, or \
                     {USE_A_SNAPSHOT}"
                )));
            }
            (members, header.removed_members.clone())
        };
        let id = summary.member_id;
        if removed_members.contains(&id) {
            return Err(Fault::Removed);
        }
        if members.iter().all(|member| member.id != id) || voters_of(&members).is_empty() {
            return Err(refusal(format!(
                "etcd's database does not list this member ({id:x}); {RUN_ETCD_ONCE}, or {USE_A_SNAPSHOT}"
            )));
        }
        let source = Self {
            database,
            members,
            removed_members,
            wal,
            wal_path: wal_path.to_owned(),
        };
        source.for_each_in_tail(|_, _| Ok(()))?;
        Ok(source)
    }

    /// The ids and log positions.
    pub(crate) fn summary(&self) -> &Summary {
        self.wal.summary()
    }

    /// The sorted ids of the voters.
    pub(crate) fn voters(&self) -> Vec<u64> {
        voters_of(&self.members)
    }

    /// Passes each log entry that the database lacks to `visit`, as the request that it amounts to, if any.
    pub(crate) fn for_each_in_tail(
        &self,
        mut visit: impl FnMut(LogPosition, Option<Logged>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        self.wal.for_each_in_tail(|position, payload| {
            let command = match payload {
                Payload::Request(request) => tail::request_of(request),
                change if self.has_applied(&change) => Ok(None),
                _ => Err("changes the membership".to_owned()),
            };
            visit(position, command.map_err(|what| self.refusal(position, &what))?)
        })
    }

    /// Returns the fault for an entry of the tail that cannot be applied. `what` completes "the entry ...".
    pub(crate) fn refusal(&self, position: LogPosition, what: &str) -> Fault {
        let index = position.index;
        let why = format!("entry {index} {what}, and etcd has not saved it; {RUN_ETCD_ONCE}");
        unusable(&self.wal_path, why)
    }

    /// Whether the member list already reflects `change`.
    fn has_applied(&self, change: &Payload) -> bool {
        let (json, is_update) = match change {
            Payload::AddMember(json) => (json, false),
            Payload::UpdateMember(json) => (json, true),
            Payload::RemoveMember(id) => return self.members.iter().all(|member| member.id != *id),
            Payload::Request(_) => return false,
        };
        member_of(json).is_some_and(
            |new| match self.members.iter().find(|member| member.id == new.id) {
                Some(member) if is_update => member.peer_urls == new.peer_urls,
                Some(member) => new.is_learner || !member.is_learner,
                None => self.removed_members.contains(&new.id),
            },
        )
    }
}

/// Whether `wal_path` has the unused log that `etcdutl snapshot restore` wrote with the database. It blocks.
pub(super) fn is_restored(database_path: &Path, wal_path: &Path) -> bool {
    let disk = Arc::new(ReadOnlyDisk::new());
    let wal = Database::open(&*disk, database_path).and_then(|database| {
        let header = database.header();
        Wal::open(disk, wal_path, header.consistent_index, header.term)
    });
    wal.is_ok_and(|wal| wal.summary().is_restored)
}

/// Decodes a member without its name and client URLs. Each member publishes those when it starts, and one that is
/// known by name may not start with an empty log.
fn member_of(json: &[u8]) -> Option<MemberRecord> {
    let member: Value = serde_json::from_slice(json).ok()?;
    // The entry that promotes a learner has no URLs.
    let urls = member["peerURLs"].as_array().into_iter().flatten();
    Some(MemberRecord {
        id: member["id"].as_u64().filter(|id| *id != 0)?,
        peer_urls: urls
            .map(|url| url.as_str().map(str::to_owned))
            .collect::<Option<_>>()?,
        is_learner: member["isLearner"] == true,
        ..MemberRecord::default()
    })
}

/// Decodes members and orders them by id; `None` if one is invalid or repeated.
fn members_of(json: &[Vec<u8>]) -> Option<Vec<MemberRecord>> {
    let mut members: Vec<_> = json.iter().map(|json| member_of(json)).collect::<Option<_>>()?;
    members.sort_by_key(|member| member.id);
    members
        .is_sorted_by(|one, next| one.id < next.id)
        .then_some(members)
}

fn voters_of(members: &[MemberRecord]) -> Vec<u64> {
    members
        .iter()
        .filter(|member| !member.is_learner)
        .map(|member| member.id)
        .collect()
}

/// Decodes the sorted ids of the voters from the JSON of Raft's `ConfState`.
fn voters_in(conf_state: &[u8]) -> Option<Vec<u64>> {
    let state: Value = serde_json::from_slice(conf_state).ok()?;
    let mut voters: Vec<u64> = state["voters"]
        .as_array()?
        .iter()
        .map(Value::as_u64)
        .collect::<Option<_>>()?;
    voters.sort_unstable();
    Some(voters)
}
