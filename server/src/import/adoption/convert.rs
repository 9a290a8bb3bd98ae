//! [`Conversion`]: builds Kelson's member directory from etcd's, and swaps the two. All calls block.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kelson_raft::import::{LogStart, encode_membership};
use kelson_storage::command::codec::encode_batch;
use kelson_storage::command::{Command, CommandId, Proposal};
use kelson_storage::disk::os::RealDisk;
use kelson_storage::error::Fault;
use kelson_storage::etcd::{self, Import, wal};
use kelson_storage::fail_point;
use kelson_storage::limits::CacheBudget;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{Store, StoreOptions};
use kelson_storage::tables::Tables;
use serde_json::{Value, json};
use tracing::{info, warn};

use super::decide::Role;
use super::source::Source;
use crate::data_dir::Identity;
use crate::import::staging::{Staging, create_directory, move_files, rename, sync_directory};
use crate::import::{exists, unusable};

/// The name under which etcd's member directory is kept.
const KEPT: &str = "member.etcd";

/// The file in `member` that holds the end of the etcd log that the cluster has adopted.
const ADOPTED: &str = "adopted";

/// Size of the caches while the tail is applied, and most bytes of rows that wait to be written.
const CACHE_BYTES: usize = 24 * 1024 * 1024;

/// The paths of an adoption.
pub(super) struct Conversion {
    staging: Staging,
    member: PathBuf,
    /// Where etcd's member directory is kept.
    kept: PathBuf,
}

