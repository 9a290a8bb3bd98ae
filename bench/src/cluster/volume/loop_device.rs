//! [`LoopDevice`]: a loop device with the request queue of a cloud volume.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;

use super::admission::OPERATION_BYTES_MAX;
use super::run;
use crate::cluster::cleanup::wait_until;

/// The device that adds and removes loop devices.
pub(super) const CONTROL: &str = "/dev/loop-control";
/// The requests of [`CONTROL`]. Source: `linux/loop.h`.
const LOOP_CTL_ADD: libc::Ioctl = 0x4C80;
const LOOP_CTL_REMOVE: libc::Ioctl = 0x4C81;
/// The argument with which `LOOP_CTL_ADD` chooses an unused number.
const ANY_NUMBER: libc::c_long = -1;
/// The limit on the wait for udev, which opens a device briefly after each change.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// A new loop device, which is removed when dropped. An existing one is never reused, because the settings of
/// its queue would remain for its next user.
pub(super) struct LoopDevice {
    number: libc::c_long,
}

impl LoopDevice {
    /// Adds a device that has no file yet.
    pub(super) fn add() -> anyhow::Result<Self> {
        let number = control(LOOP_CTL_ADD, ANY_NUMBER).context("cannot add a loop device")?;
        Ok(Self { number })
    }

    pub(super) fn path(&self) -> PathBuf {
        format!("/dev/loop{}", self.number).into()
    }

    /// Attaches `file`, and returns the open device. The kernel detaches the file once the result is closed
    /// and the device is unmounted, even if this process was killed.
    pub(super) fn attach(&self, file: &Path) -> anyhow::Result<File> {
        // Without direct I/O, the page cache of `file` would serve requests without any delay.
        run(Command::new("losetup").arg("--direct-io=on").arg(self.path()).arg(file))?;
        let device = File::open(self.path());
        // For a device that is open, this only requests the detachment at its last close.
        run(Command::new("losetup").arg("--detach").arg(self.path()))?;
        for (setting, value) in [
            ("scheduler", "none"),
            ("nr_requests", "64"),
            ("max_sectors_kb", &(OPERATION_BYTES_MAX >> 10).to_string()),
            ("discard_max_bytes", "0"),
            // A cloud volume has no volatile cache, so an fsync sends it no flush.
            ("write_cache", "write through"),
        ] {
            let path = format!("/sys/block/loop{}/queue/{setting}", self.number);
            std::fs::write(&path, value).with_context(|| format!("cannot write {value:?} to {path}"))?;
        }
        Ok(device?)
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        if !wait_until(REMOVAL_TIMEOUT, || control(LOOP_CTL_REMOVE, self.number).is_ok()) {
            eprintln!("cannot remove {}", self.path().display());
        }
    }
}

fn control(request: libc::Ioctl, number: libc::c_long) -> io::Result<libc::c_long> {
    let control = File::open(CONTROL)?;
    // SAFETY: both requests take a number, and no pointer.
    match unsafe { libc::ioctl(control.as_raw_fd(), request, number) } {
        ..0 => Err(io::Error::last_os_error()),
        result => Ok(result.into()),
    }
}
