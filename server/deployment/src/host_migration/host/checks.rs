//! The checks of both directions, for either manager.

use anyhow::Context;
use kelson_migration::leave::QUOTA_BYTES_DEFAULT;
use kelson_shared::config::flags::quantity;
use kelson_shared::status::units;

use super::{Host, Runner};
use crate::host_migration::account::Account;
use crate::host_migration::inspection::{SETTINGS_TOPICS, inspect};
use crate::host_migration::invocation::ServerInvocation;
use crate::host_migration::paths::{self, is_same};
use crate::host_migration::protocol::{Findings, Server, Survey};
use crate::host_migration::service::{self, Form, Service};

/// Free space that a conversion for etcd needs besides the copies of the data: etcd's two WAL segments.
const SPARE_BYTES: u64 = 128 << 20;

impl Host {
    /// Checks the migration to Kelson, while etcd serves.
    pub(crate) fn check_migration(&self) -> anyhow::Result<Survey> {
        let etcd = self.etcd()?;
        let account = Account::of_process(etcd).context("etcd has exited")?;
        let mut survey = self.survey();
        let findings = &mut survey.findings;
        let mut etcds_settings = ServerInvocation::of_process(etcd);
        etcds_settings.drop_what_etcd_ignores();
        match &self.runner {
            Runner::Service(service) => {
                let (service, form) = self.moving(service);
                if service.kelson.property("LoadState") == "masked" {
                    findings.problem("kelson.service is masked. Run 'systemctl unmask kelson'.");
                }
                service.check_installation(form, findings);
                let setup = service.check_entry(etcd, form, findings);
                survey.settings = setup.settings.variables.into_iter().collect();
                survey.changes_user = form == Form::OwnUser;
                survey.user_drop_in = service.user_drop_in(form);
                findings.warnings.extend(
                    service::replaced_settings().into_iter().chain(service::other_packaged_release()),
                );
                if survey.changes_user {
                    check_relocation(&service, findings);
                }
                inspect(&etcds_settings, &account, |topic| !SETTINGS_TOPICS.contains(&topic), findings);
            }
            Runner::Pod(pod) => {
                pod.check(findings);
                findings.warnings.extend(pod.own_setting_names().map(|names| {
                    format!("The kelson.env of an earlier migration is replaced. To keep {names}, pass each again with --set or --archive-url.")
                }));
                survey.settings_obstacle = pod.check_settings_directory();
                etcds_settings.directory = "/".into();
                inspect(&etcds_settings, &account, |_| true, findings);
                survey.settings = etcds_settings.flattened().unwrap_or_default();
            }
        }
        Ok(survey)
    }

    fn survey(&self) -> Survey {
        Survey { free_bytes: paths::free_bytes(&self.data_dir), ..Survey::default() }
    }

    /// Checks the rollback, while Kelson serves. A static pod would get etcd's `image`.
    pub(crate) fn check_leave(&self, image: Option<&str>) -> Survey {
        let mut survey = self.survey();
        let findings = &mut survey.findings;
        let (settings, conversion) = (self.kelsons_settings(), self.conversion());
        match &self.runner {
            Runner::Service(service) => {
                service.check_unit_of_etcd(findings);
                service.check_data_can_move(findings);
                service.check_exit(&conversion, findings);
            }
            Runner::Pod(pod) => {
                pod.check(findings);
                conversion.check(&settings, &self.data_dir, None, findings);
                if let Some(image) = image {
                    pod.check_for_etcd(image, findings);
                }
            }
        }
        findings.problems.extend(self.check_not_forced().err().map(|cause| format!("{cause}.")));
        if self.running.is_none()
            && let Err(cause) = self.examine()
        {
            survey.refusal = Some(format!("{cause:#}"));
        }
        if settings.setting("encryption-key-file").or(settings.setting("encryption-key-command")).is_some() {
            findings
                .warnings
                .push("etcd has no encryption at rest, so its files will be PLAINTEXT.".to_owned());
        }
        if settings.setting("archive-url").or(settings.setting("auto-backup-dir")).is_some() {
            findings.warnings.push("etcd makes no backups by itself, so the archive and the automatic backups END. Schedule snapshots.".to_owned());
        }
        if let (Some((Server::Kelson, _)), Ok(status)) =
            (self.running, self.member().and_then(|member| member.serving_status()))
        {
            self.check_room(status.used_bytes, survey.free_bytes, findings);
        }
        survey
    }

    /// Checks that etcd's quota and the disk have room for data of which `used_bytes` are in use.
    fn check_room(&self, used_bytes: u64, free_bytes: Option<u64>, findings: &mut Findings) {
        // docs/reference/limits.md has this margin.
        let etcd_bytes = used_bytes + used_bytes / 50;
        let quota = match self.etcds_quota().and_then(|text| quantity::signed_size(&text).ok()) {
            None | Some(0) => QUOTA_BYTES_DEFAULT,
            Some(bytes) => u64::try_from(bytes).unwrap_or(u64::MAX),
        };
        if etcd_bytes > quota {
            findings.problem(format!(
                "etcd's database would take {}, but its quota is {}. Raise etcd's \
                 --quota-backend-bytes, because etcd has no reserve above it. If history takes the excess, \
                 'kelson compact latest' is enough.",
                units::bytes(etcd_bytes),
                units::bytes(quota)
            ));
        }
        // The machine receives the newest member's export, and converts that.
        let needed_bytes = 2 * etcd_bytes + SPARE_BYTES;
        let Some(free_bytes) = free_bytes else {
            return findings.warnings.push(format!(
                "Not checked: the free space in {}, because its file system reports no size. The conversion needs {}.",
                self.data_dir.display(),
                units::bytes(needed_bytes)
            ));
        };
        if free_bytes < needed_bytes {
            findings.problem(format!(
                "{} has {} free, but the conversion needs {}.",
                self.data_dir.display(),
                units::bytes(free_bytes),
                units::bytes(needed_bytes)
            ));
        }
    }
}

/// Checks that the data can leave the directory that a purge of Debian's package deletes.
fn check_relocation(service: &Service, findings: &mut Findings) {
    let mut obstacles = Findings::default();
    service.check_wal_for_own_user(&mut obstacles);
    if paths::can_rename(&service.etcd_dir, &service.kelson_dir)
        || is_same(&service.etcd_dir, &service.kelson_dir)
    {
        service.check_data_can_move(&mut obstacles);
    } else {
        obstacles.problem(format!(
            "{} is on another mount than {}.",
            service.etcd_dir.display(),
            service.kelson_dir.display()
        ));
    }
    findings.problems.extend(obstacles.problems.iter().map(|obstacle| {
        format!(
            "{obstacle} The data would move to the user kelson, because purging Debian's etcd package \
             deletes /var/lib/etcd. With --in-place the data is not moved, and the package must never be \
             purged."
        )
    }));
}
