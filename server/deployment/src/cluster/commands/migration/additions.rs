//! [`Additions`]: the archive and the settings that `adopt` gives the members, so that they cost no second
//! restart.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::Args;
use kelson_commands::common::output::CommandError;
use kelson_shared::base::version::{PREVIOUS_RELEASE, is_too_old};

use super::{MigrationInputs, shown_flag};
use crate::cluster::act::Cluster;
use crate::cluster::commands::settings::parse_setting;
use crate::cluster::commands::shared;
use crate::cluster::desired::destinations::Destinations;
use crate::cluster::desired::{DesiredMember, mistakes};
use crate::cluster::migration::fleet::Fleet;
use crate::cluster::notices;
use crate::cluster::observe::{Probation, set_flag};
use crate::cluster::remote::pause;
use crate::cluster::world::Backups;
use crate::host_migration::protocol::Readiness;
use crate::setup::archive::{Archive, ArchiveFlag};
use crate::setup::backup_key::ARCHIVE_KEY;
use crate::setup::directory::Directory;
use crate::setup::env_file::Variables;
use crate::setup::settings::Unit;
use crate::setup::trust_log::{self, Change};
use crate::setup::{environment, static_pod, syntax_error};

/// How long the members may take to show that their backups work.
const PROOF_TIMEOUT: Duration = Duration::from_secs(60);

/// The flags that [`Additions`] reads.
#[derive(Args)]
pub(super) struct AdditionFlags {
    #[command(flatten)]
    archive: ArchiveFlag,
    /// Start Kelson with this variable in each member's kelson.env. The flag can be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
}

impl AdditionFlags {
    /// Returns the flags as a shell reads them, without the values that may be secret.
    pub(super) fn shown(&self) -> impl Iterator<Item = String> {
        let assignments = self.set.iter().filter_map(|assignment| {
            let (name, value) = assignment.split_once('=')?;
            Some(set_flag(name, value))
        });
        shown_flag("--archive-url", self.archive.archive_url.as_deref()).into_iter().chain(assignments)
    }
}

/// `--archive-url` and `--set`.
pub(super) struct Additions {
    archive: Option<Archive>,
    assignments: Vec<(String, String)>,
}

impl Additions {
    pub(super) fn read(flags: &AdditionFlags) -> Result<Self, CommandError> {
        let mut assignments = Vec::new();
        for assignment in &flags.set {
            let (name, value) = parse_setting(assignment)?;
            if let Some(cause) = mistakes::in_new_variable(name, value) {
                return Err(CommandError::Syntax(cause));
            }
            if static_pod::locates_member(name) {
                return Err(CommandError::Syntax(format!(
                    "Kelson must start with etcd's name, directories, URLs and certificates, so --set cannot change {name}"
                )));
            }
            assignments.push((name.to_owned(), value.to_owned()));
        }
        Ok(Self { archive: Archive::of(&flags.archive).map_err(syntax_error)?, assignments })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.archive.is_none() && self.assignments.is_empty()
    }

    /// Plans the additions in `directory`.
    pub(super) fn plan(&self, directory: &mut Directory) -> anyhow::Result<()> {
        if let Some(archive) = &self.archive {
            archive.plan(directory)?;
        }
        for (variable, value) in &self.assignments {
            for member in directory.members()? {
                environment::set(directory, &member, variable, value)?;
            }
            trust_log::record(directory, Change::Set { variable })?;
        }
        Ok(())
    }

    /// Returns the lines of the plan. `member` is one of those that get the additions, and runs with
    /// `etcds_settings` so far.
    pub(super) fn describe(&self, member: &DesiredMember, etcds_settings: &Variables) -> Vec<String> {
        let flags = self.assignments.iter().map(|(name, value)| set_flag(name, value));
        let flags = flags.collect::<Vec<_>>().join(" ");
        let mut lines = Vec::from_iter((!flags.is_empty()).then(|| format!("Kelson starts with {flags}.")));
        let manifest = Unit::of_static_pod(Vec::new(), etcds_settings.clone());
        if member.is_static_pod() {
            lines.extend(notices::replaced_flags([(&member.variables, &manifest)].into_iter()));
        }
        if let Some(archive) = &self.archive {
            lines.push(format!(
                "Kelson starts with continuous backup. Without {ARCHIVE_KEY} in the cluster directory, no backup can be restored."
            ));
            lines.extend(archive.note().lines().map(str::to_owned));
        }
        lines
    }

