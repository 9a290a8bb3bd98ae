//! [`Service`]: a member under systemd, which has a unit for etcd and one for Kelson.
//!
//! `entry.rs` checks a migration to Kelson, `setup.rs` installs what that needs, and `exit.rs` checks the
//! rollback. `files.rs` finds the files that a server uses apart from its data, and `inheritance.rs` gives
//! Kelson's unit the user and the limits of etcd's.

mod entry;
mod exit;
mod files;
mod inheritance;
mod setup;

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};

pub(super) use self::setup::{Form, other_packaged_release, replaced_settings};
use super::account::Account;
use super::conversion::has_etcd_database;
use super::invocation::ServerInvocation;
use super::paths::{self, ENVIRONMENT_FILE, is_same};
use super::process::Process;
use super::protocol::Findings;
use super::system;
use super::unit::{self, KELSON, Unit};
use crate::drop_ins::INHERITED as DROP_IN;
use crate::durable;
use crate::setup::env_file::quote;
use crate::setup::settings::DEFAULT_DATA_DIR;

/// Holds the path by which etcd has opened its data, so that the rollback can refuse a directory in which
/// etcd would not look.
pub(super) const ORIGIN_FILE: &str = "/etc/kelson/etcd-data-dir";
/// Holds the name of etcd's unit. `systemd.sh` blocks that unit on a machine that joins later.
pub(super) const UNIT_FILE: &str = "/etc/kelson/etcd-unit";
/// Lists the files that etcd opens apart from its data, as lines of `r PATH` and `w PATH`, so that the
/// rollback can check them.
const FILES_FILE: &str = "/etc/kelson/etcd-files";

/// The two units of a member, and its directories.
#[derive(Clone)]
pub(super) struct Service {
    pub etcd: Unit,
    pub kelson: Unit,
    /// Where etcd keeps the data.
    pub etcd_dir: PathBuf,
    /// Where Kelson keeps the data.
    pub kelson_dir: PathBuf,
    /// The WAL's directory, if it is a separate one. It is the same for both servers.
    pub wal_dir: Option<PathBuf>,
}

impl Service {
    /// Returns the member that etcd's `unit` keeps in these directories. Kelson's directory is that of its
    /// settings.
    pub(super) fn new(unit: Unit, etcd_dir: &Path, wal_dir: Option<&Path>) -> Self {
        let kelson_dir = ServerInvocation::of_environment_file().path("data-dir");
        Self {
            etcd: unit,
            kelson: Unit::new(KELSON),
            etcd_dir: paths::resolve(etcd_dir),
            kelson_dir: paths::resolve(kelson_dir.as_deref().unwrap_or(Path::new(DEFAULT_DATA_DIR))),
            wal_dir: wal_dir.map(paths::resolve),
        }
    }

    /// Returns the member as it is after a migration in `form`.
    pub(super) fn moving(mut self, form: Form) -> Self {
        self.kelson_dir = match form {
            Form::InPlace => self.etcd_dir.clone(),
            Form::OwnUser | Form::Verbatim => paths::resolve(Path::new(DEFAULT_DATA_DIR)),
        };
        self
    }

    /// Returns the directory that has the member at this moment.
    pub(super) fn data_dir(&self) -> &Path {
        let is_at_etcds = self.etcd_dir.join("member").exists() || !paths::has_member(&self.kelson_dir);
        let is_kelsons = self.kelson_dir.join("member/identity").exists() && self.etcd.process().is_none();
        if is_at_etcds && !is_kelsons { &self.etcd_dir } else { &self.kelson_dir }
    }

    /// Whether a migration has saved etcd's settings for Kelson.
    pub(super) fn is_configured(&self) -> bool {
        self.kelson.drop_in(DROP_IN).exists()
    }

    /// Whether Kelson's unit has etcd's user.
    pub(super) fn keeps_user(&self) -> bool {
        fs::read_to_string(self.kelson.drop_in(DROP_IN)).is_ok_and(|text| text.contains("\nUser="))
    }

    /// Blocks and stops etcd, gives its data to Kelson, and starts Kelson.
    pub(super) fn switch_to_kelson(&self) -> anyhow::Result<()> {
        if !self.kelson.is_loaded() || !Path::new(ENVIRONMENT_FILE).exists() {
            bail!("Kelson is not installed");
        }
        if !paths::has_member(self.data_dir()) {
            bail!("{} has no member data", self.data_dir().display());
        }
        if self.etcd.is_loaded() {
            self.block_etcd()?;
            self.etcd.stop_quickly()?;
        }
        move_data(&self.etcd_dir, &self.kelson_dir)?;
        if !self.keeps_user() {
            let user = Some(self.kelson.property("User")).filter(|user| !user.is_empty());
            let owner = format!("{}:", user.as_deref().unwrap_or(KELSON));
            chown(&["-R", &owner], self.wal_dir.iter().chain([&self.kelson_dir]))?;
        }
        // A reload would prolong the outage.
        self.kelson.manage(&["enable", "--quiet", "--no-reload"])?;
        self.kelson.unblock()?;
        self.kelson.start()?;
        unit::reload()
    }

