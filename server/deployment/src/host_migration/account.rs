//! [`Account`]: a user with its groups, as whom a check or a shadow runs.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use super::process::Process;
use super::system::{self, run};

/// The id of the user and the group `nobody`.
const NOBODY: u32 = 65534;

#[derive(Clone)]
pub(super) struct Account {
    pub uid: u32,
    pub gid: u32,
    groups: Vec<u32>,
}

impl Account {
    pub(super) const ROOT: Self = Self::without_groups(0);

    /// An account that owns nothing. It stands for a user that does not exist yet.
    pub(super) const STRANGER: Self = Self::without_groups(NOBODY);

    const fn without_groups(id: u32) -> Self {
        Self { uid: id, gid: id, groups: Vec::new() }
    }

    /// Returns the account as which `process` runs.
    pub(super) fn of_process(process: Process) -> Option<Self> {
        let ids = |field| process.status(field).into_iter().filter_map(|id| id.parse().ok());
        Some(Self { uid: ids("Uid").next()?, gid: ids("Gid").next()?, groups: ids("Groups").collect() })
    }

    /// Returns the account of `user`, which is a name or an id. `groups` are further names or ids, and the
    /// first replaces the user's own group unless it is empty. A numeric user need not exist.
    pub(super) fn named(user: &str, groups: &[&str]) -> Option<Self> {
        let id = |flag| run("id", &[flag, "--", user]).unwrap_or_default();
        let gid_of = |group: &str| {
            let from_database = || run("getent", &["group", group]).ok()?.split(':').nth(2)?.parse().ok();
            group.parse().ok().or_else(from_database)
        };
        let uid = user.parse().ok().or_else(|| id("-u").parse().ok())?;
        let own_groups = id("-G");
        let names = groups.iter().copied().chain(own_groups.split(' '));
        let main_group = groups.first().filter(|group| !group.is_empty());
        Some(Self {
            uid,
            gid: main_group.map_or_else(|| id("-g").parse().ok(), |group| gid_of(group)).unwrap_or(0),
            groups: names.filter(|name| !name.is_empty()).filter_map(gid_of).collect(),
        })
    }

    /// Returns a command that runs `program` as this account.
    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        if self.uid == 0 {
            return Command::new(program);
        }
        let groups: Vec<_> = self.groups.iter().chain([&self.gid]).map(u32::to_string).collect();
        let mut command = Command::new("setpriv");
        command
            .args(["--reuid", &self.uid.to_string(), "--regid", &self.gid.to_string()])
            .args(["--groups", &groups.join(","), "--"])
            .arg(program);
        command
    }

    /// Whether `path` passes the `test` with the option `option`, such as `-r`, as this account.
    ///
    /// This uses the shell's builtin, which asks the kernel. The `test` program of uutils, as in Ubuntu
    /// 25.10, looks only at the mode bits, and so ignores supplementary groups and ACLs.
    pub(super) fn may(&self, option: &str, path: &Path) -> bool {
        let script = ["-c", r#"test "$1" "$2""#, "sh", option];
        system::output(self.command("/bin/sh").args(script).arg(path)).is_ok()
    }

    /// Returns `UID:GID`, as `chown` takes it.
    pub(super) fn owner(&self) -> String {
        format!("{}:{}", self.uid, self.gid)
    }
}
