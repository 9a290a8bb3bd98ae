//! [`Setup`]: the files with which Kelson takes the place of a running etcd.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use kelson_shared::config::flags;
use kelson_shared::config::flags::{Flag, usage};

use super::files::UsedFiles;
use super::{DROP_IN, FILES_FILE, ORIGIN_FILE, Service, UNIT_FILE, inheritance};
use crate::drop_ins::UNITS;
use crate::host_migration::account::Account;
use crate::host_migration::invocation::{ServerInvocation, environment_file};
use crate::host_migration::paths::{self, ENVIRONMENT_FILE};
use crate::host_migration::protocol::Findings;
use crate::host_migration::runnable::check_writable;
use crate::host_migration::system::{self, run};
use crate::host_migration::unit::{self, KELSON};
use crate::host_migration::unit_text;
use crate::setup::env_file::quote;
use crate::setup::settings::{CONFIG_DIRECTORY, DEFAULT_DATA_DIR, ETCD_USER_FILE, variable_of};

/// A link to `deploy/systemd/kelson.service`, so that the crate's package has the file.
pub(super) const UNIT: &str = include_str!("kelson.service");

/// Where the user `kelson` gets copies of etcd's certificates and keys. It is outside of `/etc/kelson`,
/// whose files `kelson cluster pull` copies to the workstation.
pub(super) const COPIES: &str = "/etc/kelson-tls";

const LOCAL_BINARIES: &str = "/usr/local/bin";
const LOCAL_BINARY: &str = "/usr/local/bin/kelson";
const PACKAGED_BINARY: &str = "/usr/bin/kelson";

/// How Kelson takes over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// It keeps etcd's user and paths, and gets all settings as variables.
    InPlace,
    /// The user `kelson` gets the data in `/var/lib/kelson`, and copies of the files that it cannot read.
    /// Kelson gets all settings as variables.
    OwnUser,
    /// The user `kelson` gets the data in `/var/lib/kelson`. Flags stay flags, and a configuration file stays
    /// in use.
    Verbatim,
}

/// What a migration writes.
pub(crate) struct Setup {
    pub form: Form,
    /// Kelson's settings.
    pub settings: ServerInvocation,
    /// The path by which etcd finds its data.
    pub(super) origin: PathBuf,
    pub(super) used_files: UsedFiles,
    /// The files that etcd reads.
    pub(super) read_files: Vec<PathBuf>,
    /// The path of each copy, by that of its original.
    pub(super) copies: BTreeMap<PathBuf, PathBuf>,
}

impl Setup {
    /// Makes Kelson's first start take the copy of a shadow, which is `name` in the data directory.
    pub(crate) fn use_shadow(&mut self, name: &str) {
        let directory = self.settings.data_dir().join(name);
        self.settings.set("shadow-dir", Some(&directory.to_string_lossy()));
    }

    fn environment_file(&self) -> String {
        let ServerInvocation { flags, variables, .. } = &self.settings;
        if self.form == Form::Verbatim {
            let words: Vec<_> = flags.iter().map(|flag| quote(flag)).collect();
            let lines = environment_file(variables.iter().map(|(name, value)| (name, value)));
            return format!("{lines}FLAGS={}\n", quote(&words.join(" ")));
        }
        environment_file(&variables.iter().cloned().collect::<BTreeMap<_, _>>())
    }
}

/// Returns a warning if an earlier time under Kelson has left settings that etcd's do not have.
pub(crate) fn replaced_settings() -> Option<String> {
    let former = ServerInvocation::of_environment_file();
    let is_lost = |flag: &&Flag| {
        flags::is_only_kelsons(flag.name) && flag.name != "shadow-dir" && former.setting(flag.name).is_some()
    };
    let names: Vec<_> = flags::all().filter(is_lost).map(|flag| variable_of(flag.name)).collect();
    (!names.is_empty()).then(|| {
        format!(
            "Kelson gets etcd's settings, and so loses its previous {}. Set those again afterwards.",
            names.join(", ")
        )
    })
}

/// Returns a warning if a package provides the binary, and has another release than this program.
pub(crate) fn other_packaged_release() -> Option<String> {
    let description =
        run(PACKAGED_BINARY, &["--version"]).ok().filter(|_| !Path::new(LOCAL_BINARY).exists())?;
    let line = description.lines().find(|line| line.starts_with("Kelson Version: "))?;
    (!usage::version().lines().any(|own| own == line))
        .then(|| format!("The package's {PACKAGED_BINARY} stays in use, and is another release ({line})."))
}

/// Whether a migration installs this program, because no package provides the one that the unit runs.
fn installs_binary() -> bool {
    Path::new(LOCAL_BINARY).exists() || !Path::new(PACKAGED_BINARY).exists()
}

impl Service {
    /// Checks that [`Self::install`] and [`Self::configure`] can write their files for a migration in `form`.
    pub(crate) fn check_installation(&self, form: Form, findings: &mut Findings) {
        let mut directories = vec![CONFIG_DIRECTORY, UNITS];
        directories.extend((form != Form::InPlace).then_some(DEFAULT_DATA_DIR));
        if installs_binary() {
            directories.push(LOCAL_BINARIES);
            if paths::forbids_programs(Path::new(LOCAL_BINARIES)) {
                findings.problem(format!(
                    "{LOCAL_BINARIES} is mounted with noexec, so Kelson could not start from there."
                ));
            }
        }
        check_writable(&directories, findings);
    }

