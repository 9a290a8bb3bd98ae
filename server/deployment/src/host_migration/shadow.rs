//! [`Shadow`]: a `kelson shadow` that prepares Kelson's copy of the data, as etcd's user.

use std::io::{BufRead, BufReader, Read, Seek};
use std::path::Path;
use std::process::{Child, Stdio};

use anyhow::{Context, bail};
use kelson_commands::migration::shadow::{EVENTS_VARIABLE, Event};
use kelson_migration::shadow_dir::BESIDE_MEMBER;
use rustix::process::Signal;

use super::account::Account;
use super::client::MemberClient;
use super::process::Process;
use super::{paths, system};

/// A running shadow.
pub(super) struct Shadow {
    child: Child,
    errors: std::fs::File,
}

impl Shadow {
    /// Starts to follow `member`, which runs as `account` on these directories.
    pub(super) fn start(
        member: &MemberClient,
        account: &Account,
        data_dir: &Path,
        wal_dir: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let credentials = member.files.path();
        for path in paths::entries(credentials).iter().map(AsRef::as_ref).chain([credentials]) {
            std::os::unix::fs::chown(path, Some(account.uid), None)?;
        }
        let mut command = account.command(system::own_path()?);
        command
            .args(["shadow", "--endpoints", member.client.url.as_str()])
            .env(EVENTS_VARIABLE, "1")
            .current_dir("/");
        command.arg("--etcd-data-dir").arg(data_dir).arg("--data-dir").arg(data_dir.join(BESIDE_MEMBER));
        command.arg("--etcd-wal-dir").arg(wal_dir.unwrap_or(Path::new("")));
        let access = &member.client.access;
        command.envs(access.tls.trusted_ca_file.iter().map(|path| ("ETCDCTL_CACERT", path)));
        if let Some(pair) = &access.tls.key_pair {
            command.env("ETCDCTL_CERT", &pair.certificate).env("ETCDCTL_KEY", &pair.key);
        }
        if let Some((name, password)) = &access.credentials {
            command.env("ETCDCTL_USER", name).env("ETCDCTL_PASSWORD", password);
        }
        command.env("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", access.tls.self_signed.to_string());
        let errors = tempfile::tempfile()?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(errors.try_clone()?);
        Ok(Self { child: command.spawn().context("cannot start the shadow")?, errors })
    }

    pub(super) fn process(&self) -> Process {
        Process { pid: self.child.id().cast_signed() }
    }

    /// Waits until the copy is equal to etcd's data. It fails if the shadow exits first.
    pub(super) fn await_equality(&mut self) -> anyhow::Result<()> {
        let mut last_line = String::new();
        // The shadow goes on once nobody reads its output.
        for line in BufReader::new(self.child.stdout.take().expect("piped")).lines() {
            last_line = line?;
            if let Ok(Event::Equal { .. }) = serde_json::from_str(&last_line) {
                return Ok(());
            }
        }
        let mut errors = last_line.into_bytes();
        errors.push(b'\n');
        self.errors.rewind()?;
        self.errors.read_to_end(&mut errors)?;
        bail!(system::failure("kelson shadow", &errors))
    }
}

impl Drop for Shadow {
    /// Lets the shadow save its copy.
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            self.process().signal(Signal::TERM);
        }
        // An adoption ignores the copy of a shadow that has failed.
        let _ = self.child.wait();
    }
}
