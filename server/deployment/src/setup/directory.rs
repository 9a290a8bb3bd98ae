//! [`Directory`]: reads a cluster's directory, and applies a command's changes to it completely or not at
//! all.
//!
//! Every file is written and synced under a temporary name, with mode 0600, before the first one is renamed
//! into place. A new file never takes the place of an existing one, and no change loses a key. Reads see the
//! changes that are planned, so that a command can check their result before it applies them.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use tempfile::NamedTempFile;

/// Largest file that is read, in bytes. A bundle of all public CAs has less.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The file that makes a subdirectory that of a member.
pub(crate) const MEMBER_SETTINGS: &str = "kelson.env";

/// The relative path of the directory's top level.
pub(super) const TOP_LEVEL: &str = "";

/// A cluster's directory, and the changes that have not been applied yet. Paths are relative to it.
pub(crate) struct Directory {
    root: PathBuf,
    changes: Vec<Change>,
    /// The files that have a planned copy elsewhere, and are deleted last.
    removals: Vec<PathBuf>,
    /// Keeps a concurrent command from changing a file between its being read and replaced here.
    _lock: Option<File>,
}

struct Change {
    path: PathBuf,
    contents: Vec<u8>,
    kind: Kind,
}

enum Kind {
    Create { mode: u32 },
    Replace,
}

/// How to take one step of [`Directory::commit`] back.
enum Undo {
    RemoveDirectory(PathBuf),
    RemoveFile(PathBuf),
    /// Puts a copy of the former file back.
    Restore(NamedTempFile, PathBuf),
}

