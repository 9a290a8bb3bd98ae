//! Checks a migration to Kelson while etcd serves, and works out its [`Setup`].

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kelson_shared::base::clock::wall_time;

use super::files::{UsedFiles, is_named};
use super::setup::{COPIES, Form, Setup};
use super::{Service, inheritance};
use crate::host_migration::account::Account;
use crate::host_migration::conversion::has_etcd_database;
use crate::host_migration::inspection::{SETTINGS_TOPICS, inspect};
use crate::host_migration::invocation::ServerInvocation;
use crate::host_migration::paths::{self, is_same, is_within};
use crate::host_migration::process::Process;
use crate::host_migration::protocol::Findings;
use crate::host_migration::unit::KELSON;
use crate::host_migration::unit_text;
use crate::setup::settings::DEFAULT_DATA_DIR;

/// A purge of Debian's package deletes this directory, and etcd's user.
const DEBIAN_DATA: &str = "/var/lib/etcd";
/// The script that does so.
const DEBIAN_PURGE_SCRIPT: &str = "/var/lib/dpkg/info/etcd-server.postrm";

/// The directories that Kelson's own unit hides, with the setting that does so.
const HIDDEN: [(&str, &str); 5] = [
    ("/home", "ProtectHome"),
    ("/root", "ProtectHome"),
    ("/run/user", "ProtectHome"),
    ("/tmp", "PrivateTmp"),
    ("/var/tmp", "PrivateTmp"),
];

const GRANT_ACCESS: &str = "Grant the access through a group or an ACL, so that etcd keeps its own access.";

impl Service {
    /// Returns the form of a migration by `kelson cluster adopt`.
    pub(crate) fn form_of_adoption(&self, is_in_place: bool) -> Form {
        let is_purged_with_package =
            is_within(&self.etcd_dir, Path::new(DEBIAN_DATA)) && Path::new(DEBIAN_PURGE_SCRIPT).exists();
        if is_purged_with_package && !is_in_place { Form::OwnUser } else { Form::InPlace }
    }

    /// Checks that Kelson can take the place of `etcd` in `form`, and returns the setup for that.
    pub(crate) fn check_entry(&self, etcd: Process, form: Form, findings: &mut Findings) -> Setup {
        if self.kelson.process().is_some() {
            findings.problem(format!("both {}.service and kelson.service are running.", self.etcd.name));
        }
        self.check_directories_of(&self.etcd, etcd, &self.etcd_dir, findings);
        // The conversion renames these directories.
        for path in ["member", "member/wal"].map(|name| self.etcd_dir.join(name)) {
            if path.is_symlink() || paths::is_mount_point(&path) {
                findings.problem(format!(
                    "{} is a link or a mount point. Give etcd its real path as --data-dir or --wal-dir.",
                    path.display()
                ));
            }
        }
        self.check_dependents(&self.etcd, findings);
        let settings = self.settings_of(etcd, findings);
        check_configuration_file(&settings, etcd, findings);
        let used_files = UsedFiles::of(self, &settings, Some(etcd));
        // The setting counts rather than its target, because a link can be gone after a reinstallation.
        let named_dir = Some(settings.data_dir()).filter(|path| is_same(path, &self.etcd_dir));
        let mut setup = Setup {
            form,
            origin: named_dir.or_else(|| etcd.open_data_dir()).unwrap_or_else(|| self.etcd_dir.clone()),
            read_files: used_files.named_for_etcd(&settings).cloned().collect(),
            used_files,
            copies: BTreeMap::new(),
            settings,
        };
        if form != Form::InPlace {
            name_standard_streams(&mut setup.settings);
        }
        match form {
            Form::Verbatim => self.check_verbatim(etcd, &mut setup, findings),
            Form::InPlace | Form::OwnUser => self.check_flattened(etcd, &mut setup, findings),
        }
        setup
    }

    /// Returns the settings that the running `etcd` uses.
    fn settings_of(&self, etcd: Process, findings: &mut Findings) -> ServerInvocation {
        let mut settings = ServerInvocation::of_process(etcd);
        if has_etcd_database(&self.etcd_dir) {
            let ignored = settings.drop_what_etcd_ignores();
            if !ignored.is_empty() {
                findings.notes.push(format!(
                    "etcd ignores these settings because it has a configuration file, so Kelson does not get them: {}",
                    ignored.join(" ")
                ));
            }
        } else if let Some(path) = settings.path("config-file") {
            // This is a Kelson under etcd's unit, which does use the other settings.
            settings.set("config-file", Some(&path.to_string_lossy()));
        }
        settings
    }

