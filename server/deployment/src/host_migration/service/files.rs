//! [`UsedFiles`]: what a server opens apart from its data.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::Service;
use crate::host_migration::invocation::ServerInvocation;
use crate::host_migration::paths::{self, is_same, is_within};
use crate::host_migration::process::{OpenFile, Process};

/// The settings whose URLs may be Unix sockets.
const LISTENERS: [&str; 4] =
    ["listen-client-urls", "listen-client-http-urls", "listen-peer-urls", "listen-metrics-urls"];

/// The settings with files that only Kelson reads.
const KELSONS_FILES: [&str; 2] = ["encryption-key-file", "auth-root-password-file"];

/// The files of a server, without those that change their owner with the data.
pub(super) struct UsedFiles {
    /// The files that the settings name.
    pub named: BTreeSet<PathBuf>,
    /// The files that the process has open only for writing.
    pub logs: BTreeSet<PathBuf>,
    /// The directories in which the server creates files.
    pub output_directories: BTreeSet<PathBuf>,
}

impl UsedFiles {
    /// Finds the files of the server with `settings`. Only a running one shows its logs.
    pub(super) fn of(service: &Service, settings: &ServerInvocation, process: Option<Process>) -> Self {
        let mut named = settings.named_paths();
        named.retain(|path| path.is_file() && !service.moves(&paths::resolve(path)));
        let is_log = |process: Process, file: &OpenFile| {
            // systemd opens standard output and standard error.
            let is_inherited = ["fd/1", "fd/2"].iter().any(|entry| is_same(&file.path, &process.path(entry)));
            // With wrong directories, the WAL and its spare file would pass for logs.
            let name = paths::name_of(&file.path);
            let is_wal = name.ends_with(".wal") || ["0.tmp", "1.tmp"].contains(&name);
            (!is_inherited || is_named(settings, &file.path))
                && !is_wal
                && process.only_writes(file)
                && file.path.is_file()
                && !service.moves(&file.path)
        };
        let logs: BTreeSet<_> = process
            .into_iter()
            .flat_map(|process| process.open_files().filter(move |file| is_log(process, file)))
            .map(|file| file.path)
            .collect();

        let lists =
            LISTENERS.into_iter().filter_map(|name| settings.setting(name)).collect::<Vec<_>>().join(",");
        let socket_directory = |url: &str| {
            let (scheme, path) = url.trim().split_once("://")?;
            Path::new(path).parent().filter(|_| scheme.starts_with("unix")).map(Path::to_owned)
        };
        let mut output_directories: BTreeSet<_> = lists.split(',').filter_map(socket_directory).collect();
        output_directories.extend(settings.setting("auto-backup-dir").map(PathBuf::from));
        output_directories.retain(|path| path.is_absolute());
        // A rotation renames the log, and creates a new one.
        if settings.is_on("enable-log-rotation") {
            output_directories.extend(logs.iter().filter_map(|log| log.parent()).map(Path::to_owned));
        }
        Self { named, logs, output_directories }
    }

    /// Returns those of the named files that etcd reads too.
    pub(super) fn named_for_etcd(&self, settings: &ServerInvocation) -> impl Iterator<Item = &PathBuf> {
        let kelsons_files = KELSONS_FILES.map(|name| settings.path(name));
        self.named.iter().filter(move |path| !kelsons_files.iter().flatten().any(|own| own == *path))
    }

    /// Returns the logs and the output directories.
    pub(super) fn written(&self) -> impl Iterator<Item = &PathBuf> {
        self.logs.union(&self.output_directories)
    }
}

/// Whether `settings` name `file` by a path of its own, and not as `/dev/stderr`.
pub(super) fn is_named(settings: &ServerInvocation, file: &Path) -> bool {
    settings.named_paths().iter().any(|path| is_same(path, file))
}

impl Service {
    /// Whether `path` changes its owner with the data.
    pub(super) fn moves(&self, path: &Path) -> bool {
        let member = self.etcd_dir.join("member");
        [&self.kelson_dir, &member]
            .into_iter()
            .chain(&self.wal_dir)
            .any(|directory| is_within(path, directory))
    }
}
