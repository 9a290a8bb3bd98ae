//! `kelson cluster apply` and `upgrade`, and the two forms of `apply` behind a directory's scripts `start`
//! and `push`.

use anyhow::anyhow;
use clap::Args;

use super::settings::parse_setting;
use super::shared::{self, ClusterFlags, ConsentFlags};
use crate::cluster::act::Cluster;
use crate::cluster::desired::destinations::{ARCHIVE_URL, BACKUP_DIR};
use crate::cluster::desired::{DesiredMember, Layout, MemberLocation, Scope};
use crate::cluster::peer_access;
use crate::cluster::run::{Consent, Run};
use crate::cluster::world::{Goal, Intent, Restarts};
use crate::setup::backup_key::RECIPIENT;
use crate::setup::directory::Directory;
use crate::setup::trust_log::{self, Change};
use crate::setup::{env_file, environment};
use kelson_commands::common::output::CommandError;

/// Install and start a cluster, or deploy changes from its directory.
///
/// Install the binary, the service, the certificates and the settings on each host, and start the members
/// that are down. Restart the members that differ from the cluster directory or from their installed binary,
/// one at a time and the leader last.
///
/// A member is stopped only while the other healthy members are a quorum. If a member fails after a change,
/// or can no longer back up, its settings are rolled back.
///
/// A lower quota that the data would fill is refused, and so is an archive retention of less than an hour
/// that is not written in seconds.
///
/// Each changed backup destination is tested from the hosts before the first restart. Afterwards, a backup
/// counts as broken if the archive reports an error for 10 s, or if the first scheduled backup in a new
/// directory fails. An archive that was already failing does not block other changes. If no member is left
/// running with a new value, the old one is restored in DIR too.
///
/// The kelson.env files have the syntax of systemd's EnvironmentFile=, and replace the Debian package's
/// kelson.yaml. A host that already has Kelson keeps its binary.
#[derive(Args)]
pub struct Apply {
    /// First set this variable in each member's kelson.env. An empty value deletes the variable.
    /// The flag can be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
    #[command(flatten)]
    consent: ConsentFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// Upload this binary to all hosts, and then restart the members with it, one at a time.
///
/// No setting is changed. If Kelson was installed from a package, upgrade the package on each host and run
/// `kelson cluster restart` instead.
#[derive(Args)]
pub struct Upgrade {
    #[command(flatten)]
    consent: ConsentFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// What DIR/start runs: `kelson cluster apply --yes`, except that no running member is restarted.
#[derive(Args)]
#[command(hide = true)]
pub struct Start {
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// What DIR/push runs: deploy the files to all members, or to the named ones, without asking for
/// confirmation. ADDRESS is the SSH address of that member's host.
#[derive(Args)]
#[command(hide = true)]
pub struct Push {
    /// Also restart those members, one at a time.
    #[arg(long)]
    restart: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
    #[arg(value_name = "NAME[=ADDRESS]")]
    members: Vec<String>,
}

pub(super) fn apply(arguments: &Apply) -> Result<(), CommandError> {
    let mut directory = arguments.cluster.open()?;
    let locations = Layout::locations(&directory)?;
    let mut assignments = Vec::new();
    for assignment in &arguments.set {
        let (name, value) = parse_setting(assignment)?;
        let mut is_new = false;
        for location in &locations {
            let former_value =
                env_file::value(&directory.read_text(&environment::path_of(&location.path))?, name);
            is_new |= former_value.unwrap_or_default() != value;
            environment::set(&mut directory, &location.path, name, value)?;
        }
        assignments.push((name, is_new));
    }
    if assignments.iter().any(|(name, _)| [ARCHIVE_URL, BACKUP_DIR].contains(name))
        && drop_unused_recipient(&mut directory, &locations)?
    {
        assignments.push((RECIPIENT, true));
    }
    let consent = arguments.consent.consent();
    let mut cluster = shared::connect(&arguments.cluster, &mut directory, locations, |_| {
        (Intent::Keep, Scope::Everything)
    })?;
    peer_access::plan_list(&mut cluster, &mut directory, true)?;
    for (variable, is_new) in assignments {
        // A pipeline repeats its `--set` in every run. A line for each would be a change in every run.
        if changes_a_machine(&cluster, variable, is_new) {
            trust_log::record(&mut directory, Change::Set { variable })?;
        }
    }
    cluster.reload(&directory)?;
    Run::new(cluster, Goal::default()).carry_out(directory, consent)
}

/// Plans to delete the recipient of each member that has no backups any more, which would refuse to start
/// with it. Returns whether a member had one.
fn drop_unused_recipient(directory: &mut Directory, locations: &[MemberLocation]) -> anyhow::Result<bool> {
    let mut has_dropped = false;
    for MemberLocation { path, .. } in locations {
        let text = directory.read_text(&environment::path_of(path))?;
        // A configuration file or a flag may name a destination too, and then the recipient must stay.
        let names_none = [ARCHIVE_URL, BACKUP_DIR, "ETCD_CONFIG_FILE", "FLAGS"]
            .iter()
            .all(|name| env_file::value(&text, name).is_none());
        if names_none && env_file::value(&text, RECIPIENT).is_some() {
            environment::set(directory, path, RECIPIENT, "")?;
            has_dropped = true;
        }
    }
    Ok(has_dropped)
}

/// Whether the directory's value of `variable` may differ from that of a machine. For a machine that cannot
/// be asked, `is_new` decides, which says that the command has changed the directory's value.
fn changes_a_machine(cluster: &Cluster, variable: &str, is_new: bool) -> bool {
    cluster.sites.iter().any(|site| match site.remote {
        Ok(_) => site.facts.variable(variable) != site.wanted.variables.get(variable),
        Err(_) => is_new,
    })
}

pub(super) fn upgrade(arguments: &Upgrade) -> Result<(), CommandError> {
    shared::leave_to_kubeadm(
        &arguments.cluster.open()?,
        "Change etcd.local.imageTag in its ClusterConfiguration, and run 'kubeadm upgrade node' on one node at a time",
    )?;
    converge(&arguments.cluster, Scope::Binary, Restarts::StoppedOrChanged, arguments.consent.consent())
}

pub(super) fn start(arguments: &Start) -> Result<(), CommandError> {
    converge(&arguments.cluster, Scope::Everything, Restarts::Stopped, Consent::Given)
}

/// Gives all machines the part of the directory that `scope` covers.
fn converge(
    flags: &ClusterFlags,
    scope: Scope,
    restarts: Restarts,
    consent: Consent,
) -> Result<(), CommandError> {
    let mut directory = flags.open()?;
    let locations = Layout::locations(&directory)?;
    let cluster = shared::connect(flags, &mut directory, locations, |_| (Intent::Keep, scope))?;
    Run::new(cluster, Goal { restarts, ..Goal::default() }).carry_out(directory, consent)
}

pub(super) fn push(arguments: &Push) -> Result<(), CommandError> {
    let mut directory = arguments.cluster.open()?;
    let mut locations = Layout::locations(&directory)?;
    let mut selected_names = Vec::new();
    for operand in &arguments.members {
        let (name, address) =
            operand.split_once('=').map_or((&**operand, None), |(name, address)| (name, Some(address)));
        let is_subdirectory_name = !name.starts_with('.') && !name.contains('/');
        match (locations.iter_mut().find(|location| location.path == name), address.map(str::to_owned)) {
            (Some(location), address) => location.address = address.or(location.address.take()),
            (None, None) => return Err(anyhow!("{name:?} is not a member in cluster.env").into()),
            (None, address) if is_subdirectory_name && directory.has(&environment::path_of(name)) => {
                locations.push(MemberLocation::present(name.to_owned(), address));
            }
            (None, Some(_)) => return Err(anyhow!("{name:?} is not the directory of a member").into()),
        }
        selected_names.push(name);
    }
    let task = |member: &DesiredMember| match selected_names.is_empty()
        || selected_names.contains(&member.name.as_str())
    {
        true => (Intent::Keep, Scope::Everything),
        false => (Intent::Skip, Scope::Nothing),
    };
    let restarts = if arguments.restart { Restarts::All } else { Restarts::CopyOnly };
    let cluster = shared::connect(&arguments.cluster, &mut directory, locations, task)?;
    Run::new(cluster, Goal { restarts, ..Goal::default() }).carry_out(directory, Consent::Given)
}