    fn check_verbatim(&self, etcd: Process, setup: &mut Setup, findings: &mut Findings) {
        let account = kelson_account();
        for path in &setup.used_files.named {
            if !account.may("-r", path) {
                findings.problem(format!("the user kelson cannot read {}. {GRANT_ACCESS}", path.display()));
            }
            self.check_visible(path, findings);
        }
        self.check_own_user(etcd, setup, findings);
        // The commands of docs/by-hand.md read these as variables of the environment file.
        let settings = &mut setup.settings;
        for name in ["name", "initial-cluster", "initial-advertise-peer-urls"] {
            settings.set(name, settings.setting(name).as_deref());
        }
        self.set_directories(settings, Path::new(DEFAULT_DATA_DIR));
        // The configuration file may name the WAL's usual place, which moves with the member. Only a flag
        // overrides it with no value.
        if self.wal_dir.is_none() && settings.setting("wal-dir").is_some() {
            settings.flags.push("--wal-dir=".to_owned());
        }
        // Without data, the check does not call the other members, which may already have stopped.
        let mut without_data = settings.clone();
        without_data.directory = self.kelson_dir.clone();
        without_data.set("data-dir", Some("/nonexistent"));
        inspect(&without_data, &account, |topic| SETTINGS_TOPICS.contains(&topic), findings);
    }

    fn check_flattened(&self, etcd: Process, setup: &mut Setup, findings: &mut Findings) {
        let account = Account::of_process(etcd).unwrap_or(Account::STRANGER);
        if setup.form == Form::OwnUser {
            self.check_own_user(etcd, setup, findings);
        } else {
            self.check_inheritance(&setup.settings, findings);
        }
        let mut without_data = setup.settings.clone();
        without_data.set("data-dir", Some("/nonexistent"));
        let is_refused = inspect(&without_data, &account, |topic| SETTINGS_TOPICS.contains(&topic), findings);
        let settings = &mut setup.settings;
        if settings.is_on("force-new-cluster") {
            findings.problem("etcd runs with --force-new-cluster, so each start would remove the other members. Restart it without that setting.");
        }
        match settings.flattened() {
            Ok(variables) => {
                (settings.flags, settings.variables) = (Vec::new(), variables.into_iter().collect())
            }
            Err(_) if is_refused => return,
            Err(cause) => return findings.problem(format!("{cause:#}.")),
        }
        settings.set("name", Some(&settings.name()));
        // A member that finds an empty directory, such as that of a missing disk, must not bootstrap.
        settings.set("initial-cluster-state", Some("existing"));
        let data_dir = if setup.form == Form::InPlace { &setup.origin } else { Path::new(DEFAULT_DATA_DIR) };
        self.set_directories(settings, data_dir);
        if setup.form == Form::OwnUser {
            plan_copies(setup, findings);
        }
    }

    fn set_directories(&self, settings: &mut ServerInvocation, data_dir: &Path) {
        settings.set("data-dir", Some(&data_dir.to_string_lossy()));
        settings.set("shadow-dir", None);
        settings.set("wal-dir", self.wal_dir.as_ref().map(|path| path.to_string_lossy()).as_deref());
    }

    /// Checks that Kelson's unit can do what etcd's does.
    fn check_inheritance(&self, settings: &ServerInvocation, findings: &mut Findings) {
        let name = &self.etcd.name;
        if self.etcd.property("DynamicUser") == "yes" {
            findings.problem(format!("{name}.service has DynamicUser=, so no other unit can run as its user. Give it a fixed user, and restart it."));
        }
        if settings.named_paths().iter().any(|path| path.starts_with("/run/credentials")) {
            findings.problem(format!(
                "etcd reads files that systemd gives only to {name}.service. Use the \
                 paths of the original files in etcd's settings, and restart etcd."
            ));
        }
        let unit_text = unit_text::text_of(&self.etcd);
        if inheritance::has_call_filter(&unit_text) {
            findings.notes.push(format!(
                "kelson.service gets its own SystemCallFilter= in place of that of {name}.service, because Kelson makes other system calls."
            ));
        }
        let unit_settings = unit_text::settings_in(&unit_text, "Service");
        if unit_settings.iter().any(|(setting, _)| ["ExecStartPre", "ExecStartPost"].contains(&&**setting)) {
            findings.warnings.push(format!(
                "kelson.service does not run the ExecStartPre= and ExecStartPost= of {name}.service."
            ));
        }
        if Path::new(DEBIAN_PURGE_SCRIPT).exists() {
            findings.warnings.push(format!("NEVER PURGE the package etcd-server. That deletes {DEBIAN_DATA}, and the user that Kelson runs as."));
        }
    }

