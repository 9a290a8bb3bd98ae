//! [`Reloaded`]: a value that is built from files, and built again when they change.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs};

use parking_lot::{Mutex, MutexGuard};

/// Changes whenever the contents of a file do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FileSign {
    /// The status change time, which unlike the modification time cannot be preserved by `cp -p`.
    changed: (i64, i64),
    length: u64,
    inode: u64,
}

impl FileSign {
    /// The current sign of `file`, or the default if it does not exist.
    pub(super) fn of(file: &Path) -> Self {
        let sign = |file: fs::Metadata| Self {
            changed: (file.ctime(), file.ctime_nsec()),
            length: file.len(),
            inode: file.ino(),
        };
        fs::metadata(file).map(sign).unwrap_or_default()
    }
}

/// A value that follows its files. While they are unusable, as in the middle of a rotation, the previous
/// value stays in use.
pub(super) struct Reloaded<T> {
    /// What the log calls the files.
    what: &'static str,
    files: Vec<PathBuf>,
    load: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
    state: Mutex<State<T>>,
}

struct State<T> {
    value: Arc<T>,
    /// The files as they were when `value` was loaded.
    loaded: Vec<FileSign>,
    /// The files as they were when a failure was last logged.
    failed: Vec<FileSign>,
    /// Why the newest attempt to load the files has failed.
    error: Option<String>,
}

impl<T> Reloaded<T> {
    /// Calls `load` for the first time.
    pub(super) fn open(
        what: &'static str,
        files: Vec<PathBuf>,
        load: impl Fn() -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Self, String> {
        // The signs come first, so that a change during the load is noticed.
        let loaded = signs(&files);
        let state = State { value: Arc::new(load()?), loaded, failed: Vec::new(), error: None };
        Ok(Self { what, files, load: Box::new(load), state: Mutex::new(state) })
    }

    /// The newest value that could be loaded. Costs one `stat` per file. A failed load is retried at each
    /// call, because its cause may be transient, and is logged once.
    pub(super) fn current(&self) -> Arc<T> {
        self.refresh().value.clone()
    }

    /// Returns why the files cannot be loaded as they are now. It costs as much as [`Self::current`].
    pub(super) fn load_error(&self) -> Option<String> {
        self.refresh().error.clone()
    }

    /// Loads the files if they have changed, and returns the state.
    fn refresh(&self) -> MutexGuard<'_, State<T>> {
        let (what, signs) = (self.what, signs(&self.files));
        let mut state = self.state.lock();
        state.error = None;
        if state.loaded != signs {
            match (self.load)() {
                Ok(value) => {
                    tracing::info!(files = ?self.files, "reloaded the {what}");
                    (state.value, state.loaded) = (Arc::new(value), signs);
                    state.failed.clear();
                }
                Err(error) if state.failed != signs => {
                    tracing::warn!(error, "failed to reload the {what}; the previous one stays in use");
                    (state.failed, state.error) = (signs, Some(error));
                }
                Err(error) => state.error = Some(error),
            }
        }
        state
    }
}

impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reloaded").field(&self.files).finish()
    }
}

fn signs(files: &[PathBuf]) -> Vec<FileSign> {
    files.iter().map(|file| FileSign::of(file)).collect()
}
