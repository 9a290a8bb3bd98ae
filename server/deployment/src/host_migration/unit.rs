//! [`Unit`]: a systemd service, and the drop-in that keeps it from starting.

use std::path::{Path, PathBuf};

use super::account::Account;
use super::paths;
use super::process::{GRACE_TIME, Process};
use super::system::{self, run};
use crate::drop_ins::{BLOCK_OF_ETCD, BLOCK_OF_KELSON, UNITS, block_text};

pub(super) const KELSON: &str = "kelson";

/// A service, by its name without `.service`.
#[derive(Clone)]
pub(super) struct Unit {
    pub name: String,
}

/// Whether `name` can be that of etcd's unit.
pub(crate) fn is_name_for_etcd(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.@:-".contains(&byte);
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(is_allowed)
        && name != KELSON
}

/// Makes systemd read the units again.
pub(super) fn reload() -> anyhow::Result<()> {
    run("systemctl", &["daemon-reload"]).map(drop)
}

impl Unit {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned() }
    }

    /// Returns the unit of etcd that a migration has blocked, if there is one.
    pub(super) fn blocked_etcd() -> Option<Self> {
        let directories = paths::entries(Path::new(UNITS));
        let names = directories.iter().filter_map(|path| paths::name_of(path).strip_suffix(".service.d"));
        names.filter(|name| is_name_for_etcd(name)).map(Self::new).find(Self::is_blocked)
    }

    /// Returns the value of a property; empty if there is none. A list has one item on each line.
    pub(super) fn property(&self, name: &str) -> String {
        let output = run("systemctl", &["show", "--property", name, &self.name]).unwrap_or_default();
        let values = output.lines().map(|line| line.split_once('=').map_or(line, |(_, value)| value));
        values.collect::<Vec<_>>().join("\n")
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.property("LoadState") == "loaded"
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.property("UnitFileState") == "enabled"
    }

    /// Returns its main process.
    pub(super) fn process(&self) -> Option<Process> {
        let pid = self.property("MainPID").parse().ok()?;
        (pid != 0).then_some(Process { pid })
    }

    /// Returns the account as which it runs. A dynamic user has none while its unit is stopped.
    pub(super) fn account(&self) -> Option<Account> {
        let user = self.property("User");
        if user.is_empty() {
            return Some(Account::ROOT);
        }
        let (group, further_groups) = (self.property("Group"), self.property("SupplementaryGroups"));
        let groups: Vec<_> = [&*group].into_iter().chain(further_groups.split_whitespace()).collect();
        Account::named(&user, &groups)
    }

    /// Returns the path of its program, and the words of its command line, with variables not yet expanded.
    pub(super) fn command_line(&self) -> Option<(String, Vec<String>)> {
        let property = self.property("ExecStart");
        let field = |name: &str| property.lines().next()?.split_once(name)?.1.split(" ;").next();
        let words = field("argv[]=").unwrap_or_default().split_whitespace();
        Some((field("path=")?.to_owned(), words.map(str::to_owned).collect()))
    }

    /// Returns the path of its drop-in `file`.
    pub(super) fn drop_in(&self, file: &str) -> PathBuf {
        PathBuf::from(format!("{UNITS}/{}.service.d/{file}", self.name))
    }

    fn block_file(&self) -> PathBuf {
        self.drop_in(if self.name == KELSON { BLOCK_OF_KELSON } else { BLOCK_OF_ETCD })
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.block_file().exists()
    }

    /// From the next reload on, nothing starts it: no boot, no update of its package, and no other unit.
    pub(super) fn block(&self) -> anyhow::Result<()> {
        let path = self.block_file();
        system::write_file(&path, 0o644, block_text(&path.to_string_lossy()))
    }

    /// Lets it start again. That needs no reload, because the condition names the drop-in itself.
    pub(super) fn unblock(&self) -> anyhow::Result<()> {
        system::remove(self.block_file())
    }

    /// Runs `systemctl` with `words` and its name.
    pub(super) fn manage(&self, words: &[&str]) -> anyhow::Result<()> {
        run("systemctl", &[words, &[&*self.name]].concat()).map(drop)
    }

    /// Starts it, without waiting until it is ready.
    pub(super) fn start(&self) -> anyhow::Result<()> {
        self.forget_failure();
        self.manage(&["start", "--no-block"])
    }

    /// Sends SIGTERM, and SIGKILL after [`GRACE_TIME`].
    pub(super) fn stop_quickly(&self) -> anyhow::Result<()> {
        let process = self.process();
        self.manage(&["stop", "--no-block"])?;
        if process.is_some_and(|process| !process.await_exit(GRACE_TIME)) {
            // This fails if the process has exited meanwhile.
            let _ = self.manage(&["kill", "--signal=KILL"]);
        }
        self.manage(&["stop"])?;
        self.forget_failure();
        Ok(())
    }

    /// Clears the state `failed` that a kill leaves, and the count of starts that systemd limits.
    fn forget_failure(&self) {
        // This fails for a unit that systemd has unloaded, which has neither.
        let _ = self.manage(&["reset-failed"]);
    }

    /// Returns its last line in the journal.
    pub(super) fn last_log_line(&self) -> anyhow::Result<String> {
        let filter = format!("_SYSTEMD_UNIT={}.service", self.name);
        run("journalctl", &["--quiet", "--no-pager", "--output=cat", "--lines=1", &filter])
    }
}