impl Directory {
    /// Returns the directory for a new cluster. `root` must be missing or empty.
    pub(crate) fn empty(root: &Path) -> anyhow::Result<Self> {
        match fs::read_dir(root).map(|mut entries| entries.next().is_none()) {
            Ok(false) => Err(anyhow!(
                "{} is not empty, so nothing was written; choose a new directory, or see 'kelson help certs'",
                root.display()
            )),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("use", root, error)),
            _ => Ok(Self { root: root.to_owned(), changes: Vec::new(), removals: Vec::new(), _lock: None }),
        }
    }

    /// Opens the directory of an existing cluster.
    pub(crate) fn open(root: &Path) -> anyhow::Result<Self> {
        let lock = File::open(root).map_err(|error| io_error("open", root, error))?;
        // Some network file systems cannot lock a directory. The commands are still safe one at a time.
        let _ = lock.lock();
        // A cluster without TLS has no CA.
        if !["client-ca.crt", "cluster.env"].iter().any(|file| root.join(file).exists()) {
            bail!(
                "{} has no client-ca.crt, so it is not a cluster directory from 'kelson init' or 'kelson \
                 cluster pull'",
                root.display()
            );
        }
        Ok(Self { root: root.to_owned(), changes: Vec::new(), removals: Vec::new(), _lock: Some(lock) })
    }

    /// Opens the directory at `root`, or a new one if that is missing or empty.
    pub(crate) fn open_or_empty(root: &Path) -> anyhow::Result<Self> {
        Self::empty(root).or_else(|_| Self::open(root))
    }

    /// Returns the path of the directory itself.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the location of `path`.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.join(path)
    }

    /// Returns `path` as the user would write it.
    pub(crate) fn show(&self, path: &str) -> String {
        self.root.join(path).display().to_string()
    }

    /// Whether the name `path` is taken, by a planned file or by any entry, including a dangling link.
    pub(crate) fn has(&self, path: &str) -> bool {
        let exists = self.root.join(path).symlink_metadata().is_ok() && !self.is_relocated(path);
        exists || self.is_planned(path)
    }

    /// Whether the file `path` is to get new contents.
    pub(crate) fn is_planned(&self, path: &str) -> bool {
        self.planned_change(path).is_some()
    }

    fn is_relocated(&self, path: impl AsRef<Path>) -> bool {
        self.removals.contains(&self.root.join(path))
    }

    /// Returns the planned contents of the file `path`, or else its present contents.
    pub(crate) fn read(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        if let Some(change) = self.planned_change(path) {
            return Ok(change.contents.clone());
        }
        let contents = match self.is_relocated(path) {
            true => Err(io::ErrorKind::NotFound.into()),
            false => read(&self.path(path)),
        };
        contents.map_err(|error| io_error("read", &self.path(path), error))
    }

    /// Returns the contents of the file `path`, or `None` if it does not exist. Any other failure is an
    /// error.
    pub(crate) fn read_if_present(&self, path: &str) -> anyhow::Result<Option<Vec<u8>>> {
        match self.is_missing(path) {
            true => Ok(None),
            false => self.read(path).map(Some),
        }
    }

    /// Whether `path` is known not to exist, also after the planned changes. A path that cannot be examined
    /// is not missing, so that the caller's read reports the cause.
    pub(crate) fn is_missing(&self, path: &str) -> bool {
        let location = self.root.join(path);
        let is_planned = self.changes.iter().any(|change| change.path.starts_with(&location));
        !is_planned && (self.is_relocated(path) || matches!(location.try_exists(), Ok(false)))
    }

    pub(crate) fn read_text(&self, path: &str) -> anyhow::Result<String> {
        String::from_utf8(self.read(path)?).map_err(|_| anyhow!("{} is not UTF-8", self.show(path)))
    }

    /// Returns the sorted names of the regular files in the subdirectory `path`.
    pub(super) fn files(&self, path: &str) -> anyhow::Result<Vec<String>> {
        let mut names = self.names(path)?;
        names.retain(|name| self.is_file(&Path::new(path).join(name)));
        Ok(names)
    }

    /// Returns the paths of all regular files below the subdirectory `path`, relative to it.
    pub(crate) fn tree(&self, path: &str) -> anyhow::Result<Vec<String>> {
        let mut paths = self.files(path)?;
        for name in self.names(path)? {
            let child_path = format!("{path}/{name}");
            if self.path(&child_path).symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
                paths.extend(self.tree(&child_path)?.iter().map(|file| format!("{name}/{file}")));
            }
        }
        Ok(paths)
    }

    /// Returns the sorted names of the members' directories.
    pub(crate) fn members(&self) -> anyhow::Result<Vec<String>> {
        let mut names = self.names(TOP_LEVEL)?;
        names.retain(|name| self.is_file(&Path::new(name).join(MEMBER_SETTINGS)));
        Ok(names)
    }

    /// Returns the path of `file` at the top level, and those of the members' copies.
    pub(super) fn with_copies(&self, file: &str) -> anyhow::Result<Vec<String>> {
        let copies = self.members()?.into_iter().map(|member| format!("{member}/{file}"));
        Ok([file.to_owned()].into_iter().chain(copies).collect())
    }

    /// Returns the sorted names in the subdirectory `path`, without the hidden ones.
    pub(super) fn names(&self, path: &str) -> anyhow::Result<Vec<String>> {
        let path = self.root.join(path);
        let planned_names =
            self.changes.iter().filter_map(|change| change.path.strip_prefix(&path).ok()?.iter().next());
        let mut names: Vec<_> = planned_names.map(OsStr::to_owned).collect();
        match fs::read_dir(&path).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
            Ok(entries) => names.extend(entries.iter().map(fs::DirEntry::file_name)),
            // The directory of a new cluster is created only by the commit.
            Err(error)
                if error.kind() == io::ErrorKind::NotFound && (!names.is_empty() || path == self.root) => {}
            Err(error) => return Err(io_error("list", &path, error)),
        }
        let mut names: Vec<_> = names.into_iter().filter_map(|name| name.into_string().ok()).collect();
        names.retain(|name| !name.starts_with('.'));
        names.sort();
        names.dedup();
        Ok(names)
    }

    fn is_file(&self, path: &Path) -> bool {
        if self.is_relocated(path) {
            return false;
        }
        self.planned_change(path).is_some() || self.root.join(path).is_file()
    }

    fn planned_change(&self, path: impl AsRef<Path>) -> Option<&Change> {
        let path = self.root.join(path);
        self.changes.iter().find(|change| change.path == path)
    }

    /// Whether any change is planned.
    pub(crate) fn has_changes(&self) -> bool {
        self.change_count() > 0
    }

    /// Returns how many files the plan writes.
    pub(crate) fn change_count(&self) -> usize {
        self.changes.len()
    }

    /// Plans a new file that only its owner can read.
    pub(crate) fn create(&mut self, path: &str, contents: impl Into<Vec<u8>>) {
        self.plan(path, contents.into(), Kind::Create { mode: 0o600 });
    }

    /// Plans a new script that only its owner can run.
    pub(super) fn create_script(&mut self, path: &str, contents: &str) {
        self.plan(path, contents.into(), Kind::Create { mode: 0o700 });
    }

    /// Plans new contents for a certificate, a file of settings or a copy of a bucket's
    /// credentials. The file keeps its mode and its owner.
    pub(crate) fn replace(&mut self, path: &str, contents: String) {
        assert!([".crt", ".env", ".json"].iter().any(|end| path.ends_with(end)), "{path} may hold a key");
        if self.read(path).ok().is_none_or(|former| former != contents.as_bytes()) {
            self.plan(path, contents.into(), Kind::Replace);
        }
    }

    /// Plans the file `path`, whether it exists or not. If it holds a key that is in use, first
    /// [back that up](Self::back_up).
    pub(crate) fn put(&mut self, path: &str, contents: impl Into<Vec<u8>>) {
        let contents = contents.into();
        if !self.has(path) {
            self.create(path, contents);
        } else if self.read(path).ok().is_none_or(|former| former != contents) {
            self.plan(path, contents, Kind::Replace);
        }
    }

    /// Plans a copy of the file `path` below the subdirectory `place`, unless that file is missing or an
    /// earlier run has copied it.
    pub(super) fn back_up(&mut self, path: &str, place: &str) -> anyhow::Result<()> {
        let copy = format!("{place}/{path}");
        if self.has(path) && !self.has(&copy) {
            self.create(&copy, self.read(path)?);
        }
        Ok(())
    }

    /// Plans a copy, below the subdirectory `place`, of each file that a planned change replaces. Returns the
    /// paths of all files that change, other than the hidden ones.
    pub(super) fn back_up_replaced(&mut self, place: &str) -> anyhow::Result<Vec<String>> {
        let mut changed_paths = Vec::new();
        let mut copies = Vec::new();
        for change in std::mem::take(&mut self.changes) {
            let path = change.path.strip_prefix(&self.root)?.display().to_string();
            if matches!(change.kind, Kind::Replace) {
                let former = read(&change.path).map_err(|error| io_error("read", &change.path, error))?;
                if former == change.contents {
                    continue;
                }
                copies.push((format!("{place}/{path}"), former));
            }
            changed_paths.extend((!path.starts_with('.')).then_some(path));
            self.changes.push(change);
        }
        // The copies are renamed into place first, so that no interruption loses a key.
        let replacements = std::mem::take(&mut self.changes);
        for (path, contents) in copies {
            self.create(&path, contents);
        }
        self.changes.extend(replacements);
        changed_paths.sort();
        Ok(changed_paths)
    }

    /// Returns the first subdirectory `STEM1`, `STEM2` and so on that does not exist.
    pub(super) fn unused_subdirectory(&self, stem: &str) -> String {
        let mut paths = (1_u64..).map(|number| format!("{stem}{number}"));
        let is_unused = |path: &String| self.is_missing(path) || self.path(path).try_exists().is_err();
        paths.find(is_unused).expect("the numbers do not end")
    }

    /// Plans to move the file `from` to the new path `to`. A new file may then take its place.
    pub(super) fn relocate_file(&mut self, from: &str, to: &str) -> anyhow::Result<()> {
        self.create(to, self.read(from)?);
        let path = self.path(from);
        self.changes.retain(|change| change.path != path);
        if path.symlink_metadata().is_ok() {
            self.removals.push(path);
        }
        Ok(())
    }

    /// Plans to move `STEM.key` and `STEM.crt` into the subdirectory `place`. A client may have taken its key
    /// away.
    pub(super) fn relocate_pair(&mut self, stem: &str, place: &str) -> anyhow::Result<()> {
        let mut files = vec![format!("{stem}.key"), format!("{stem}.crt")];
        files.retain(|file| self.has(file));
        files.iter().try_for_each(|file| self.relocate_file(file, &format!("{place}/{file}")))
    }

    /// Plans to put `line` before the first line of a file of keys.
    pub(crate) fn prepend(&mut self, path: &str, line: &str) -> anyhow::Result<()> {
        let contents = format!("{line}\n{}", self.read_text(path)?);
        self.plan(path, contents.into(), Kind::Replace);
        Ok(())
    }

    /// Plans to move the files below the subdirectory `from` to the new one `to`. New files may then take
    /// their places.
    pub(super) fn relocate(&mut self, from: &str, to: &str) -> anyhow::Result<()> {
        for file in self.tree(from)? {
            self.relocate_file(&format!("{from}/{file}"), &format!("{to}/{file}"))?;
        }
        Ok(())
    }

    fn plan(&mut self, path: &str, contents: Vec<u8>, mut kind: Kind) {
        let path = self.root.join(path);
        // A relocated file is still on disk. A new file at its path replaces it, and must not be deleted.
        if let Some(index) = self.removals.iter().position(|removed| *removed == path) {
            self.removals.remove(index);
            kind = Kind::Replace;
        }
        match self.changes.iter_mut().find(|change| change.path == path) {
            Some(earlier_change) => earlier_change.contents = contents,
            None => self.changes.push(Change { path, contents, kind }),
        }
    }

    /// Applies only the first `count` of the planned changes, as a command does that is killed. Returns
    /// whether that was all.
    #[cfg(test)]
    pub(super) fn commit_first(mut self, count: usize) -> anyhow::Result<bool> {
        let is_all = count >= self.changes.len();
        self.changes.truncate(count);
        self.commit().map(|()| is_all)
    }

    /// Applies the planned changes durably. After an error, the directory is as it was.
    pub(crate) fn commit(self) -> anyhow::Result<()> {
        let mut undo_log = Vec::new();
        let Err(mut cause) = self.apply(&mut undo_log) else {
            return self.remove_relocated();
        };
        for step in undo_log.into_iter().rev() {
            let (result, path) = match step {
                Undo::RemoveDirectory(path) => (fs::remove_dir(&path), path),
                Undo::RemoveFile(path) => (fs::remove_file(&path), path),
                Undo::Restore(copy, path) => {
                    (copy.persist(&path).map(drop).map_err(|failure| failure.error), path)
                }
            };
            if let Err(error) = result {
                cause = anyhow!("{cause:#}; {:#}", io_error("undo the change of", &path, error));
            }
        }
        Err(cause)
    }

    /// Deletes the originals of the files that were relocated, whose copies are durable, and the directories
    /// that become empty.
    fn remove_relocated(&self) -> anyhow::Result<()> {
        for path in &self.removals {
            fs::remove_file(path).map_err(|error| io_error("remove", path, error))?;
            for directory in path.ancestors().skip(1).take_while(|ancestor| *ancestor != self.root) {
                // The removal fails for a directory that has other files.
                let _ = fs::remove_dir(directory);
            }
        }
        Ok(())
    }

    /// Stages all files, renames them into place, and syncs their directories. Each change appends its
    /// inverse to `undo_log`.
    fn apply(&self, undo_log: &mut Vec<Undo>) -> anyhow::Result<()> {
        let mut staged_files = Vec::new();
        for change in &self.changes {
            let files = create_directories(parent(&change.path), undo_log).and_then(|()| change.stage());
            staged_files.push(files.map_err(|error| io_error("write", &change.path, error))?);
        }
        for (Change { path, .. }, (file, former)) in self.changes.iter().zip(staged_files) {
            let rename_result = match former {
                Some(former) => file.persist(path).map(|_| Undo::Restore(former, path.clone())),
                None => file.persist_noclobber(path).map(|_| Undo::RemoveFile(path.clone())),
            };
            undo_log.push(rename_result.map_err(|failure| io_error("write", path, failure.error))?);
        }
        let mut parents: Vec<_> = undo_log.iter().map(|step| parent(step.path())).collect();
        parents.sort();
        parents.dedup();
        parents
            .into_iter()
            .try_for_each(|path| crate::durable::sync(path).map_err(|error| io_error("sync", path, error)))
    }
}

