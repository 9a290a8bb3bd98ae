//! [`Linux`]: the socket options of Linux, and what it shows in `/proc`.

use std::fs::{self, File};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;

use socket2::SockRef;
use tokio::net::TcpStream;

use super::{Platform, ProcessUsage};

/// The platform of production.
pub(super) struct Linux;

impl Platform for Linux {
    /// Both sockets must set `SO_REUSEADDR` (socket(7)).
    fn can_listen_on_reserved_port(&self) -> bool {
        true
    }

    fn abstract_socket(&self, name: &[u8]) -> io::Result<SocketAddr> {
        SocketAddr::from_abstract_name(name)
    }

    fn limit_unsent_bytes(&self, socket: &TcpStream, bytes: u32) {
        // Without it, a client's progress is only noticed later.
        let _ = SockRef::from(socket).set_tcp_notsent_lowat(bytes);
    }

    fn evict_from_page_cache(&self, file: &File) {
        // It is advice, so its result is ignored.
        let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    }

    fn open_files_max(&self) -> Option<u64> {
        None
    }

    fn descriptor_directory(&self) -> &'static str {
        "/proc/self/fd"
    }

    /// It uses only the shell's builtins, because a container image may have no other program.
    fn list_children_command(&self) -> &'static str {
        r#"for list in /proc/"$1"/task/*/children; do ids=; read -r ids < "$list"; echo "$ids"; done"#
    }

    fn process_usage(&self) -> Option<ProcessUsage> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        // The name in brackets may hold anything. Numbers follow it, starting with the third field of
        // proc_pid_stat(5).
        let (_, numbers) = stat.rsplit_once(')')?;
        let field = |number: usize| numbers.split_whitespace().nth(number - 3)?.parse::<u64>().ok();
        let ticks_per_second = rustix::param::clock_ticks_per_second();
        #[expect(clippy::cast_precision_loss, reason = "ticks of CPU time stay far below 2^52")]
        let cpu_seconds = (field(14)? + field(15)?) as f64 / ticks_per_second as f64;
        let seconds_after_boot = field(22)? / ticks_per_second;
        Some(ProcessUsage {
            resident_bytes: field(24)? * rustix::param::page_size() as u64,
            virtual_bytes: field(23)?,
            cpu_seconds,
            start_time_seconds: boot_time_seconds().map(|boot| boot + seconds_after_boot),
        })
    }
}

/// Returns when the machine has booted, in seconds since the Unix epoch.
fn boot_time_seconds() -> Option<u64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    let seconds = stat.lines().find_map(|line| line.strip_prefix("btime "))?;
    seconds.trim().parse().ok()
}