    /// Installs this program and its unit, unless a package has done so. The unit is blocked and disabled.
    pub(crate) fn install(&self, form: Form) -> anyhow::Result<()> {
        self.kelson.block()?;
        if installs_binary() {
            system::write_file(LOCAL_BINARY, 0o755, fs::read(system::own_path()?)?)?;
        }
        if form != Form::InPlace && Account::named(KELSON, &[]).is_none() {
            run("getent", &["group", KELSON]).or_else(|_| run("groupadd", &["--system", KELSON]))?;
            let account =
                ["--home-dir", DEFAULT_DATA_DIR, "--no-create-home", "--shell", "/usr/sbin/nologin", KELSON];
            run("useradd", &[&["--system", "--gid", KELSON], &account[..]].concat())?;
        }
        if !self.kelson.is_loaded() {
            system::write_file(Path::new(UNITS).join("kelson.service"), 0o644, UNIT)?;
        }
        Ok(())
    }

    /// Writes Kelson's settings and drop-in, and what the rollback must know of etcd.
    pub(crate) fn configure(&self, setup: &Setup) -> anyhow::Result<()> {
        let settings = setup.environment_file();
        if fs::read(ENVIRONMENT_FILE).is_ok_and(|former| former != settings.as_bytes()) {
            run(
                "cp",
                &["--preserve", "--backup=numbered", ENVIRONMENT_FILE, &format!("{ENVIRONMENT_FILE}.old")],
            )?;
        }
        system::write_file(ENVIRONMENT_FILE, 0o600, settings)?;
        for (original, copy) in &setup.copies {
            let contents =
                fs::read(original).with_context(|| format!("cannot read {}", original.display()))?;
            system::write_file(copy, 0o640, contents)?;
            run("chgrp", &[KELSON, &copy.to_string_lossy()])?;
        }
        system::write_file(ORIGIN_FILE, 0o644, format!("{}\n", setup.origin.display()))?;
        system::write_file(UNIT_FILE, 0o644, format!("{}\n", self.etcd.name))?;
        system::write_file(
            Path::new(CONFIG_DIRECTORY).join(ETCD_USER_FILE),
            0o644,
            self.user_drop_in(setup.form),
        )?;
        let read_files = setup.read_files.iter().map(|path| format!("r {}\n", path.display()));
        let written_files = setup.used_files.written().map(|path| format!("w {}\n", path.display()));
        system::write_file(FILES_FILE, 0o644, read_files.chain(written_files).collect::<String>())?;
        // This comes last, because it shows that the settings are saved.
        system::write_file(
            self.kelson.drop_in(DROP_IN),
            0o644,
            self.drop_in(setup) + &self.ordering(setup.form),
        )?;
        unit::reload()
    }

    /// Returns the contents of [`ETCD_USER_FILE`] for a migration in `form`.
    pub(crate) fn user_drop_in(&self, form: Form) -> String {
        match form {
            Form::InPlace => inheritance::portable_drop_in(&self.etcd.name, &unit_text::text_of(&self.etcd)),
            Form::OwnUser | Form::Verbatim => String::new(),
        }
    }

    /// Returns the section that orders the services which start after etcd also after Kelson.
    fn ordering(&self, form: Form) -> String {
        let later_units = self.etcd.property("Before");
        let services: Vec<_> = later_units
            .split_whitespace()
            .filter(|name| name.ends_with(".service") && *name != "kelson.service")
            .collect();
        match services.is_empty() || form == Form::Verbatim {
            true => String::new(),
            false => format!("\n[Unit]\nBefore={}\n", services.join(" ")),
        }
    }

    fn drop_in(&self, setup: &Setup) -> String {
        if setup.form == Form::InPlace {
            let directories: Vec<_> =
                [&self.etcd_dir].into_iter().chain(&self.wal_dir).map(PathBuf::as_path).collect();
            return inheritance::drop_in(&self.etcd.name, &unit_text::text_of(&self.etcd), &directories);
        }
        let mut text = String::new();
        // Without its disk, the member would bootstrap an empty cluster.
        if paths::is_mount_point(&self.kelson_dir) {
            text += &format!("[Unit]\nAssertPathIsMountPoint={}\n", self.kelson_dir.display());
        }
        // The unit makes all other paths read-only. It gets a log's whole directory, since the file itself
        // may be replaced.
        let UsedFiles { logs, output_directories, .. } = &setup.used_files;
        let optional_paths =
            logs.iter().filter_map(|log| log.parent()).chain(output_directories.iter().map(PathBuf::as_path));
        let mut writable_paths =
            vec![self.wal_dir.as_ref().unwrap_or(&self.kelson_dir).display().to_string()];
        writable_paths.extend(optional_paths.map(|path| format!("-{}", path.display())));
        text += "[Service]\n";
        for path in writable_paths {
            text += &format!("ReadWritePaths={}\n", quote(&path).replace('%', "%%"));
        }
        if setup.form == Form::Verbatim {
            text += "UnsetEnvironment=KELSON_DEFAULT_NAME\nExecStart=\nExecStart=kelson $FLAGS --shadow-dir=/var/lib/kelson/shadow\n";
        }
        text
    }
}
