//! [`Directory`]: reads a cluster's directory, and applies a command's changes to it completely or not at all.
//!
//! Every file is written and synced under a temporary name, with mode 0600, before the first one is renamed into place. A new
//! file never takes the place of an existing one, and the commands replace only certificates and settings.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// Largest file that is read, in bytes. A bundle of all public CAs has less.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The file that makes a subdirectory that of a member.
pub(super) const MEMBER_SETTINGS: &str = "kelson.env";

/// A cluster's directory, and the changes that have not been applied yet. Paths are relative to it.
pub(super) struct Directory {
    root: PathBuf,
    changes: Vec<Change>,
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
    pub(super) fn empty(root: &Path) -> Result<Self, String> {
        match fs::read_dir(root).map(|mut entries| entries.next().is_none()) {
            Ok(false) => Err(format!(
                "{} is not empty, and its files stay as they are; choose a new directory, or see 'kelson help certs'",
                root.display()
            )),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("use", root, &error)),
            _ => Ok(Self {
                root: root.to_owned(),
                changes: Vec::new(),
                _lock: None,
            }),
        }
    }

    /// Opens the directory of an existing cluster.
    pub(super) fn open(root: &Path) -> Result<Self, String> {
        let lock = File::open(root).map_err(|error| failed("open", root, &error))?;
        // Some network file systems cannot lock a directory. The commands are still safe one at a time.
        let _ = lock.lock();
        if !root.join("client-ca.crt").exists() {
            return Err(format!(
                "{} has no client-ca.crt, so it is not a directory that 'kelson init' has written",
                root.display()
            ));
        }
        Ok(Self {
            root: root.to_owned(),
            changes: Vec::new(),
            _lock: Some(lock),
        })
    }

    /// Returns `path` as the user would write it.
    pub(super) fn show(&self, path: &str) -> String {
        self.root.join(path).display().to_string()
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.root.join(path).symlink_metadata().is_ok()
    }

    pub(super) fn read(&self, path: &str) -> Result<Vec<u8>, String> {
        let path = self.root.join(path);
        read(&path).map_err(|error| failed("read", &path, &error))
    }

    pub(super) fn read_text(&self, path: &str) -> Result<String, String> {
        String::from_utf8(self.read(path)?).map_err(|_| format!("{} is not UTF-8", self.show(path)))
    }

    /// Returns the sorted names of the regular files in the subdirectory `path`.
    pub(super) fn files(&self, path: &str) -> Result<Vec<String>, String> {
        self.names(path, Path::is_file)
    }

    /// Returns the sorted names of the members' directories.
    pub(super) fn members(&self) -> Result<Vec<String>, String> {
        self.names("", |path| path.join(MEMBER_SETTINGS).is_file())
    }

    fn names(&self, path: &str, is_wanted: fn(&Path) -> bool) -> Result<Vec<String>, String> {
        let path = self.root.join(path);
        let entries = fs::read_dir(&path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(|error| failed("list", &path, &error))?;
        let wanted = entries.iter().filter(|entry| is_wanted(&entry.path()));
        let mut names: Vec<_> = wanted
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect();
        names.retain(|name| !name.starts_with('.'));
        names.sort();
        Ok(names)
    }

    /// Plans a new file that only its owner can read.
    pub(super) fn create(&mut self, path: &str, contents: impl Into<Vec<u8>>) {
        self.plan(path, contents.into(), Kind::Create { mode: 0o600 });
    }

    /// Plans a new script that only its owner can run.
    pub(super) fn create_script(&mut self, path: &str, contents: &str) {
        self.plan(path, contents.into(), Kind::Create { mode: 0o700 });
    }

    /// Plans new contents for a certificate or a file of settings. The file keeps its mode and its owner.
    pub(super) fn replace(&mut self, path: &str, contents: String) {
        assert!(
            path.ends_with(".crt") || path.ends_with(".env"),
            "{path} may hold a key"
        );
        self.plan(path, contents.into(), Kind::Replace);
    }

    fn plan(&mut self, path: &str, contents: Vec<u8>, kind: Kind) {
        let path = self.root.join(path);
        self.changes.push(Change { path, contents, kind });
    }

    /// Applies the planned changes durably. After an error, the directory is as it was.
    pub(super) fn commit(self) -> Result<(), String> {
        let mut steps = Vec::new();
        let Err(mut cause) = self.apply(&mut steps) else {
            return Ok(());
        };
        for step in steps.into_iter().rev() {
            let (result, path) = match step {
                Undo::RemoveDirectory(path) => (fs::remove_dir(&path), path),
                Undo::RemoveFile(path) => (fs::remove_file(&path), path),
                Undo::Restore(copy, path) => (copy.persist(&path).map(drop).map_err(|it| it.error), path),
            };
            if let Err(error) = result {
                cause = format!("{cause}; {}", failed("undo the change of", &path, &error));
            }
        }
        Err(cause)
    }

    fn apply(&self, steps: &mut Vec<Undo>) -> Result<(), String> {
        let mut staged = Vec::new();
        for change in &self.changes {
            let files = create_directories(parent(&change.path), steps).and_then(|()| change.stage());
            staged.push(files.map_err(|error| failed("write", &change.path, &error))?);
        }
        for (Change { path, .. }, (file, former)) in self.changes.iter().zip(staged) {
            let placed = match former {
                Some(former) => file.persist(path).map(|_| Undo::Restore(former, path.clone())),
                None => file
                    .persist_noclobber(path)
                    .map(|_| Undo::RemoveFile(path.clone())),
            };
            steps.push(placed.map_err(|it| failed("write", path, &it.error))?);
        }
        let mut parents: Vec<_> = steps.iter().map(|step| parent(step.path())).collect();
        parents.sort();
        parents.dedup();
        parents.into_iter().try_for_each(|path| {
            let synced = File::open(path).and_then(|directory| directory.sync_all());
            synced.map_err(|error| failed("sync", path, &error))
        })
    }
}

impl Undo {
    fn path(&self) -> &Path {
        let (Self::RemoveDirectory(path) | Self::RemoveFile(path) | Self::Restore(_, path)) = self;
        path
    }
}

impl Change {
    /// Writes the new file under a temporary name, and a copy of the file that it replaces. Undoing then needs no space.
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
    path.parent()
        .filter(|parent| *parent != Path::new(""))
        .unwrap_or(Path::new("."))
}

fn create_directories(path: &Path, steps: &mut Vec<Undo>) -> io::Result<()> {
    if !path.try_exists()? {
        create_directories(parent(path), steps)?;
        DirBuilder::new().mode(0o700).create(path)?;
        steps.push(Undo::RemoveDirectory(path.to_owned()));
    }
    Ok(())
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut contents = Vec::new();
    match File::open(path)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut contents)? as u64
    {
        ..=FILE_BYTES_MAX => Ok(contents),
        _ => Err(io::ErrorKind::FileTooLarge.into()),
    }
}

fn failed(verb: &str, path: &Path, error: &io::Error) -> String {
    format!("cannot {verb} {}: {error}", path.display())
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
        assert!(directory.commit().unwrap_err().contains("data.keys"));
        let left = fs::read_dir(scratch.path()).unwrap();
        let contents: Vec<_> = left
            .map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap())
            .collect();
        assert_eq!(contents, ["former"; 3]);
    }
}