    /// Returns why the `members`, by the indexes of their machines, could not use the additions.
    pub(super) fn problems(
        &self,
        fleet: &mut Fleet,
        members: &BTreeMap<usize, DesiredMember>,
    ) -> Vec<String> {
        let mut check = |index: usize, member: &DesiredMember| {
            let remote = &mut fleet.sites[index].agent()?.remote;
            if let Some(cause) =
                remote.check_destinations(member, &Destinations::required_by(&member.flattened))?
            {
                bail!("it could not back up with the new settings: {cause}");
            }
            let is_added = |path: &&String| self.assignments.iter().any(|(_, value)| value == *path);
            for path in member.needed_files.iter().filter(is_added) {
                if member.file_at(path).is_none() && !remote.has_file(member, path)? {
                    bail!("its host does not have {path}");
                }
            }
            Ok(())
        };
        let members = members.iter().filter(|_| !self.is_empty());
        members
            .filter_map(|(index, member)| {
                Some(format!("{}: {:#}.", member.name, check(*index, member).err()?))
            })
            .collect()
    }

    /// Waits until the migrated members show that they use the additions.
    pub(super) fn verify(&self, inputs: &MigrationInputs) -> anyhow::Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        let (directory, access) = (Directory::open(&inputs.root)?, &inputs.access);
        let login = access.options.login.password.clone();
        let mut cluster = shared::observe(&directory, login, Some(access.binary.path.clone()))?;
        let mut probations: Vec<_> = cluster.sites.iter().map(|_| Probation::default()).collect();
        for (probation, site) in probations.iter_mut().zip(&cluster.sites) {
            probation.begin(Destinations::required_by(&site.wanted.flattened));
        }
        let deadline = cluster.now() + PROOF_TIMEOUT;
        loop {
            let mut doubt = None;
            for ((probation, site), report) in
                probations.iter_mut().zip(&cluster.sites).zip(cluster.reports())
            {
                let (name, member) = (&site.wanted.name, &site.wanted);
                if let Ok(report) = &report {
                    if is_too_old(&report.version) {
                        bail!(
                            "{name} runs Kelson {}, but --set and --archive-url need {PREVIOUS_RELEASE} or later",
                            report.version
                        );
                    }
                    probation.observe(cluster.now(), Destinations::required_by(&member.flattened), report);
                }
                match &probation.state {
                    Backups::Broken(cause) => bail!("{name} {cause}"),
                    Backups::Unproven => {
                        doubt =
                            Some(report.err().unwrap_or_else(|| anyhow!("{name} has made no backup yet")));
                    }
                    Backups::Unquestioned => {}
                }
            }
            match doubt {
                None if self.assignments.is_empty() => return Ok(()),
                None => return await_api_servers(&mut cluster, &inputs.quoted_root),
                Some(doubt) if cluster.now() >= deadline => return Err(doubt),
                Some(_) => pause(),
            }
        }
    }
}

/// Waits until the kube-apiserver of each node is ready, because a setting can lock it out.
fn await_api_servers(cluster: &mut Cluster, directory: &str) -> anyhow::Result<()> {
    loop {
        let name_with = |readiness| {
            let mut sites = cluster.sites.iter();
            let site = sites
                .find(|site| site.facts.pod.as_ref().and_then(|pod| pod.api_server) == Some(readiness))?;
            Some(&site.wanted.name)
        };
        if let Some(name) = name_with(Readiness::Down) {
            bail!(
                "the kube-apiserver of {name} has not become ready. If a setting locks it out, run 'kelson cluster \
                 apply {directory} --set NAME='"
            );
        }
        if name_with(Readiness::Starting).is_none() {
            return Ok(());
        }
        pause();
        cluster.refresh();
    }
}
