//! [`Volume`]: an emulated cloud volume for the data directory of one member.
//!
//! ```text
//! member
//!   ext4 or XFS    a real file system, with the kernel's page cache and readahead
//!   loop device    merges and splits requests as a real device's queue does, and counts them
//!   FUSE file      delays each response according to the volume's latency and limits
//!   image          a sparse file without a name, on the file system of `--dir`
//! ```
//!
//! Each volume has a process of its own, which runs [`serve`]. A thread of the benchmark could not serve the
//! FUSE file safely: if the benchmark were killed while another of its threads waited for the volume, that
//! wait would never end. The process removes the volume when its standard input closes, so it also does that
//! after the benchmark was killed. All mounts are in a private mount namespace, which [`isolate`] creates.
//!
//! The device has a queue of 64 requests of at most 256 KiB, no I/O scheduler, no discard and no volatile
//! cache. Its size is twice the member's quota. Its counts are taken after the kernel has merged adjacent
//! requests, and include the file system's journal and metadata.
//!
//! Logs, certificates, saved snapshots and archives are not on a volume, and the calibration measures the
//! disk of `--dir`. The emulation shares the cores with the members, but its time counts neither as theirs
//! nor as the generator's.

mod admission;
mod loop_device;
mod process;
mod slow_file;
pub(crate) mod spec;

use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::thread::{CapabilitySet, capabilities};

pub(crate) use self::process::serve;
use self::spec::VolumeSpec;
use super::binary;
use super::cleanup::wait_until;
use super::disk_io::DiskIo;

/// The hidden subcommand that runs [`serve`].
pub(crate) const SUBCOMMAND: &str = "serve-volume";
/// The limit on the wait for a volume's removal, which first writes all dirty pages at the volume's speed.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// Checks that volumes of `spec` can be created, and moves this thread into a private mount namespace. Call
/// it before other threads are started, because only later threads and processes share that namespace.
///
/// Without the namespace, any container that starts during the run would copy the volumes' mounts, and keep
/// them in use.
pub(crate) fn isolate(spec: VolumeSpec) -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "--volume needs root, to create loop devices and mounts");
    for (program, package) in [
        ("losetup", "util-linux"),
        ("mount", "util-linux"),
        ("umount", "util-linux"),
        spec.file_system.mkfs(),
    ] {
        binary::on_path(program).with_context(|| format!("--volume needs {package}"))?;
    }
    for device in ["/dev/fuse", loop_device::CONTROL] {
        ensure!(Path::new(device).exists(), "--volume needs {device}");
    }
    // SAFETY: the call takes no pointer, and this flag leaves the file descriptors shared.
    if unsafe { libc::unshare(libc::CLONE_NEWNS) } != 0 {
        return Err(io::Error::last_os_error()).context("--volume cannot create a mount namespace");
    }
    let effective = capabilities(None)?.effective;
    for (capability, name, risk) in [
        (CapabilitySet::SYS_NICE, "CAP_SYS_NICE", "all cores are busy"),
        (CapabilitySet::SYS_RESOURCE, "CAP_SYS_RESOURCE", "the machine is short of memory"),
    ] {
        if !effective.contains(capability) {
            eprintln!("warning: without {name}, a volume can be slower than its limits while {risk}");
        }
    }
    run(Command::new("mount").args(["--make-rprivate", "/"]))
}

/// A mounted volume. Dropping it waits for its removal, so end the processes that use it first.
pub(super) struct Volume {
    mount_point: PathBuf,
    device: PathBuf,
    process: Child,
}

impl Volume {
    /// Creates an empty volume of `bytes` at `mount_point`, which must not exist yet.
    pub(super) fn create(spec: VolumeSpec, bytes: u64, mount_point: PathBuf) -> anyhow::Result<Self> {
        let mut process = Command::new(std::env::current_exe()?)
            .arg(SUBCOMMAND)
            .arg(format!("--volume={}", spec.limits))
            .arg(format!("--volume-fs={}", spec.file_system))
            .arg(format!("--bytes={bytes}"))
            .arg("--at")
            .arg(&mount_point)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // Ctrl-C must not reach it, because the members still write to the volume while they stop.
            .process_group(0)
            .spawn()
            .context("cannot start the process of a volume")?;
        let output = process.stdout.take().expect("the output is piped");
        let Some(Ok(device)) = BufReader::new(output).lines().next() else {
            anyhow::bail!("cannot create a volume: its process ended with {}", process.wait()?);
        };
        Ok(Self { mount_point, device: device.into(), process })
    }

    pub(super) fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// Unmounts the file system and mounts it again, which leaves neither data nor metadata in the kernel's
    /// caches. It fails if a file is open.
    pub(super) fn remount(&self) -> anyhow::Result<()> {
        run(Command::new("umount").arg(&self.mount_point))?;
        mount(&self.device, &self.mount_point)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        if !wait_until(REMOVAL_TIMEOUT, || !matches!(self.process.try_wait(), Ok(None))) {
            eprintln!(
                "{} is still in use, and will be removed when its last user ends",
                self.device.display()
            );
        }
    }
}

/// Counts the operations and bytes of some volumes, from its own start.
pub(crate) struct VolumeCounter {
    /// Each volume's mount point, and its counts at the start.
    volumes: Vec<(PathBuf, DiskIo)>,
}

impl VolumeCounter {
    pub(super) fn start<'a>(volumes: impl IntoIterator<Item = &'a Volume>) -> anyhow::Result<Self> {
        let start = |volume: &Volume| Ok((volume.mount_point.clone(), io_at(&volume.mount_point)?));
        Ok(Self { volumes: volumes.into_iter().map(start).collect::<anyhow::Result<_>>()? })
    }

    /// Returns the sum over the volumes, or `None` if there are none.
    pub(crate) fn read(&self) -> anyhow::Result<Option<DiskIo>> {
        let mut sum = None;
        for (mount_point, start) in &self.volumes {
            sum = Some(io_at(mount_point)?.since(*start) + sum.unwrap_or_default());
        }
        Ok(sum)
    }
}

fn io_at(mount_point: &Path) -> anyhow::Result<DiskIo> {
    DiskIo::of(mount_point)?.with_context(|| format!("/sys has no counters for {}", mount_point.display()))
}

fn mount(device: &Path, mount_point: &Path) -> anyhow::Result<()> {
    run(Command::new("mount").arg(device).arg(mount_point))
}

/// Runs `command`. If it fails, the error has its standard error.
fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("cannot start {command:?}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed: {}", errors.trim());
    Ok(())
}
