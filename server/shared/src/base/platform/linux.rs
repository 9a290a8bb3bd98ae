//! [`Linux`]: the socket options of Linux, and what it shows in `/proc`.

use std::fs::File;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;

use procfs::process::Process;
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

    fn process_usage(&self, pid: Option<i32>) -> Option<ProcessUsage> {
        let process = pid.map_or_else(Process::myself, Process::new).ok()?;
        let stat = process.stat().ok()?;
        let ticks_per_second = procfs::ticks_per_second();
        #[expect(clippy::cast_precision_loss, reason = "ticks of CPU time stay far below 2^52")]
        let cpu_seconds = (stat.utime + stat.stime) as f64 / ticks_per_second as f64;
        let boot_time_seconds = procfs::boot_time_secs().ok();
        Some(ProcessUsage {
            resident_bytes: stat.rss * procfs::page_size(),
            virtual_bytes: stat.vsize,
            cpu_seconds,
            io_bytes: process.io().map_or(0, |io| io.rchar + io.wchar + io.read_bytes),
            start_ticks: stat.starttime,
            start_time_seconds: boot_time_seconds.map(|boot| boot + stat.starttime / ticks_per_second),
        })
    }
}
