//! The process of one volume: it builds the layers, serves them, and removes them.

use std::fs::File;
use std::io::{self, Write};
use std::num::NonZeroU64;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use tempfile::NamedTempFile;

use super::loop_device::LoopDevice;
use super::slow_file::SlowFile;
use super::spec::{FileSystem, VolumeSpec};
use super::{mount, run};

/// Source: `linux/prctl.h`.
const PR_SET_IO_FLUSHER: libc::c_int = 57;
/// The nice value of the highest priority.
const NICE_MIN: i32 = -20;

/// Creates the directory `mount_point`, mounts a new volume of `bytes` there, and prints the path of its
/// device. When standard input closes, it unmounts the volume, and returns once no process uses it anymore.
pub(crate) fn serve(spec: VolumeSpec, bytes: u64, mount_point: &Path) -> anyhow::Result<()> {
    let directory = mount_point.parent().context("the mount point has no parent")?;
    let image = format_image(spec.file_system, bytes, directory)?;
    schedule_as_device();

    let device = LoopDevice::add()?;
    let file = NamedTempFile::new_in(directory)?.into_temp_path();
    let session = fuser::spawn_mount(SlowFile::new(image, spec.limits)?, &file, &fuser::Config::default())
        .context("cannot mount a FUSE file")?;
    let open_device = device.attach(&file)?;
    // From here on, only the loop device keeps the FUSE session alive.
    unmount_lazily(&file)?;
    file.close()?;

    std::fs::create_dir(mount_point)?;
    mount(&device.path(), mount_point)?;
    // An error of either pipe also means that the benchmark has ended.
    let _ = writeln!(io::stdout(), "{}", device.path().display())
        .and_then(|()| io::copy(&mut io::stdin(), &mut io::sink()));

    // This fails if the benchmark was interrupted in the middle of a remount, and then nothing is mounted.
    let _ = unmount_lazily(mount_point);
    drop(open_device);
    session.join()?;
    Ok(std::fs::remove_dir(mount_point)?)
}

/// Returns a sparse file in `directory` with an empty file system. It has no name, so its space is freed when
/// this process ends.
fn format_image(file_system: FileSystem, bytes: u64, directory: &Path) -> anyhow::Result<File> {
    let image = NamedTempFile::new_in(directory)?;
    image.as_file().set_len(bytes)?;
    let (mkfs, _) = file_system.mkfs();
    run(Command::new(mkfs).args(file_system.mkfs_arguments()).arg(image.path()))?;
    Ok(image.into_file())
}

/// Makes this thread and its later threads as punctual as possible. A setting can be refused for lack of a
/// capability, about which [`super::isolate`] has warned.
fn schedule_as_device() {
    // A real device needs no CPU, so the emulation must not wait for a core behind the members.
    let _ = rustix::process::setpriority_process(None, NICE_MIN);
    let _ = rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN));
    // The kernel throttles processes that dirty pages until write-back catches up. The members' write-back
    // depends on this process's writes to the image, so those must not be throttled on its account.
    // SAFETY: this option takes only numbers.
    unsafe { libc::prctl(PR_SET_IO_FLUSHER, 1_usize, 0_usize, 0_usize, 0_usize) };
}

fn unmount_lazily(mount_point: &Path) -> anyhow::Result<()> {
    run(Command::new("umount").arg("--lazy").arg(mount_point))
}
