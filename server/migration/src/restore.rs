//! [`Restore`]: creates the data directory of one member of a new cluster from a snapshot.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use kelson_raft::import::{LogStart, encode_membership, term_of_snapshot};
use kelson_shared::config::bootstrap::Bootstrap;
use kelson_shared::data::data_dir::{Identity, is_wal_file};
use kelson_storage::encoding::Encoding;
use kelson_storage::error::Fault;
use kelson_storage::etcd::{Import, Imported, Restorable, Rewrite};
use kelson_storage::member::MemberRecord;
use kelson_storage::revision::LogPosition;

use super::exchange::{self, Exchange, Moves};
use super::staging::{RESTORING, Staging, create_own_directory, entries};
use super::{exists, leave, unusable};

/// The suffix of the directories that keep the files of a replaced member.
const REPLACED: &str = "replaced";

/// A restore that has claimed its target directories. Dropped before [`Restore::run`] has succeeded, it
/// removes what it has created.
pub struct Restore {
    staging: Staging,
    /// The directories that did not exist before, innermost first.
    created: Vec<PathBuf>,
    /// Set once the directories are known to hold nothing but this restore's files.
    lock: Option<File>,
    /// Set instead of `lock` if the directories may hold a member.
    exchange: Option<Exchange>,
}

impl Restore {
    /// Creates and locks the target directories. If `replaces` is set, they may hold a stopped member.
    /// Otherwise they must be empty, apart from the files of an interrupted restore, which are removed.
    pub fn claim(
        data_dir: &Path,
        wal_dir: Option<&Path>,
        encoding: Encoding,
        replaces: bool,
    ) -> Result<Self, Fault> {
        leave::refuse_unfinished(data_dir)?;
        let mut staging = Staging::new(data_dir, wal_dir, RESTORING)?;
        staging.encoding = encoding;
        let targets = staging.separate_wal.iter().chain([&staging.data_dir]);
        let missing = targets.flat_map(|target| target.ancestors().take_while(|path| !path.exists()));
        let mut restore =
            Self { created: missing.map(Path::to_owned).collect(), staging, lock: None, exchange: None };
        create_own_directory(&restore.staging.data_dir)?;
        if replaces {
            let exchange = restore.exchange.insert(Exchange::claim(restore.staging.clone())?);
            restore.staging.begin()?;
            // The member looks into them at its next start, should this command be cancelled.
            exchange.give_staged()?;
            restore.created.iter().try_for_each(|path| exchange.give(path))?;
            return Ok(restore);
        }
        let lock = restore.staging.lock()?;
        restore.check_empty()?;
        restore.lock = Some(lock);
        restore.discard()?;
        restore.staging.begin()?;
        Ok(restore)
    }

    /// Returns a directory for temporary files, on the file system of the data directory.
    pub fn scratch(&self) -> &Path {
        &self.staging.member
    }