    fn block_etcd(&self) -> anyhow::Result<()> {
        self.etcd.block()?;
        unit::reload()
    }

    /// Stops Kelson, and keeps it from starting at boot.
    pub(super) fn disable_kelson(&self) -> anyhow::Result<()> {
        self.kelson.manage(&["disable", "--quiet", "--now"])
    }

    /// Stops both servers, and keeps them from starting at boot.
    pub(super) fn halt(&self) -> anyhow::Result<()> {
        self.block_etcd()?;
        self.disable_kelson()?;
        // An etcd that keeps failing has a process only at times.
        match self.etcd.process().is_some() || self.etcd.property("ActiveState") == "activating" {
            true => self.etcd.stop_quickly(),
            false => Ok(()),
        }
    }

    /// Moves the data of the halted member to etcd's directory.
    pub(super) fn return_data(&self) -> anyhow::Result<()> {
        move_data(&self.kelson_dir, &self.etcd_dir)
    }

    /// Gives the converted data to etcd, and starts it. With `keeps_settings`, Kelson's unit is blocked and
    /// stays ready for another switch. Otherwise it loses its drop-in.
    pub(super) fn start_etcd(&self, keeps_settings: bool) -> anyhow::Result<()> {
        if self.kelson.is_loaded() {
            self.disable_kelson()?;
        }
        self.return_data()?;
        if !has_etcd_database(&self.etcd_dir) {
            bail!("{} has no member data in etcd's format", self.etcd_dir.display());
        }
        if !self.keeps_user() {
            self.give_data_to_etcd()?;
        }
        self.unblock_etcd(keeps_settings)?;
        self.etcd.start()
    }

    /// Lets etcd start. `keeps_settings` is that of [`Self::start_etcd`].
    pub(super) fn unblock_etcd(&self, keeps_settings: bool) -> anyhow::Result<()> {
        if keeps_settings {
            self.kelson.block()?;
        } else {
            system::remove(self.kelson.drop_in(DROP_IN))?;
        }
        self.etcd.unblock()?;
        unit::reload()
    }

    fn give_data_to_etcd(&self) -> anyhow::Result<()> {
        // systemd gives a dynamic user its directories.
        let Some(account) = self.etcd.account() else {
            return Ok(());
        };
        let owner = account.owner();
        // These directories may also hold the files of others.
        let own_files = [member_copies(&self.etcd_dir), self.wal_files()].concat();
        chown(&["-R", &owner], &own_files)?;
        if Account::named(KELSON, &[]).is_some() {
            // On a disk that is mounted twice, Kelson's directory is also the parent of etcd's.
            let parent = Some(&self.kelson_dir).filter(|parent| self.etcd_dir.starts_with(parent));
            chown(
                &["-R", "--from=kelson", &owner],
                self.wal_dir.iter().chain([&self.etcd_dir]).chain(parent),
            )?;
        }
        // The rollback may have created the data directory.
        match account.may("-w", &self.etcd_dir) {
            true => Ok(()),
            false => chown(&[&owner], [&self.etcd_dir]),
        }
    }

    fn wal_files(&self) -> Vec<PathBuf> {
        self.wal_dir.as_deref().map(segments_in).unwrap_or_default()
    }

    /// Checks that the directories are those of the running server, because stopping it for any others would
    /// only cause an outage. `directory` is the data directory of `unit`.
    fn check_directories_of(&self, unit: &Unit, process: Process, directory: &Path, findings: &mut Findings) {
        let wal_dir = self.wal_dir.clone().unwrap_or_else(|| directory.join("member/wal"));
        let name = &unit.name;
        if !process.has_open(&directory.join("member/snap/db")) {
            findings.problem(format!(
                "the main process of {name}.service does not keep its data in {}.",
                directory.display()
            ));
        } else if !segments_in(&wal_dir).iter().any(|segment| process.has_open(segment)) {
            findings.problem(format!(
                "{name}.service does not keep its WAL in {}. Correct --wal-dir.",
                wal_dir.display()
            ));
        }
    }

