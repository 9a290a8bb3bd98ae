//! [`Process`]: a child process that ends with its owner, and its log and memory.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, setrlimit};

/// Number of log lines that the message of a failing test shows.
const TAIL_LINES: usize = 15;

/// Returns the last lines of `log`, for the message of a failing test.
pub(crate) fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

/// Prints the [`tail`] of the file `log` if the test is failing.
pub(crate) fn print_tail_on_panic(log: &Path) {
    if std::thread::panicking()
        && let Ok(text) = std::fs::read_to_string(log)
    {
        eprintln!("the last lines of {}:\n{}", log.display(), tail(&text));
    }
}

/// Lets the tests of this process open thousands of connections. The default limit is 256 on macOS, and often
/// 1,024 on Linux.
fn raise_descriptor_limit() {
    /// Source: `OPEN_MAX` in setrlimit(2) of macOS, which can refuse more.
    const WANTED: u64 = 10_240;
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < WANTED) {
        limit.current = Some(limit.maximum.map_or(WANTED, |maximum| maximum.min(WANTED)));
        // If this fails, a test that needs more reports that.
        let _ = setrlimit(Resource::Nofile, limit);
    }
}

/// A member's process. Dropping it sends SIGKILL, which a member must survive, so a failing test leaves none
/// behind.
pub struct Process {
    child: Child,
    /// `None` if the log goes to a pipe.
    log: Option<PathBuf>,
}

impl Process {
    /// Starts `command`, and appends its output to the file `log`.
    pub fn spawn(command: &mut Command, log: &Path) -> Self {
        let file = File::options().create(true).append(true).open(log);
        let file = file.expect("the log's directory is writable");
        command.stdout(file.try_clone().expect("a free descriptor"));
        Self::start(command.stderr(file), Some(log.to_owned()))
    }

    /// Starts `command`, and returns its log as a pipe. Unlike a file, that works under a limit on file
    /// sizes.
    pub fn spawn_piped(command: &mut Command) -> (Self, ChildStderr) {
        let mut process = Self::start(command.stdout(Stdio::null()).stderr(Stdio::piped()), None);
        let log = process.child.stderr.take().expect("it was piped");
        (process, log)
    }

    fn start(command: &mut Command, log: Option<PathBuf>) -> Self {
        raise_descriptor_limit();
        match command.spawn() {
            Ok(child) => Self { child, log },
            Err(error) => panic!("cannot start {}: {error}", command.get_program().display()),
        }
    }

    /// Returns the process id.
    pub fn pid(&self) -> i32 {
        self.child.id().cast_signed()
    }

    /// Sends the signal with this number. The process must not have been seen to end.
    pub fn signal(&self, number: i32) {
        let signal = Signal::from_named_raw(number).expect("a signal's number");
        kill_process(Pid::from_child(&self.child), signal).expect("the process exists");
    }

    /// Returns the exit status, or `None` while the process runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    /// Whether the process has ended.
    pub fn has_ended(&mut self) -> bool {
        self.exit_status().is_some()
    }

    /// Returns the resident memory in bytes (`VmRSS` of proc(5)), or `None` once the process has ended.
    /// Under qemu-user it leaves out the emulator's translated code, which grows with each path that the
    /// server takes.
    pub fn resident_bytes(&self) -> Option<u64> {
        if !cfg!(target_os = "linux") {
            let printed =
                crate::outcome(crate::command("ps").args(["-o", "rss=", "-p", &self.pid().to_string()]));
            return printed.ok()?.trim().parse::<u64>().ok().map(|kibibytes| kibibytes * 1024);
        }
        Some(self.status_bytes("VmRSS:")?.saturating_sub(self.translated_bytes()?))
    }

    /// Returns the resident bytes of the mappings that are both writable and executable. A native server has
    /// none.
    fn translated_bytes(&self) -> Option<u64> {
        let mappings = std::fs::read_to_string(format!("/proc/{}/smaps", self.pid())).ok()?;
        mappings.split(" rwxp ").skip(1).map(|mapping| field_bytes(mapping, "Rss:")).sum()
    }

    /// Returns the peak of the resident memory in bytes (`VmHWM` of proc(5)), or `None` once the process has
    /// ended. Only Linux records a peak. Elsewhere this is the current size.
    pub fn peak_resident_bytes(&self) -> Option<u64> {
        if !cfg!(target_os = "linux") {
            return self.resident_bytes();
        }
        self.status_bytes("VmHWM:")
    }

    fn status_bytes(&self, field: &str) -> Option<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).ok()?;
        field_bytes(&status, field)
    }

    /// Returns the content of the log file.
    pub fn log(&self) -> String {
        let path = self.log.as_ref().expect("the log is a file");
        std::fs::read_to_string(path).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        drop(self.child.kill());
        drop(self.child.wait());
        if let Some(log) = &self.log {
            print_tail_on_panic(log);
        }
    }
}

/// Returns the first size called `field` in the text of a file of proc(5), in bytes.
fn field_bytes(text: &str, field: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes << 10)
}
