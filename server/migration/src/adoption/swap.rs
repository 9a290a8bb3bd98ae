//! [`Swap`]: sets etcd's member directory aside and installs the staged one, so that a crash is safe to
//! repeat. All calls block.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kelson_shared::base::escape::shell_word;
use kelson_storage::error::Fault;
use kelson_storage::etcd::wal;
use kelson_storage::fail_point;
use tracing::warn;

use crate::staging::{Staging, create_directory, move_files, rename, sync_directory};
use crate::{exists, unusable};

/// The name under which etcd's member directory is kept.
pub(super) const KEPT: &str = "member.etcd";

/// Finishes an adoption that was interrupted after its commit point, if there is one.
pub(crate) fn finish_interrupted(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), Fault> {
    let swap = Swap::new(data_dir, wal_dir)?;
    if swap.kept.is_dir() && !exists(&swap.member)? && exists(&swap.staging.member)? {
        swap.resume()?;
    }
    Ok(())
}

/// The paths of an adoption.
pub(crate) struct Swap {
    pub staging: Staging,
    member: PathBuf,
    /// Where etcd's member directory is kept.
    kept: PathBuf,
}

impl Swap {
    /// Computes the paths. Nothing is created.
    pub(crate) fn new(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, Fault> {
        let staging = Staging::new(data_dir, wal_dir, "adopting")?;
        Ok(Self { member: staging.data_dir.join("member"), kept: staging.data_dir.join(KEPT), staging })
    }

    /// Finishes an adoption that was interrupted after its commit point.
    pub(super) fn resume(&self) -> Result<(), Fault> {
        let _lock = self.staging.lock()?;
        if !exists(&self.staging.wal)? {
            return Err(unusable(
                &self.staging.data_dir,
                "an adoption was interrupted; start with the same --wal-dir as before",
            ));
        }
        self.finish()
    }

    /// Refuses a `member` that cannot be renamed, or whose rename would move data to another disk unasked.
    pub(crate) fn check_paths(&self) -> Result<(), Fault> {
        if let Some(link) =
            [&self.member, &self.member.join("wal")].into_iter().find(|path| path.is_symlink())
        {
            let what = "a symbolic link here would be set aside with etcd's files; remove it, and name the real \
                        place with --data-dir or --wal-dir";
            return Err(unusable(link, what));
        }
        let device = |path: &Path| path.metadata().ok().map(|file| file.dev());
        if device(&self.member) != device(&self.staging.data_dir) {
            let what = "it is a mount point, which cannot be renamed; mount the volume at the data directory instead";
            return Err(unusable(&self.member, what));
        }
        Ok(())
    }

    /// Replaces etcd's directory with the staged one, which must be complete. The first rename is the commit
    /// point.
    pub(super) fn commit(&self) -> Result<(), Fault> {
        self.rename_earlier()?;
        rename(&self.member, &self.kept)?;
        self.finish()
    }

    /// Removes what was staged, unless the commit point has passed. A failure is left to the next attempt.
    pub(super) fn abandon(&self) {
        if self.member.is_dir() {
            drop(self.staging.discard());
        }
    }

    /// Appends a number to the names of the files that an earlier adoption has kept. A restore that replaces
    /// only `member` leaves them behind, and they can be the only copy of etcd's data.
    fn rename_earlier(&self) -> Result<(), Fault> {
        let kept: Vec<_> = self.kept_wal().into_iter().chain([self.kept.clone()]).collect();
        let numbered = |path: &Path, number: u64| path.with_extension(format!("etcd.{number}"));
        let is_free =
            |number: &u64| kept.iter().all(|path| numbered(path, *number).symlink_metadata().is_err());
        let number = (1..).find(is_free).expect("a directory has finitely many entries");
        for path in &kept {
            if exists(path)? {
                let renamed = numbered(path, number);
                rename(path, &renamed)?;
                warn!(path = %renamed.display(), "renamed the files of an earlier adoption; delete them when you no longer need them");
            }
        }
        Ok(())
    }

    /// Does all that follows the commit point. It can be repeated after a crash.
    fn finish(&self) -> Result<(), Fault> {
        sync_directory(&self.staging.data_dir)?;
        fail_point!("importAfterSetAside");
        let word = |path: &Path| shell_word(&path.to_string_lossy());
        let mut leave = format!("kelson leave --data-dir {}", word(&self.staging.data_dir));
        if let Some((wal_dir, kept_wal)) = self.staging.separate_wal.as_ref().zip(self.kept_wal()) {
            create_directory(&kept_wal)?;
            move_files(wal_dir, &kept_wal, wal::is_segment)?;
            leave += &format!(" --wal-dir {}", word(wal_dir));
        }
        self.staging.install()?;
        warn!(
            "etcd-files" = %self.kept.display(),
            "to-go-back" = format!("stop all members, and on each run `{leave}`"),
            "to-go-back-losing-all-later-writes" = format!("stop all members, and on each run `{leave} --undo`"),
            "adopted etcd's data and kept its files"
        );
        Ok(())
    }

    /// Where the segments of a separate WAL directory are kept.
    fn kept_wal(&self) -> Option<PathBuf> {
        Some(self.staging.separate_wal.as_ref()?.join("wal.etcd"))
    }
}
