//! [`Source`]: the verified files of an etcd member.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kelson_raft::import::encode_membership;
use kelson_storage::disk::Disk;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::error::Fault;
use kelson_storage::etcd::wal::{Payload, Summary, Wal};
use kelson_storage::etcd::{Database, Import, Snap};
use kelson_storage::revision::LogPosition;

use super::members::Members;
use crate::replay::is_before_3_6;
use crate::request::request_of;
use crate::unusable;

/// The remedy for a change that only etcd can apply. etcd 3.4 saves its position only with a write.
const RUN_ETCD_ONCE: &str = "start etcd on all members, put one key, and stop it with SIGTERM";

/// The remedy for data that cannot be converted in place.
const USE_A_SNAPSHOT: &str =
    "move the data with `kelson snapshot save` and `kelson snapshot restore` instead";

/// An etcd member that can be adopted.
pub struct Source {
    pub database: Database,
    /// They include this member and a voter.
    pub members: Members,
    /// Whether clients have written keys through the v2 API, which are not converted.
    pub has_v2_keys: bool,
    /// Holds the lock.
    disk: Arc<ReadOnlyDisk>,
    wal: Wal,
    wal_path: PathBuf,
}

impl Source {
    /// Opens the files read-only, and refuses what a conversion would refuse, apart from corrupt rows. etcd
    /// cannot open them while the result exists. It blocks.
    pub(super) fn open(database_path: &Path, wal_path: &Path) -> Result<Self, Fault> {
        let disk = Arc::new(ReadOnlyDisk::new());
        // bbolt takes the same lock, and etcd opens its database before its WAL. The disk keeps the file
        // open.
        let locked = disk.open(database_path, false).and_then(|file| file.try_lock());
        locked.map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                unusable(database_path, "locked by another process; stop etcd first")
            }
            _ => Fault::io("lock", database_path, error),
        })?;
        let source = Self::read(disk, database_path, wal_path, false)?;
        source.wal.for_each_in_tail(|position, payload| match payload {
            Payload::Request(request) => {
                request_of(request).map(drop).map_err(|what| source.refusal(position.index, &what))
            }
            _ => Ok(()),
        })?;
        Ok(source)
    }

    /// Reads the members and the positions while etcd may be running. A write of etcd's can make it fail. It
    /// blocks.
    pub fn inspect(database_path: &Path, wal_path: &Path) -> Result<Self, Fault> {
        Self::read(Arc::default(), database_path, wal_path, true)
    }

    fn read(
        disk: Arc<ReadOnlyDisk>,
        database_path: &Path,
        wal_path: &Path,
        is_live: bool,
    ) -> Result<Self, Fault> {
        let database = Database::open(&*disk, database_path)?;
        let header = database.header();
        let (mut snap, mut committed) = (None, u64::MAX);
        let wal = loop {
            if is_before_3_6(header)
                && let Some(directory) = database_path.parent()
            {
                snap = Snap::newest(&*disk, directory, committed)?;
            }
            let snap_index = snap.as_ref().map_or(0, |snap| snap.index);
            let first = if is_before_3_6(header) { snap_index } else { u64::MAX };
            let wal =
                Wal::open_from(disk.clone(), wal_path, header.consistent_index, header.term, first, is_live)?;
            committed = wal.summary().committed;
            if snap_index <= committed {
                break wal;
            }
        };
        let mut source = Self {
            database,
            members: Members::default(),
            has_v2_keys: false,
            disk,
            wal,
            wal_path: wal_path.to_owned(),
        };
        (source.members, source.has_v2_keys) = source.find_members(snap, database_path)?;
        let id = source.summary().member_id;
        if source.members.removed().contains(&id) {
            return Err(Fault::Removed);
        }
        if source.members.list().iter().all(|member| member.id != id) || source.members.voters().is_empty() {
            let what = format!(
                "etcd's data does not list this member ({id:x}); {RUN_ETCD_ONCE}, or {USE_A_SNAPSHOT}"
            );
            return Err(unusable(database_path, what));
        }
        Ok(source)
    }

    /// Returns the members at the end of the log, and whether there are v2 keys.
    fn find_members(&self, snap: Option<Snap>, database_path: &Path) -> Result<(Members, bool), Fault> {
        let (header, summary) = (self.database.header(), self.summary());
        let invalid = || unusable(database_path, format!("the list of members is invalid; {USE_A_SNAPSHOT}"));
        if summary.is_restored {
            return Ok((Members::of(&summary.founders, &[]).ok_or_else(invalid)?, false));
        }
        let stored = Members::of(&header.members, &header.removed_members);
        let is_stored = |change| stored.as_ref().is_some_and(|stored| stored.reflect(change));
        let unsaved = |index| Err(self.refusal(index, "changes the membership"));
        if !self.is_before_3_6() {
            let mut tail = summary.changes.iter().filter(|(index, _)| *index > summary.applied.index);
            if let Some((index, _)) = tail.find(|(_, change)| !is_stored(change)) {
                return unsaved(*index);
            }
            return Ok((stored.ok_or_else(invalid)?, false));
        }
        let start = snap.as_ref().map_or(0, |snap| snap.index);
        if summary.complete_after > start {
            let what =
                format!("no intact .snap file reaches the WAL, so the members are unknown; {USE_A_SNAPSHOT}");
            return Err(unusable(database_path, what));
        }
        let (mut members, has_v2_keys) = match snap {
            Some(snap) => {
                let (mut members, has_v2_keys) = Members::of_v2_store(&snap.store).ok_or_else(invalid)?;
                // After MemberUpdate, the v2 store calls a learner a voter.
                members.set_voters(&snap.voters);
                (members, has_v2_keys)
            }
            None => Default::default(),
        };
        for (index, change) in summary.changes.iter().filter(|(index, _)| *index > start) {
            let before = members.clone();
            members.apply(change).ok_or_else(invalid)?;
            if *index > summary.committed && members != before && !is_stored(change) {
                return unsaved(*index);
            }
        }
        Ok((members, has_v2_keys || summary.newest_v2_write > start))
    }

    /// The ids and log positions.
    pub fn summary(&self) -> &Summary {
        self.wal.summary()
    }

    /// Whether the cluster runs etcd 3.4 or 3.5.
    pub(super) fn is_before_3_6(&self) -> bool {
        is_before_3_6(self.database.header())
    }

    /// Returns the Raft state of a cluster of these members that starts at `position`.
    pub(super) fn start_at(&self, position: LogPosition) -> Import {
        let members = self.members.list();
        Import {
            position,
            membership: encode_membership(&members).expect("a source has a voter"),
            members,
            removed_members: self.members.removed(),
            rewrite: None,
        }
    }

    /// Passes each entry after `index` to `visit`. It fails if the WAL lacks one of them.
    pub(super) fn for_each_after(
        &self,
        index: u64,
        visit: impl FnMut(LogPosition, Payload) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        if index == self.summary().applied.index {
            return self.wal.for_each_in_tail(visit);
        }
        Wal::open_from(self.disk.clone(), &self.wal_path, index, None, u64::MAX, false)?
            .for_each_in_tail(visit)
    }

    /// Returns the fault for the entry at `index`, which cannot be applied. `what` completes "the entry ...".
    pub(super) fn refusal(&self, index: u64, what: &str) -> Fault {
        let why = format!("entry {index} {what}, and etcd has not saved it; {RUN_ETCD_ONCE}");
        unusable(&self.wal_path, why)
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
