//! [`Process`]: what `/proc` shows of a running server.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kelson_shared::base::platform::{ProcessUsage, platform};
use rustix::process::{Pid, Signal};

use super::paths::{self, is_same};
use super::system::wait_until;

/// How long a server gets between SIGTERM and SIGKILL. etcd finishes its requests in that time, but an open
/// watch would delay its exit by 7 s for each listener.
pub(super) const GRACE_TIME: Duration = Duration::from_millis(500);

/// A process. It may exit at any moment, after which its properties are empty.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Process {
    pub pid: i32,
}

/// A file that a process has open.
pub(super) struct OpenFile {
    /// The link in `/proc`, which leads to the file from any mount namespace.
    pub descriptor: PathBuf,
    /// The path by which the file was opened.
    pub path: PathBuf,
}

impl Process {
    /// Returns all processes of the machine.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        Self::listed_in("/proc".into())
    }

    fn listed_in(directory: PathBuf) -> impl Iterator<Item = Self> {
        let entries = paths::entries(&directory).into_iter();
        entries.filter_map(|path| paths::name_of(&path).parse().ok().map(|pid| Self { pid }))
    }

    /// Returns the path of `entry` in its directory in `/proc`.
    pub(super) fn path(self, entry: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/{entry}", self.pid))
    }

    fn read(self, entry: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.path(entry)).unwrap_or_default()).into_owned()
    }

    /// Returns the name by which its program was started.
    pub(super) fn name(self) -> String {
        self.read("comm").trim_end().to_owned()
    }

    /// Whether one of its threads runs or is held up: it waits for a CPU or a disk, or is suspended.
    pub(super) fn is_busy(self) -> bool {
        Self::listed_in(self.path("task")).any(|thread| {
            thread.status("State").first().is_some_and(|state| ["R", "D", "T"].contains(&state.as_str()))
        })
    }

    /// Returns the path of its program, without links. A process that has exited has none.
    pub(super) fn program(self) -> Option<PathBuf> {
        fs::read_link(self.path("exe")).ok()
    }

    /// Returns its command line, with the program's name.
    pub(super) fn command_line(self) -> Vec<String> {
        self.read("cmdline").split_terminator('\0').map(str::to_owned).collect()
    }

    pub(super) fn environment(self) -> Vec<(String, String)> {
        let text = self.read("environ");
        let pairs = text.split('\0').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    pub(super) fn working_directory(self) -> PathBuf {
        fs::read_link(self.path("cwd")).unwrap_or_else(|_| "/".into())
    }

    /// Returns the words of the line `field` in its status, such as `Uid` or `Groups`.
    pub(super) fn status(self, field: &str) -> Vec<String> {
        let status = self.read("status");
        let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        line.unwrap_or_default().split_whitespace().map(str::to_owned).collect()
    }

    pub(super) fn uid(self) -> Option<u32> {
        self.path("").metadata().ok().map(|directory| directory.uid())
    }

    /// Returns the name of the innermost systemd service in its control group, without the suffix.
    pub(super) fn service(self) -> Option<String> {
        let groups = self.read("cgroup");
        let mut parts = groups.split(['/', '\n']);
        parts
            .rfind(|part| part.ends_with(".service"))
            .map(|part| part.trim_end_matches(".service").to_owned())
    }

    fn usage(self) -> Option<ProcessUsage> {
        platform().process_usage(Some(self.pid))
    }

    /// Returns a text that differs for each process, also if the kernel uses a pid again.
    pub(super) fn identity(self) -> String {
        format!("{}:{}", self.pid, self.usage().map_or(0, |usage| usage.start_ticks))
    }

    /// Returns the Unix time of its start in seconds. It can be up to 2 s too early.
    pub(super) fn start_time(self) -> Option<u64> {
        self.usage()?.start_time_seconds
    }

    /// Returns the bytes that it has read and written.
    pub(super) fn io_bytes(self) -> u64 {
        self.usage().map_or(0, |usage| usage.io_bytes)
    }

    pub(super) fn open_files(self) -> impl Iterator<Item = OpenFile> {
        paths::entries(&self.path("fd")).into_iter().filter_map(|descriptor| {
            let path = fs::read_link(&descriptor).ok().filter(|path| path.is_absolute())?;
            Some(OpenFile { descriptor, path })
        })
    }

    pub(super) fn has_open(self, file: &Path) -> bool {
        self.open_files().any(|open| is_same(&open.descriptor, file))
    }

    /// Returns the data directory whose database it has open, by the path that it has used.
    pub(super) fn open_data_dir(self) -> Option<PathBuf> {
        let database = self.open_files().find(|open| open.path.ends_with("member/snap/db"))?;
        database.path.ancestors().nth(3).map(Path::to_owned)
    }

    /// Whether it has opened `file` only for writing, or for appending.
    pub(super) fn only_writes(self, file: &OpenFile) -> bool {
        let info = self.read(&format!("fdinfo/{}", paths::name_of(&file.descriptor)));
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
        let flags = flags.and_then(|octal| i32::from_str_radix(octal.trim(), 8).ok());
        flags.is_some_and(|flags| flags & (libc::O_WRONLY | libc::O_APPEND) != 0)
    }

    /// Waits until it has exited, for at most `limit`. Returns whether it has.
    pub(super) fn await_exit(self, limit: Duration) -> bool {
        // The files of a process are closed only when its last thread has ended.
        wait_until(limit, || self.program().is_none() && paths::entries(&self.path("task")).len() <= 1)
    }

    /// Sends it `signal`, unless it has exited.
    pub(super) fn signal(self, signal: Signal) {
        if let Some(pid) = Pid::from_raw(self.pid) {
            let _ = rustix::process::kill_process(pid, signal);
        }
    }
}
