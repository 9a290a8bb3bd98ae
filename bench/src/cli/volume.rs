//! The flags that select emulated volumes, and the hidden subcommand that serves one.

use anyhow::{Context, ensure};
use clap::{Arg, Command};

use super::{Flags, Subcommand, flag};
use crate::cluster::volume::SUBCOMMAND;
use crate::cluster::volume::spec::{FileSystem, VolumeSpec};

pub(super) fn flags() -> [Arg; 2] {
    [
        flag(
            "volume",
            "gp3|small|LATENCY_US,IOPS,MIB_PER_S",
            "Give each member an emulated cloud volume; needs root",
        ),
        flag("volume-fs", "ext4|xfs", "File system of the volumes [default: ext4]"),
    ]
}

/// Returns `None` without `--volume`.
pub(super) fn spec(flags: Flags<'_>) -> anyhow::Result<Option<VolumeSpec>> {
    let (limits, file_system) = (flags.optional("volume")?, flags.optional("volume-fs")?);
    ensure!(limits.is_some() || file_system.is_none(), "--volume-fs needs --volume");
    Ok(limits.map(|limits| VolumeSpec { limits, file_system: file_system.unwrap_or(FileSystem::Ext4) }))
}

pub(super) fn serve_command() -> Command {
    Command::new(SUBCOMMAND)
        .about("Serve one emulated volume until standard input closes")
        .hide(true)
        .args(flags())
        .args([
            flag("bytes", "N", "Size of the volume"),
            flag("at", "PATH", "Mount point, which must not exist yet"),
        ])
}

pub(super) fn serve_subcommand(flags: Flags<'_>) -> anyhow::Result<Subcommand> {
    Ok(Subcommand::ServeVolume {
        spec: spec(flags)?.context("--volume is missing")?,
        bytes: flags.value("bytes")?,
        mount_point: flags.value("at")?,
    })
}