impl Undo {
    fn path(&self) -> &Path {
        let (Self::RemoveDirectory(path) | Self::RemoveFile(path) | Self::Restore(_, path)) = self;
        path
    }
}

impl Change {
    /// Writes the new file under a temporary name, and a copy of the file that it replaces. Undoing then
    /// needs no space.
    fn stage(&self) -> io::Result<(NamedTempFile, Option<NamedTempFile>)> {
        let write = |contents: &[u8]| {
            let mut file = NamedTempFile::new_in(parent(&self.path))?;
            let mode = match self.kind {
                Kind::Create { mode } => mode,
                Kind::Replace => {
                    let former = self.path.metadata()?;
                    // Only root may give a file away, and only root needs to.
                    let _ = fchown(file.as_file(), Some(former.uid()), Some(former.gid()));
                    former.mode()
                }
            };
            file.as_file().set_permissions(Permissions::from_mode(mode))?;
            file.as_file_mut().write_all(contents)?;
            file.as_file().sync_all()?;
            io::Result::Ok(file)
        };
        let former = match self.kind {
            Kind::Create { .. } => None,
            Kind::Replace => Some(write(&read(&self.path)?)?),
        };
        Ok((write(&self.contents)?, former))
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."))
}

fn create_directories(path: &Path, undo_log: &mut Vec<Undo>) -> io::Result<()> {
    if !path.try_exists()? {
        create_directories(parent(path), undo_log)?;
        DirBuilder::new().mode(0o700).create(path)?;
        undo_log.push(Undo::RemoveDirectory(path.to_owned()));
    }
    Ok(())
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut contents = Vec::new();
    match File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut contents)? as u64 {
        ..=FILE_BYTES_MAX => Ok(contents),
        _ => Err(io::ErrorKind::FileTooLarge.into()),
    }
}

fn io_error(verb: &str, path: &Path, error: io::Error) -> anyhow::Error {
    anyhow::Error::new(error).context(format!("cannot {verb} {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_failure_undoes_every_change_and_overwrites_nothing() {
        let scratch = tempfile::tempdir().unwrap();
        for name in ["client-ca.crt", "cluster.env", "data.keys"] {
            fs::write(scratch.path().join(name), "former").unwrap();
        }
        let mut directory = Directory::open(scratch.path()).unwrap();
        directory.create("m4/peer.key", "new");
        directory.replace("cluster.env", "new".to_owned());
        directory.create("data.keys", "new");
        assert!(directory.commit().unwrap_err().to_string().contains("data.keys"));
        let left = fs::read_dir(scratch.path()).unwrap();
        let contents: Vec<_> = left.map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap()).collect();
        assert_eq!(contents, ["former"; 3]);
    }
}
