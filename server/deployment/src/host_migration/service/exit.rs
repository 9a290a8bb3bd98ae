//! Checks the rollback to etcd, while Kelson serves.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use kelson_shared::config::urls::Url;

use super::files::UsedFiles;
use super::setup::COPIES;
use super::{FILES_FILE, ORIGIN_FILE, Service};
use crate::drop_ins::UNITS;
use crate::host_migration::conversion::{Conversion, has_etcd_database};
use crate::host_migration::invocation::ServerInvocation;
use crate::host_migration::paths::{self, is_within};
use crate::host_migration::protocol::Findings;
use crate::host_migration::runnable::{check_settings, check_writable};
use crate::host_migration::system;
use crate::host_migration::unit_settings::{UnitSettings, release_of};
use crate::setup::env_file;

/// The variables that matter only to a member's first start, or that name its directories.
const UNCOMPARED: [&str; 4] = ["ETCD_INITIAL_CLUSTER", "ETCD_DATA_DIR", "ETCD_WAL_DIR", "ETCD_SHADOW_DIR"];

/// The settings of etcd on which the success of a rollback depends.
const NEEDED: [&str; 5] =
    ["data-dir", "wal-dir", "initial-advertise-peer-urls", "listen-peer-urls", "quota-backend-bytes"];

impl Service {
    /// Checks that Kelson can stop, that `conversion` has what it needs, and that etcd could start.
    pub(crate) fn check_exit(&self, conversion: &Conversion, findings: &mut Findings) {
        let kelson = self.kelson.process();
        // A member that waits for the others to move has not opened a WAL yet.
        if let Some(process) = kelson
            && !has_etcd_database(&self.kelson_dir)
        {
            self.check_directories_of(&self.kelson, process, &self.kelson_dir, findings);
        }
        self.check_dependents(&self.kelson, findings);
        self.check_paths_for_etcd(findings);
        conversion.check(&ServerInvocation::of_environment_file(), &self.kelson_dir, kelson, findings);
    }

    /// Checks that etcd has its program, and the files that it used before the migration.
    pub(crate) fn check_paths_for_etcd(&self, findings: &mut Findings) {
        if let Some((program, _)) = self.etcd.command_line()
            && program.starts_with('/')
            && rustix::fs::access(&program, rustix::fs::Access::EXEC_OK).is_err()
        {
            findings.problem(format!("{program} is missing. Install etcd."));
        }
        // Nothing is known about the permissions of a dynamic user.
        let Some(account) = self.etcd.account() else {
            return;
        };
        let parent = paths::existing_ancestor(self.etcd_dir.parent().unwrap_or(&self.etcd_dir));
        if !is_within(parent, &self.kelson_dir) && !account.may("-x", parent) {
            findings.problem(format!("etcd's user cannot enter {}.", parent.display()));
        }
        let Ok(list) = fs::read_to_string(FILES_FILE) else {
            // Kelson's settings are only a guess, since it may use copies of etcd's files.
            let settings = ServerInvocation::of_environment_file();
            let used_files = UsedFiles::of(self, &settings, None);
            for path in used_files
                .named_for_etcd(&settings)
                .filter(|path| !path.starts_with(COPIES) && !account.may("-r", path))
            {
                findings.warnings.push(format!(
                    "etcd's user cannot read {}. If etcd needs that file, it will not start.",
                    path.display()
                ));
            }
            return;
        };
        for (access, path) in list.lines().filter_map(|line| line.split_once(' ')) {
            let (option, verb, path) = match access {
                "r" => ("-r", "read", Path::new(path)),
                _ => ("-w", "write to", paths::existing_ancestor(Path::new(path))),
            };
            if !account.may(option, path) {
                findings.problem(format!(
                    "etcd's user cannot {verb} {}. Edit {FILES_FILE} if etcd no longer needs it.",
                    path.display()
                ));
            }
        }
    }

