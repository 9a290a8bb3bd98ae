//! `kelson cluster apply` and `upgrade`, and the two forms of `apply` behind a directory's scripts `start`
//! and `push`.

use std::io::Write;

use anyhow::anyhow;

use super::settings::{SET, parse_setting};
use super::shared::{self, BINARY, CONNECTION, CONSENT};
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
use kelson_commands::common::arguments::Arguments;
use kelson_commands::common::command::{Command, Takes};
use kelson_commands::common::flag::Flag;
use kelson_commands::common::output::CommandError;

#[rustfmt::skip]
pub(super) const APPLY: Command = Command {
    name: "cluster apply",
    synopsis: "DIR [flags]",
    summary: "Install and start a cluster, or deploy changes from its directory.",
    about: "Install the binary, the service, the certificates and the settings on each host, and start the \
         members that are down. Restart the members that differ from the cluster directory or from their \
         installed binary, one at a time and the leader last.\n\
         A member is stopped only while the other healthy members are a quorum. If a member fails after a \
         change, or can no longer back up, its settings are rolled back.\n\
         Each changed backup destination is tested from the hosts before the first restart. Afterwards, a \
         backup counts as broken if the archive reports an error for 10 s, or if the first scheduled \
         backup in a new directory fails. An archive that was already failing does not block other \
         changes. If no member is left running with a new value, the old one is restored in DIR too.\n\
         The kelson.env files have the syntax of systemd's EnvironmentFile=, and replace the Debian \
         package's kelson.yaml. A host that already has Kelson keeps its binary.",
    takes: Takes::Operands(&["directory"]),
    flags: &[&[SET], CONSENT, CONNECTION],
    run: apply,
};

#[rustfmt::skip]
pub(super) const UPGRADE: Command = Command {
    name: "cluster upgrade",
    synopsis: "DIR [flags]",
    summary: "Install this binary on the hosts, one member at a time.",
    about: "Upload this binary to all hosts, and then restart the members with it, one at a time. No setting \
         is changed. If Kelson was installed from a package, upgrade the package on each host and run \
         `kelson cluster restart` instead.",
    takes: Takes::Operands(&["directory"]),
    flags: &[&[BINARY.help("The kelson binary to install; by default the running one.")], CONSENT, CONNECTION],
    run: upgrade,
};

#[rustfmt::skip]
pub(super) const START: Command = Command {
    name: "cluster start",
    synopsis: "DIR",
    summary: "",
    about: "What DIR/start runs: `kelson cluster apply --yes`, except that no running member is restarted.",
    takes: Takes::Operands(&["directory"]),
    flags: &[CONNECTION],
    run: start,
};

#[rustfmt::skip]
pub(super) const PUSH: Command = Command {
    name: "cluster push",
    synopsis: "DIR [--restart] [NAME[=ADDRESS]...]",
    summary: "",
    about: "What DIR/push runs: deploy the files to all members, or to the named ones, without asking for \
         confirmation. ADDRESS is the SSH address of that member's host.",
    takes: Takes::Between(1, usize::MAX, "a directory"),
    flags: &[&[Flag::switch("restart", "false", "Also restart those members, one at a time.")], CONNECTION],
    run: push,
};

fn apply(arguments: &Arguments, _: &mut dyn Write) -> Result<(), CommandError> {
    let mut directory = shared::open(arguments)?;
    let locations = Layout::locations(&directory)?;
    let mut assignments = Vec::new();
    for assignment in arguments.all_given("set") {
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
    let consent = shared::consent(arguments)?;
    let mut cluster =
        shared::connect(arguments, &mut directory, locations, |_| (Intent::Keep, Scope::Everything))?;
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
        Ok(_) => {
            site.facts.settings.as_ref().and_then(|settings| settings.get(variable))
                != site.wanted.variables.get(variable)
        }
        Err(_) => is_new,
    })
}

fn upgrade(arguments: &Arguments, _: &mut dyn Write) -> Result<(), CommandError> {
    shared::leave_to_kubeadm(
        &shared::open(arguments)?,
        "Change etcd.local.imageTag in its ClusterConfiguration, and run 'kubeadm upgrade node' on one node at a time",
    )?;
    converge(arguments, Scope::Binary, Restarts::StoppedOrChanged, shared::consent(arguments)?)
}

fn start(arguments: &Arguments, _: &mut dyn Write) -> Result<(), CommandError> {
    converge(arguments, Scope::Everything, Restarts::Stopped, Consent::Given)
}

/// Gives all machines the part of the directory that `scope` covers.
fn converge(
    arguments: &Arguments,
    scope: Scope,
    restarts: Restarts,
    consent: Consent,
) -> Result<(), CommandError> {
    let mut directory = shared::open(arguments)?;
    let locations = Layout::locations(&directory)?;
    let cluster = shared::connect(arguments, &mut directory, locations, |_| (Intent::Keep, scope))?;
    Run::new(cluster, Goal { restarts, ..Goal::default() }).carry_out(directory, consent)
}

fn push(arguments: &Arguments, _: &mut dyn Write) -> Result<(), CommandError> {
    let mut directory = shared::open(arguments)?;
    let mut locations = Layout::locations(&directory)?;
    let mut selected_names = Vec::new();
    for operand in &arguments.operands[1..] {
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
    let restarts = if arguments.is_set("restart")? { Restarts::All } else { Restarts::CopyOnly };
    let cluster = shared::connect(arguments, &mut directory, locations, task)?;
    Run::new(cluster, Goal { restarts, ..Goal::default() }).carry_out(directory, Consent::Given)
}