    /// Checks that no other unit would stop together with `unit`, because nothing would start that one again.
    fn check_dependents(&self, unit: &Unit, findings: &mut Findings) {
        let is_kelson = unit.name == KELSON;
        for relation in ["RequiredBy", "RequisiteOf", "BoundBy", "ConsistsOf", "WantedBy"] {
            // A stopped unit can still start beside a blocked etcd, unless it needs that to be active. But no
            // unit may pull Kelson in after the rollback.
            let is_affected = |name: &&str| match relation {
                "WantedBy" => is_kelson && !name.ends_with(".target"),
                "RequiredBy" if is_kelson => true,
                "RequisiteOf" | "BoundBy" => true,
                _ => !["inactive", "failed"].contains(&&*Unit::new(name).property("ActiveState")),
            };
            for name in unit.property(relation).split_whitespace().filter(is_affected) {
                findings.problem(format!(
                    "{name} depends on {}.service ({relation}=). Replace that dependency with \
                     \"After={}.service kelson.service\", and run systemctl daemon-reload.",
                    unit.name, self.etcd.name
                ));
            }
        }
    }

    /// Checks the WAL's directory, which changes its owner recursively, so that a wrong path would do harm.
    pub(super) fn check_wal_dir(&self, findings: &mut Findings) {
        let is_log = |path: &PathBuf| {
            paths::name_of(path).ends_with(".wal") || paths::name_of(path).starts_with("wal.")
        };
        if let Some(directory) =
            self.wal_dir.as_ref().filter(|directory| !paths::entries(directory).iter().any(is_log))
        {
            findings.problem(format!("{} has no WAL. Correct --wal-dir.", directory.display()));
        }
    }

    /// Checks that exactly one of the two directories has the member, and that it can be renamed.
    pub(super) fn check_data_can_move(&self, findings: &mut Findings) {
        let [etcds, kelsons] = [&self.etcd_dir, &self.kelson_dir].map(|directory| directory.display());
        let members = [&self.etcd_dir, &self.kelson_dir].map(|directory| directory.join("member"));
        if !paths::has_member(&self.etcd_dir) && !paths::has_member(&self.kelson_dir) {
            findings.problem(match self.etcd_dir == self.kelson_dir {
                true => format!("{etcds} has no member data."),
                false => format!("neither {etcds} nor {kelsons} has member data."),
            });
        }
        if self.etcd_dir == self.kelson_dir || is_same(&self.etcd_dir, &self.kelson_dir) {
            return;
        }
        if members.iter().all(|member| member.exists()) {
            findings.problem(format!(
                "both {etcds} and {kelsons} have member data. Move the unused data elsewhere."
            ));
        }
        if !paths::can_rename(&members[0], &members[1]) {
            findings.problem(format!(
                "{etcds} is on another mount than {kelsons}. If that disk holds only etcd's data, mount it on {kelsons} too, and pass \
                 a path below that. Otherwise run: mount --bind {} {kelsons}",
                quote(&etcds.to_string())
            ));
        }
    }

    /// Checks that etcd would look for its data in [`Self::etcd_dir`], by the record of the migration.
    pub(super) fn check_origin(&self, findings: &mut Findings) {
        let Some(origin) = system::read_line(ORIGIN_FILE) else {
            return findings.problem(format!("{ORIGIN_FILE} is missing. Look up the data directory in etcd's settings, and write its path into that file."));
        };
        if !self.is_etcd_dir(Path::new(&origin)) {
            findings.problem(format!(
                "etcd's data was in {origin}. Mount its disk there, or correct --data-dir. Edit {ORIGIN_FILE} if etcd's setting has changed."
            ));
        }
    }

    fn is_etcd_dir(&self, path: &Path) -> bool {
        paths::resolve(path) == self.etcd_dir || is_same(path, &self.etcd_dir)
    }
}

fn segments_in(directory: &Path) -> Vec<PathBuf> {
    let mut segments = paths::entries(directory);
    segments.retain(|path| paths::name_of(path).ends_with(".wal"));
    segments
}

/// Returns the member in `directory`, and the copies beside it.
fn member_copies(directory: &Path) -> Vec<PathBuf> {
    ["member", "shadow"].map(|stem| paths::copies_in(directory, stem)).concat()
}

/// Renames the member and the copies beside it. A leftover of the same name in `to` is kept, with a number.
fn move_data(from: &Path, to: &Path) -> anyhow::Result<()> {
    let context = || format!("cannot move the data to {}", to.display());
    durable::create_directory(to, 0o700, 0o755).with_context(context)?;
    if is_same(from, to) {
        return Ok(());
    }
    for path in member_copies(from) {
        let mut command = Command::new("mv");
        command
            .args(["--no-target-directory", "--backup=numbered"])
            .arg(&path)
            .arg(to.join(paths::name_of(&path)));
        system::output(&mut command).with_context(context)?;
    }
    durable::sync(to).with_context(context)
}

fn chown(words: &[&str], files: impl IntoIterator<Item = impl AsRef<OsStr>>) -> anyhow::Result<()> {
    system::output(Command::new("chown").args(words).args(files)).map(drop)
}