    /// Checks that etcd's unit, as it is now, would run this member. A playbook may have changed the unit
    /// since the migration, and a machine that has joined later may never have run etcd.
    pub(crate) fn check_unit_of_etcd(&self, findings: &mut Findings) {
        let name = &self.etcd.name;
        if !self.etcd.is_loaded() {
            return findings.problem(format!(
                "{name}.service is not installed, or is masked. Install etcd with this member's settings, without starting it. If its \
                 unit has another name, pass --unit."
            ));
        }
        if self.etcd.property("UnitFileState") == "disabled" {
            findings.warnings.push(format!(
                "{name}.service is disabled, so etcd will not start at boot. Run 'systemctl enable {name}'."
            ));
        }
        if self.etcd.account().is_none() && self.etcd.property("DynamicUser") != "yes" {
            findings.problem(format!("the user of {name}.service does not exist. Install etcd again."));
        }
        check_writable(&[UNITS], findings);
        let unit_settings = UnitSettings::of(&self.etcd);
        let is_known = |name: &str| unit_settings.is_complete || unit_settings.known.setting(name).is_some();
        let etcd_settings = &unit_settings.known;
        let kelson_settings = ServerInvocation::of_environment_file();
        let mut differences = Findings::default();
        if is_known("data-dir") && !self.is_etcd_dir(&etcd_settings.data_dir()) {
            // The rollback moves the data to the path in `ORIGIN_FILE`. Behind a wrapper, the path in the
            // unit may not be the one that etcd uses, so editing the file could take the data away from etcd.
            let alternative = match unit_settings.is_complete {
                true => format!(" If you changed that path on purpose, write it into {ORIGIN_FILE} instead."),
                false => String::new(),
            };
            differences.problem(format!(
                "etcd would look for its data in {}, but the data belongs in {}. Correct etcd's \
                 settings.{alternative}",
                etcd_settings.data_dir().display(),
                self.etcd_dir.display()
            ));
        }
        if is_known("wal-dir")
            && etcd_settings.separate_wal_dir().as_deref().map(paths::resolve) != self.wal_dir
        {
            differences.problem(
                "etcd's settings name a different WAL directory than Kelson's. Correct etcd's settings.",
            );
        }
        for setting in ["initial-advertise-peer-urls", "listen-peer-urls"] {
            let comparable_urls = |settings: &ServerInvocation| {
                let urls = settings.urls(setting).into_iter();
                // A listener may be written as a wildcard in either of the two settings.
                let describe = |url: Url| match setting {
                    "listen-peer-urls" => format!("{} {}", url.scheme().name(), url.port()),
                    _ => url.to_string(),
                };
                urls.map(describe).collect::<BTreeSet<_>>()
            };
            if is_known(setting) && comparable_urls(etcd_settings) != comparable_urls(&kelson_settings) {
                differences.problem(format!(
                    "etcd's --{setting} do not match this member's. Set them to {}.",
                    kelson_settings.setting(setting).unwrap_or_default()
                ));
            }
        }
        if unit_settings.is_complete {
            findings.problems.append(&mut differences.problems);
        } else {
            // A refusal could be false, and nothing would override it. The verification after the start
            // decides.
            let hedge =
                |text| format!("Unless the wrapper of {name}.service overrides the unit's variables: {text}");
            findings.warnings.extend(differences.problems.iter().map(hedge));
            self.check_origin(findings);
        }
        if system::read_line(FILES_FILE).is_none()
            && unit_settings.is_complete
            && let Some(account) = self.etcd.account()
        {
            let files = ["cert-file", "key-file", "trusted-ca-file"]
                .into_iter()
                .flat_map(|name| [name.to_owned(), format!("peer-{name}")]);
            for path in
                files.filter_map(|name| etcd_settings.path(&name)).filter(|path| !account.may("-r", path))
            {
                findings.problem(format!("etcd's user cannot read {}.", path.display()));
            }
        }
        if !unit_settings.is_complete {
            let unknown = NEEDED.into_iter().filter(|name| !is_known(name)).map(|name| format!("--{name}"));
            let unchecked: Vec<_> =
                unknown.chain(["any settings that the wrapper adds".to_owned()]).collect();
            return findings.warnings.push(format!(
                "Not checked, because {name}.service starts etcd through a wrapper: {}. If etcd does not \
                 serve the converted data or rejects writes, Kelson starts again.",
                unchecked.join(", ")
            ));
        }
        if let Some(release) = release_of(&self.etcd) {
            check_settings(etcd_settings, release, "Correct etcd's settings.", findings);
        }
        let Ok(etcd_settings) = etcd_settings.flattened() else {
            // It is only a warning, because etcd accepts a few settings that Kelson does not.
            return findings.warnings.push(
                "etcd's settings may be invalid, because Kelson cannot read them. Check them first."
                    .to_owned(),
            );
        };
        if let Ok(kelson_settings) = kelson_settings.flattened() {
            let is_copy = |name: &str| kelson_settings.get(name).is_some_and(|value| value.contains(COPIES));
            let is_compared = |name: &&String| {
                name.starts_with("ETCD_")
                    && !UNCOMPARED.iter().any(|start| name.starts_with(start))
                    && !is_copy(name)
            };
            // The migration gives Kelson a name, also where etcd has the default one.
            let names = env_file::changed_names(&etcd_settings, &kelson_settings)
                .filter(is_compared)
                .filter(|name| *name != "ETCD_NAME");
            let names: Vec<_> = names.map(String::as_str).collect();
            if !names.is_empty() {
                findings.warnings.push(format!(
                    "etcd runs with its own settings, which differ from Kelson's in {}.",
                    names.join(", ")
                ));
            }
        }
    }
}