    /// Imports `source` for this member of `cluster`, and reports the bytes read so far to `progress`. If
    /// `verifies` is set, the digest is checked concurrently, and before anything is installed. Also returns
    /// the directory that keeps the files of a replaced member.
    pub fn run(
        mut self,
        source: &Restorable,
        cluster: &Bootstrap,
        rewrite: Option<Rewrite>,
        verifies: bool,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(Imported, Option<PathBuf>), Fault> {
        let members = cluster.members.iter().map(|member| MemberRecord {
            id: member.id,
            peer_urls: member.peer_urls.clone(),
            ..MemberRecord::default()
        });
        let members: Vec<_> = members.collect();
        // The position that etcdutl gives the data, so that each member of a cluster can use either tool.
        let position = LogPosition { term: 1, index: members.len() as u64 };
        let import = Import {
            position,
            membership: encode_membership(&members).expect("a bootstrap has voters"),
            members,
            removed_members: Vec::new(),
            rewrite,
        };
        let (head, database) = (&source.head, self.staging.database());
        let imported = std::thread::scope(|scope| {
            let digest = verifies.then(|| scope.spawn(|| head.verify_digest(&mut |_| ())));
            let imported = source.import(self.staging.disk(), &database, import, progress);
            // A wrong digest explains any error of the import.
            digest.map_or(Ok(()), |digest| digest.join().expect("the check does not panic"))?;
            imported
        })?;
        let identity = Identity { member_id: cluster.member_id, cluster_id: cluster.cluster_id };
        // The terms continue from the snapshot's, because the cluster may get its former id again.
        let term = term_of_snapshot(head.header().position().term);
        self.staging.complete(identity, Some(LogStart { after: position, term }))?;
        let kept = self.install()?;
        self.created.clear();
        Ok((imported, kept))
    }

    fn install(&mut self) -> Result<Option<PathBuf>, Fault> {
        let Some(exchange) = self.exchange.take() else {
            return self.staging.install().map(|()| None);
        };
        let keep_as = exchange.has_files()?.then(|| exchange.free_suffix(REPLACED));
        let kept = keep_as.as_ref().map(|suffix| self.staging.with_suffix(suffix).member);
        let take_from = None;
        exchange.commit(Moves { keep_as, take_from }).map(|()| kept)
    }

    fn check_empty(&self) -> Result<(), Fault> {
        let Staging { data_dir, separate_wal, member, wal, .. } = &self.staging;
        let moved = self.moved_wal_files()?;
        for directory in [data_dir].into_iter().chain(separate_wal) {
            // A volume's root has `lost+found`, and `--wal-dir` can be inside the data directory.
            let is_foreign = |path: &PathBuf| {
                !(path.ends_with("lost+found")
                    || path == member
                    || wal.starts_with(path)
                    || moved.contains(path))
            };
            if let Some(path) = entries(directory)?.into_iter().find(is_foreign) {
                let name = path.file_name().unwrap_or_default();
                let what = format!(
                    "the directory is not empty (it has {name:?}); pass --replace to set a member's files aside"
                );
                return Err(unusable(directory, what));
            }
        }
        Ok(())
    }

    /// Returns the files that an interrupted installation has already moved into a separate WAL directory.
    fn moved_wal_files(&self) -> Result<Vec<PathBuf>, Fault> {
        let Staging { separate_wal, member, wal, .. } = &self.staging;
        let mut files = match separate_wal {
            Some(wal_dir) if exists(member)? && exists(wal)? => entries(wal_dir)?,
            _ => Vec::new(),
        };
        let is_ours = |name: &str| is_wal_file(name) || name == "lock";
        files.retain(|path| path.file_name().and_then(|name| name.to_str()).is_some_and(is_ours));
        Ok(files)
    }

    fn discard(&self) -> Result<(), Fault> {
        for path in self.moved_wal_files()? {
            fs::remove_file(&path).map_err(|error| Fault::io("remove", &path, error))?;
        }
        self.staging.discard()
    }
}

impl Drop for Restore {
    fn drop(&mut self) {
        // Best effort: the next restore removes what is left. `remove_dir` removes only empty directories.
        self.exchange = None;
        if self.lock.is_some() {
            let _ = self.discard();
        }
        for directory in &self.created {
            let _ = fs::remove_dir(directory);
        }
    }
}

/// Refuses a data directory whose restore or leave has not finished. The member would bootstrap an empty
/// cluster there, or start on a part of its files.
pub fn refuse_unfinished(data_dir: &Path) -> Result<(), Fault> {
    let staged = data_dir.join(format!("member.{RESTORING}"));
    if exchange::is_unfinished(&staged) {
        return Err(unusable(
            &staged,
            "a restore is running or was interrupted; run `kelson snapshot restore` again. If the data directory was empty before, you can \
             delete this directory instead",
        ));
    }
    leave::refuse_unfinished(data_dir)
}
