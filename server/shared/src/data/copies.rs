//! The copies of a member's data that are set aside, and that no member reads, converts or deletes. The
//! offline tools can read them. Every call blocks.
//!
//! They are named `member.<reason>[.N]` in the data directory, `wal.<reason>[.N]` in a separate WAL
//! directory, and `member/before-*.db`. A move leaves `shadow`, and `shadow.~N~` if it was repeated.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// The copy that a shadow has left in the data directory.
const SHADOW: &str = "shadow";

/// Whether `name`, in a data directory, is that of a copy.
pub(crate) fn is_copy(name: &OsStr) -> bool {
    let text = name.to_string_lossy();
    name == SHADOW || text.starts_with("member.") || text.starts_with("shadow.")
}

/// The directories of one member's files.
pub struct MemberFiles {
    /// `member` in a data directory, or a copy of it.
    pub member: PathBuf,
    pub wal: PathBuf,
}

impl MemberFiles {
    /// Finds the files that an offline tool's `--data-dir` and `--wal-dir` name.
    ///
    /// `path` is a data directory, or a copy such as `member.replaced`. For a copy, `wal_dir` may be the
    /// member's own WAL directory, in which the copy's log is kept under the same suffix.
    pub fn find(path: &Path, wal_dir: Option<&Path>) -> Self {
        let is_kept = !path.join("member").exists() && path.join("snap").join("db").exists();
        let member = if is_kept { path.to_owned() } else { path.join("member") };
        let name = member.file_name().unwrap_or_default().to_string_lossy();
        let wal = match (wal_dir, name.strip_prefix("member.")) {
            (None, _) => member.join("wal"),
            (Some(wal_dir), Some(suffix)) if wal_dir.join(format!("wal.{suffix}")).is_dir() => {
                wal_dir.join(format!("wal.{suffix}"))
            }
            (Some(wal_dir), _) => wal_dir.to_owned(),
        };
        Self { member, wal }
    }

    pub fn database(&self) -> PathBuf {
        self.member.join("snap").join("db")
    }
}

/// Returns the copies in `data_dir` and `wal_dir`, sorted.
pub fn list(data_dir: &Path, wal_dir: Option<&Path>) -> Vec<PathBuf> {
    let select = |directory: &Path, is_wanted: &dyn Fn(&OsStr) -> bool| -> Vec<PathBuf> {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let wanted = entries.filter(|entry| is_wanted(&entry.file_name()));
        wanted.map(|entry| entry.path()).collect()
    };
    let begins = |prefix| move |name: &OsStr| name.to_string_lossy().starts_with(prefix);
    let mut copies = select(data_dir, &is_copy);
    copies.extend(select(&data_dir.join("member"), &begins("before-")));
    copies.extend(wal_dir.into_iter().flat_map(|wal_dir| select(wal_dir, &begins("wal."))));
    // An adoption empties the shadow's directory.
    copies.retain(|path| {
        !path.ends_with(SHADOW) || path.join("copy").read_dir().is_ok_and(|mut files| files.next().is_some())
    });
    copies.sort();
    copies
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_copy_is_found_in_both_directories() {
        let root = tempfile::tempdir().unwrap();
        let copies = [
            "d/member/before-raise-7.db",
            "d/member/before-restore-1-2.db",
            "d/member.etcd.1",
            "d/member.kelson",
            "d/member.outdated",
            "d/member.removed",
            "w/wal.etcd",
            "w/wal.kelson.2",
        ]
        .map(|path| root.path().join(path));
        let others = ["d/member/snap", "d/shadow/copy", "d/lost+found"].map(|path| root.path().join(path));
        for path in copies.iter().chain(&others) {
            std::fs::create_dir_all(path).unwrap();
        }
        let list = || list(&root.path().join("d"), Some(&root.path().join("w")));
        assert_eq!(list(), copies);
        std::fs::write(others[1].join("db"), b"").unwrap();
        assert!(list().contains(&root.path().join("d/shadow")));
    }
}