impl Conversion {
    /// Computes the paths. Nothing is created.
    pub(crate) fn new(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, Fault> {
        let staging = Staging::new(data_dir, wal_dir, "adopting")?;
        Ok(Self {
            member: staging.data_dir.join("member"),
            kept: staging.data_dir.join(KEPT),
            staging,
        })
    }

    /// Finishes an adoption that was interrupted after its commit point.
    pub(crate) fn resume(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), Fault> {
        if !data_dir.join(KEPT).is_dir() || exists(&data_dir.join("member"))? {
            return Ok(());
        }
        let conversion = Self::new(data_dir, wal_dir)?;
        let _lock = conversion.staging.lock()?;
        if !exists(&conversion.staging.member)? {
            // Without this, a mistake on the way back would look like a cluster that has lost all its keys.
            let what = "there is no `member` directory next to it; rename it to `member` to use etcd's old data, or \
                        move it away to start empty";
            return Err(unusable(&conversion.kept, what));
        }
        if !exists(&conversion.staging.wal)? {
            return Err(unusable(
                data_dir,
                "an adoption was interrupted; start with the same --wal-dir as before",
            ));
        }
        conversion.finish()
    }

    /// Refuses to move data to another disk unasked.
    pub(crate) fn check_paths(&self) -> Result<(), Fault> {
        if let Some(link) = [&self.member, &self.member.join("wal")]
            .into_iter()
            .find(|path| path.is_symlink())
        {
            let what = "a symbolic link here would be set aside with etcd's files; remove it, and name the real \
                        place with --data-dir or --wal-dir";
            return Err(unusable(link, what));
        }
        Ok(())
    }

    /// Refuses to overwrite the files that an earlier adoption has kept.
    pub(crate) fn check_first(&self) -> Result<(), Fault> {
        for path in self.kept_wal().iter().chain([&self.kept]) {
            if exists(path)? {
                return Err(unusable(
                    path,
                    "left by an earlier adoption of etcd's data; move it away or delete it",
                ));
            }
        }
        Ok(())
    }

    /// Converts `source`. A lease that the tail grants gets at least `lease_ttl_min` seconds, as in etcd.
    pub(crate) fn run(self, source: &Source, role: Role, lease_ttl_min: i64) -> Result<(), Fault> {
        let _lock = self.staging.lock()?;
        if role == Role::Restored {
            self.rename_earlier()?;
        }
        // etcd may have run since an earlier attempt, so nothing of that is reused.
        let built = self
            .staging
            .begin()
            .and_then(|()| self.build(source, role, lease_ttl_min));
        if let Err(fault) = built.and_then(|()| rename(&self.member, &self.kept)) {
            // Best effort: the next attempt removes what is left.
            let _ = self.staging.discard();
            return Err(fault);
        }
        self.finish()
    }

    /// Appends a number to the names of the files that an earlier adoption has kept. A restore that replaces only
    /// `member` leaves them behind, and they can be the only copy of etcd's data.
    fn rename_earlier(&self) -> Result<(), Fault> {
        let kept: Vec<_> = self.kept_wal().into_iter().chain([self.kept.clone()]).collect();
        let numbered = |path: &Path, number: u64| path.with_extension(format!("etcd.{number}"));
        let is_free = |number: &u64| {
            kept.iter()
                .all(|path| numbered(path, *number).symlink_metadata().is_err())
        };
        let number = (1..)
            .find(is_free)
            .expect("a directory has finitely many entries");
        for path in &kept {
            if exists(path)? {
                let renamed = numbered(path, number);
                rename(path, &renamed)?;
                warn!(path = %renamed.display(), "renamed the files of an earlier adoption; delete them when you no longer need them");
            }
        }
        Ok(())
    }

    fn build(&self, source: &Source, role: Role, lease_ttl_min: i64) -> Result<(), Fault> {
        let summary = source.summary();
        let identity = Identity {
            member_id: summary.member_id,
            cluster_id: summary.cluster_id,
        };
        let database = self.staging.database();
        if let Role::Receiver(end) = role {
            info!("another member has converted etcd's data; this one starts empty and receives it");
            self.record(end)?;
            drop(Tables::open(Arc::new(RealDisk::new()), &database, CACHE_BYTES)?);
            return self.staging.complete(identity, None);
        }
        info!(bytes = source.database.bytes(), "converting etcd's database");
        let import = Import {
            position: summary.applied,
            membership: encode_membership(&source.members).expect("a source has a voter"),
            members: source.members.clone(),
            removed_members: source.removed_members.clone(),
            rewrite: None,
        };
        let imported = etcd::import(
            &source.database,
            Arc::new(RealDisk::new()),
            &database,
            import,
            &mut |_| (),
        )?;
        if imported.missing_leases > 0 {
            warn!(
                leases = imported.missing_leases,
                "keys refer to leases that etcd has lost; created them with the maximum TTL"
            );
        }
        if summary.end != summary.applied {
            apply_tail(source, database, lease_ttl_min)?;
        }
        if role == Role::Source {
            self.record(summary.end)?;
        }
        self.staging.complete(
            identity,
            Some(LogStart {
                after: summary.end,
                term: summary.term,
            }),
        )
    }

    /// Stores the end of the adopted log, for the members that have yet to ask for it.
    fn record(&self, end: LogPosition) -> Result<(), Fault> {
        let path = self.staging.member.join(ADOPTED);
        let write = |mut file: File| {
            writeln!(file, "{}", json!({ "term": end.term, "index": end.index }))?;
            file.sync_all()
        };
        File::create(&path)
            .and_then(write)
            .map_err(|error| Fault::io("write", &path, error))
    }

    /// Does all that follows the commit point. It can be repeated after a crash.
    fn finish(&self) -> Result<(), Fault> {
        sync_directory(&self.staging.data_dir)?;
        fail_point!("importAfterSetAside");
        let (member, kept) = (self.member.display(), self.kept.display());
        let mut undo = format!("stop all members, and on each replace {member} with {kept}");
        if let Some((wal_dir, kept_wal)) = self.staging.separate_wal.as_ref().zip(self.kept_wal()) {
            create_directory(&kept_wal)?;
            move_files(wal_dir, &kept_wal, wal::is_segment)?;
            undo += &format!(
                ", and the files in {} with those in {}",
                wal_dir.display(),
                kept_wal.display()
            );
        }
        self.staging.install()?;
        warn!(
            "etcd-files" = %kept,
            "to-go-back" = "run `etcdctl snapshot save`, then `etcdutl snapshot restore` for each member",
            "to-go-back-losing-all-later-writes" = undo,
            "adopted etcd's data and kept its files"
        );
        Ok(())
    }

    /// Where the segments of a separate WAL directory are kept.
    fn kept_wal(&self) -> Option<PathBuf> {
        Some(self.staging.separate_wal.as_ref()?.join("wal.etcd"))
    }
}

/// Applies the entries that etcd's database lacks to the imported one, and makes it durable.
fn apply_tail(source: &Source, database: PathBuf, lease_ttl_min: i64) -> Result<(), Fault> {
    let cache = CacheBudget::of(CACHE_BYTES as u64);
    let mut store = Store::open(Arc::new(RealDisk::new()), StoreOptions { database, cache })?;
    let (reader, mut checkpointer) = (store.reader(), store.checkpointer());
    source.for_each_in_tail(|position, request| {
        let Some(mut request) = request else {
            return store.apply_blank(position);
        };
        if let Command::LeaseGrant { ttl, .. } = &mut request.command {
            *ttl = lease_ttl_min.max(*ttl);
        }
        let permitted = request.if_permitted(&reader);
        let Some(command) = permitted.map_err(|what| source.refusal(position, what))? else {
            return store.apply_blank(position);
        };
        // No member has the id 0.
        let id = CommandId {
            origin: 0,
            session: 0,
            seq: position.index,
        };
        store.apply_batch(
            position,
            &encode_batch([&Proposal {
                id,
                low: id.seq,
                command,
            }]),
            &mut (),
        )?;
        if reader.unwritten_bytes() > CACHE_BYTES {
            checkpointer.step(false)?;
        }
        Ok(())
    })?;
    checkpointer.step(true).map(drop)
}

/// Returns the end of the etcd log that this member's cluster has adopted; `None` if it has adopted none.
pub(crate) fn adopted_position(data_dir: &Path) -> Result<Option<LogPosition>, Fault> {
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
    Ok(Some(LogPosition { term, index }))
}
