//! [`Platform`]: everything in this crate that differs between operating systems.
//!
//! The trait's default methods are the portable behavior, which Linux and macOS can both run. Each system
//! overrides what it can do better. Linux is for production, and macOS for development.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

use std::fs::File;
use std::io;
use std::os::unix::net::SocketAddr;
use std::sync::LazyLock;

use tokio::net::TcpStream;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
use self::Portable as Native;
#[cfg(target_os = "linux")]
use self::linux::Linux as Native;
#[cfg(target_os = "macos")]
use self::macos::MacOs as Native;

/// A limit on open files that every system grants if its hard limit does. Source: `OPEN_MAX` in setrlimit(2)
/// of macOS.
const OPEN_MAX: u64 = 10_240;

/// Returns the platform that this process runs on.
///
/// A build with debug assertions returns the portable one if `KELSON_PORTABLE` is set, so that tests on Linux
/// can run it.
pub fn platform() -> &'static dyn Platform {
    static IS_PORTABLE: LazyLock<bool> = LazyLock::new(|| std::env::var_os("KELSON_PORTABLE").is_some());
    if cfg!(debug_assertions) && *IS_PORTABLE { &Portable } else { &Native }
}

/// What a process has used so far.
pub struct ProcessUsage {
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    pub cpu_seconds: f64,
    /// The bytes that it has read and written; 0 if the caller may not see them.
    pub io_bytes: u64,
    /// The clock ticks from the boot to its start.
    pub start_ticks: u64,
    /// Its start, in seconds since the Unix epoch. It can be up to 2 s too early.
    pub start_time_seconds: Option<u64>,
}

/// The facts about sockets, descriptors and processes that POSIX leaves open.
pub trait Platform {
    /// Whether a listener can bind a port while another socket, which does not listen, stays bound to it.
    fn can_listen_on_reserved_port(&self) -> bool {
        false
    }

    /// Returns the address of the Unix socket with the abstract `name` (unix(7) of Linux).
    fn abstract_socket(&self, _name: &[u8]) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Asks the kernel to accept no further write to `socket` while it holds `bytes` that are not sent yet.
    fn limit_unsent_bytes(&self, _socket: &TcpStream, _bytes: u32) {}

    /// Advises the kernel to drop `file` from the page cache.
    fn evict_from_page_cache(&self, _file: &File) {}

    /// Returns the most files that a process can open if that may be less than its hard limit, and otherwise
    /// `None`.
    fn open_files_max(&self) -> Option<u64> {
        Some(OPEN_MAX)
    }

    /// Returns the directory that has an entry for each open descriptor of this process.
    fn descriptor_directory(&self) -> &'static str {
        "/dev/fd"
    }

    /// Returns a shell command that prints the ids of the children of process `$1`.
    fn list_children_command(&self) -> &'static str {
        r#"pgrep -P "$1""#
    }

    /// Returns what process `pid`, or else this process, has used. Returns `None` if the system does not
    /// tell.
    fn process_usage(&self, _pid: Option<i32>) -> Option<ProcessUsage> {
        None
    }
}

/// The platform that overrides nothing.
pub(super) struct Portable;

impl Platform for Portable {}