    /// Checks that the user `kelson` can write where `etcd` does, and gets only etcd's files.
    fn check_own_user(&self, etcd: Process, setup: &Setup, findings: &mut Findings) {
        let account = kelson_account();
        let UsedFiles { logs, output_directories, .. } = &setup.used_files;
        let logs = logs.iter().map(|path| (path, "write to the log"));
        let outputs =
            output_directories.iter().filter(|path| !self.moves(path)).map(|path| (path, "create files in"));
        for (path, verb) in logs.chain(outputs).filter(|(path, _)| !account.may("-w", path)) {
            findings.problem(format!("the user kelson cannot {verb} {}. {GRANT_ACCESS}", path.display()));
        }
        for path in setup.used_files.written().chain(&self.wal_dir) {
            self.check_visible(path, findings);
        }
        // The migration gives these directories to the user kelson, with all that is in them. That root owns
        // a file says nothing about the program that uses it.
        let own_uids: Vec<_> = etcd.uid().into_iter().chain([account.uid]).filter(|uid| *uid != 0).collect();
        let separate_wal = self.wal_dir.iter().filter(|directory| !is_within(directory, &self.kelson_dir));
        let kelson_dir = self.kelson_dir.display();
        for directory in [&self.kelson_dir].into_iter().chain(separate_wal) {
            for path in self.foreign_paths(directory, &own_uids, &setup.settings) {
                findings.problem(format!(
                    "{} is not etcd's, and would be given to the user kelson. {kelson_dir} and --wal-dir must hold nothing else. Move it \
                     elsewhere. On a shared disk, bind only etcd's data directory to {kelson_dir}.",
                    path.display()
                ));
            }
        }
    }

    /// Checks that the user `kelson` can keep the WAL where it is.
    pub(crate) fn check_wal_for_own_user(&self, findings: &mut Findings) {
        let Some(directory) = &self.wal_dir else {
            return;
        };
        let within_data_dir = directory.strip_prefix(&self.etcd_dir).ok().and_then(Path::to_str);
        if directory.starts_with(DEBIAN_DATA)
            || within_data_dir.is_some_and(|path| path.starts_with("member"))
        {
            findings.problem(format!(
                "Kelson cannot keep its WAL in {}, among etcd's files. Move the WAL first.",
                directory.display()
            ));
        } else if !is_within(directory, &self.kelson_dir) && !kelson_account().may("-d", directory) {
            findings.problem(format!("the user kelson cannot reach {}.", directory.display()));
        }
    }

    /// Checks that the sandbox of Kelson's own unit does not hide `path`.
    fn check_visible(&self, path: &Path, findings: &mut Findings) {
        let is_on = |setting: &&str| self.kelson.property(setting) == "yes" || !self.kelson.is_loaded();
        if let Some(setting) = hiding_setting(path).filter(is_on) {
            findings.problem(format!(
                "kelson.service cannot see {}, because of {setting}=. Move it, and restart etcd.",
                path.display()
            ));
        }
    }

    /// Returns the paths in `directory` that belong to none of `own_uids`, at most one for each entry.
    fn foreign_paths(&self, directory: &Path, own_uids: &[u32], settings: &ServerInvocation) -> Vec<PathBuf> {
        let mut foreign_paths = Vec::new();
        for entry in paths::entries(directory) {
            let name = paths::name_of(&entry);
            let belongs_to_etcd = matches!(name.split('.').next(), Some("member" | "shadow"))
                || name.starts_with("wal.")
                || [".wal", ".tmp", ".broken"].iter().any(|end| name.ends_with(end))
                || ["fixtures", "lost+found"].contains(&name);
            if belongs_to_etcd || is_named(settings, &entry) {
                continue;
            }
            if !self.wal_dir.iter().chain([&self.etcd_dir]).any(|own| is_within(own, &entry)) {
                foreign_paths.extend(first_foreign(&entry, own_uids));
            } else if !entry.is_symlink() {
                foreign_paths.extend(self.foreign_paths(&entry, own_uids, settings));
            }
        }
        foreign_paths
    }
}

