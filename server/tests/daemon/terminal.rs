//! [`Terminal`]: an interactive shell on a pseudo-terminal, with job control, as a user has one.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{FromRawFd, OwnedFd};
use std::path::Path;
use std::process::Child;
use std::sync::Arc;

use kelson_launcher::{PATIENCE, command_in};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::KELSON;

pub const CTRL_C: &str = "\x03";
pub const CTRL_D: &str = "\x04";
pub const CTRL_Z: &str = "\x1a";
pub const PROMPT: &str = "prompt> ";

pub struct Terminal {
    shell: Child,
    keyboard: File,
    screen: Arc<Screen>,
}

/// What the terminal has shown and the test has not read yet, without carriage returns.
#[derive(Default)]
struct Screen {
    unread: Mutex<String>,
    changed: Notify,
}

impl Terminal {
    /// Starts bash in `directory`, and waits for its first prompt.
    ///
    /// As in a clone after a build, the binary is at `target/debug/kelson`. `TMPDIR` is `directory` too.
    pub async fn open(directory: &Path) -> Self {
        let binary = directory.join("target/debug/kelson");
        if !binary.exists() {
            std::fs::create_dir_all(directory.join("target/debug")).expect("writable");
            std::os::unix::fs::symlink(KELSON, binary).expect("writable");
        }
        let (keyboard, device) = open_pseudo_terminal();
        let stream = || device.try_clone().expect("a free descriptor");
        // If the tests run as a background job or under nohup, they inherit ignored signals. The shell would
        // pass those on, and Ctrl-C would not stop a command.
        let shell = command_in(Path::new("setsid"), directory)
            .args(["--ctty", "env", "--default-signal"])
            .args(["bash", "--norc", "--noediting", "-i"])
            .envs([("PS1", PROMPT), ("TERM", "dumb"), ("HISTFILE", ""), ("LC_ALL", "C")])
            .env("TMPDIR", directory)
            .stdin(stream())
            .stdout(stream())
            .stderr(stream())
            .spawn()
            .expect("setsid and bash");
        let screen = Arc::<Screen>::default();
        let (mut output, shown) = (keyboard.try_clone().expect("a free descriptor"), screen.clone());
        let copy = move || {
            let mut buffer = [0; 4096];
            // The read fails once the last process on the terminal has exited.
            while let Ok(length @ 1..) = output.read(&mut buffer) {
                *shown.unread.lock() += &String::from_utf8_lossy(&buffer[..length]).replace('\r', "");
                shown.changed.notify_one();
            }
        };
        std::thread::Builder::new().spawn(copy).expect("a thread");
        let terminal = Self { shell, keyboard, screen };
        terminal.read_until(PROMPT).await;
        terminal
    }

    /// Types `keys`.
    pub fn press(&self, keys: &str) {
        (&self.keyboard).write_all(keys.as_bytes()).expect("an open terminal");
    }

    /// Types `line`, presses Enter, and skips the terminal's echo.
    pub async fn enter(&self, line: &str) {
        let line = format!("{line}\n");
        self.press(&line);
        self.read_until(&line).await;
    }

    /// Runs a one-line `command` at the shell's prompt, and returns its output.
    pub async fn run(&self, command: &str) -> String {
        self.enter(command).await;
        self.read_until(PROMPT).await
    }

    /// Waits until the terminal shows `text`. Returns the unread output before it, and skips `text` itself.
    pub async fn read_until(&self, text: &str) -> String {
        loop {
            if let Some(before) = self.screen.take_through(text) {
                return before;
            }
            let changed = tokio::time::timeout(PATIENCE, self.screen.changed.notified()).await;
            assert!(changed.is_ok(), "no {text:?} in:\n{}", self.screen.unread.lock());
        }
    }
}

impl Screen {
    fn take_through(&self, text: &str) -> Option<String> {
        let mut unread = self.unread.lock();
        let start = unread.find(text)?;
        let before = unread[..start].to_owned();
        unread.drain(..start + text.len());
        Some(before)
    }
}

impl Drop for Terminal {
    /// Sends SIGHUP, as closing the window does. The shell passes it on to its jobs.
    fn drop(&mut self) {
        let pid = rustix::process::Pid::from_child(&self.shell);
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::HUP);
        let _ = self.shell.wait();
    }
}

/// Returns both ends of a new pseudo-terminal: the user's, and that of the programs.
///
/// `openpty` is not used because it cannot set close-on-exec, so the processes of other tests would inherit
/// the descriptors.
fn open_pseudo_terminal() -> (File, OwnedFd) {
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: no call takes a pointer, and both descriptors are checked, new, and owned by nothing else.
    unsafe {
        let keyboard = libc::posix_openpt(flags);
        assert!(keyboard >= 0 && libc::unlockpt(keyboard) == 0);
        let device = libc::ioctl(keyboard, libc::TIOCGPTPEER, flags);
        assert!(device >= 0);
        (File::from_raw_fd(keyboard), OwnedFd::from_raw_fd(device))
    }
}
