//! Direct control of a [`Server`]'s process, for callers that judge its progress themselves. Nothing here has
//! a time limit.

use std::path::Path;
use std::process::ExitStatus;

use anyhow::Context;
use rustix::process::Signal;
use tokio::process::Command;

use super::memory_limit::MemoryLimit;
use super::secrets::Secrets;
use super::server::Server;
use super::setup::Extras;
use super::volume::VolumeCounter;
use super::{Cluster, page_cache};

impl Cluster {
    /// Returns the first member.
    pub(crate) fn first_member(&mut self) -> &mut Server {
        &mut self.members[0]
    }
}

impl Server {
    /// Returns the member's data directory.
    pub(crate) fn data_directory(&self) -> &Path {
        &self.launch.data
    }

    /// Returns an error with the exit status if the process has ended.
    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        match self.child.try_wait()? {
            Some(status) => anyhow::bail!("the member {} has ended with {status}", self.launch.name),
            None => Ok(()),
        }
    }

    /// Sends `signal` unless the process has ended already, and waits for its exit status.
    pub(crate) async fn end(&mut self, signal: Signal) -> anyhow::Result<ExitStatus> {
        if self.child.try_wait()?.is_none() {
            self.signal(signal)?;
        }
        Ok(self.child.wait().await?)
    }

    /// Removes the stopped member's files from the kernel's caches, as a reboot does. Without a volume, the
    /// file system's metadata stays cached.
    pub(crate) fn empty_caches(&self) -> anyhow::Result<()> {
        match &self.launch.volume {
            Some(volume) => volume.remount(),
            None => page_cache::evict(&self.launch.data).context("cannot empty the page cache"),
        }
    }

    /// Starts to count what the member's volume does.
    pub(crate) fn count_volume_io(&self) -> anyhow::Result<VolumeCounter> {
        VolumeCounter::start(&self.launch.volume)
    }

    /// Makes later processes run under `limit`, or without one.
    pub(crate) fn set_memory_limit(&mut self, limit: Option<MemoryLimit>) {
        self.launch.memory_limit = limit;
    }

    /// Makes later processes run `binary`, and returns the previous one.
    pub(crate) fn replace_binary(&mut self, binary: String) -> String {
        std::mem::replace(&mut self.launch.binary, binary)
    }

    /// Makes later processes write an archive below `directory`, or none. The member must have no other
    /// secrets.
    pub(crate) fn set_archive(&mut self, directory: Option<&Path>) -> anyhow::Result<()> {
        let extras = Extras { archive: true, ..Extras::default() };
        let secrets = directory.map(|directory| Secrets::create(directory, extras));
        self.launch.secrets = secrets.transpose()?.unwrap_or_default();
        Ok(())
    }

    /// Returns the command that exports the last moment of the member's archive to `file`.
    pub(crate) fn export_command(&self, file: &Path) -> anyhow::Result<Command> {
        let archive = self.launch.secrets.archive.as_ref().context("the cluster has no archive")?;
        let mut command = Command::new(&self.launch.binary);
        command.args(["archive", "export", &archive.url, "--at", "latest", "--identity"]);
        command.arg(&archive.identity).arg(file);
        Ok(command)
    }

    /// Returns the command that converts the stopped member's directory for etcd.
    pub(crate) fn leave_command(&self) -> Command {
        let mut command = Command::new(&self.launch.binary);
        command.args(["leave", "--data-dir"]).arg(&self.launch.data);
        command.arg(format!("--quota-backend-bytes={}", self.launch.setup.quota_bytes));
        command
    }

    /// Starts a new process after [`Server::end`], without waiting until it serves.
    pub(crate) fn respawn(&mut self) -> anyhow::Result<()> {
        self.child = self.launch.spawn()?;
        Ok(())
    }
}