/// Replaces `/dev/stderr` and `/dev/stdout` among the log outputs by the names of those streams. Under
/// Kelson's own unit they are journald's sockets, which cannot be opened by a path.
fn name_standard_streams(settings: &mut ServerInvocation) {
    let outputs = settings.setting("log-outputs").unwrap_or_default();
    let renamed = outputs.split(',').map(|output| match output {
        "/dev/stderr" => "stderr",
        "/dev/stdout" => "stdout",
        other => other,
    });
    let renamed = renamed.collect::<Vec<_>>().join(",");
    if renamed != outputs {
        settings.set("log-outputs", Some(&renamed));
    }
}

/// Returns the account of the user `kelson`, or one with the same access if it does not exist yet.
fn kelson_account() -> Account {
    Account::named(KELSON, &[]).unwrap_or(Account::STRANGER)
}

/// Returns the setting with which Kelson's own unit would hide `path`.
fn hiding_setting(path: &Path) -> Option<&'static str> {
    let is_below = |directory| path.starts_with(directory) || paths::resolve(path).starts_with(directory);
    HIDDEN.into_iter().find(|(directory, _)| is_below(*directory)).map(|(_, setting)| setting)
}

/// Returns the first file at or below `path` that belongs to none of `own_uids`.
fn first_foreign(path: &Path, own_uids: &[u32]) -> Option<PathBuf> {
    let metadata = path.symlink_metadata().ok()?;
    if !own_uids.contains(&metadata.uid()) {
        return Some(path.to_owned());
    }
    let entries = if metadata.is_dir() { paths::entries(path) } else { Vec::new() };
    entries.iter().find_map(|entry| first_foreign(entry, own_uids))
}

/// Plans copies of the files that the settings name, if Kelson could not read one of them or a purge would
/// delete it. It copies all or none, so that a renewal cannot separate a certificate from its key.
fn plan_copies(setup: &mut Setup, findings: &mut Findings) {
    let account = kelson_account();
    let mut originals = setup.settings.named_paths();
    originals.retain(|path| path.is_file() && !setup.used_files.logs.contains(path));
    let is_usable = |path: &PathBuf| {
        account.may("-r", path) && hiding_setting(path).is_none() && !path.starts_with(DEBIAN_DATA)
    };
    if originals.iter().all(is_usable) {
        return;
    }
    let copy_of = |path: &Path| Path::new(COPIES).join(path.strip_prefix("/").unwrap_or(path));
    setup.copies = originals.iter().map(|path| (path.clone(), copy_of(path))).collect();
    for (_, value) in &mut setup.settings.variables {
        let replace = |part: &str| {
            let path = part.trim_end_matches([',', '=']);
            let copy = setup.copies.get(Path::new(path));
            copy.map_or(part.to_owned(), |copy| format!("{}{}", copy.display(), &part[path.len()..]))
        };
        *value = value.split_inclusive([',', '=']).map(replace).collect();
    }
    findings.warnings.push(format!("Kelson reads COPIES of etcd's certificates and keys, below {COPIES}. When you renew them, renew the copies too."));
}

/// Kelson gets the configuration file as it is now, which `etcd` has not read if the file is newer than it.
fn check_configuration_file(settings: &ServerInvocation, etcd: Process, findings: &mut Findings) {
    /// The start time of a process is rounded down twice, so it can be 2 s early.
    const START_TIME_MARGIN_SECONDS: u64 = 3;
    // Kelson's own check reports a missing file.
    if let Some(path) = settings.path("config-file")
        && let Ok(file) = path.metadata()
        && let Some(started) = etcd.start_time()
        // A time in the future proves nothing.
        && (started + START_TIME_MARGIN_SECONDS..=wall_time().as_secs()).contains(&file.mtime().unsigned_abs())
    {
        findings.problem(format!("{} has changed since etcd started. Restart etcd, so that it runs with the settings that Kelson will get.", path.display()));
    }
}
