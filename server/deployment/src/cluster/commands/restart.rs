//! `kelson cluster restart`: restarts members one at a time, or reboots their machines.

use anyhow::{anyhow, bail};
use clap::Args;

use super::shared::{self, ClusterFlags, ConsentFlags};
use crate::cluster::act::Cluster;
use crate::cluster::desired::{DesiredMember, Layout, Scope};
use crate::cluster::remote::facts::own_boot_id;
use crate::cluster::run::Run;
use crate::cluster::world::{Goal, Intent, Restarts};
use kelson_commands::common::output::CommandError;

/// Restart all members, or the named ones, one at a time and the leader last.
///
/// A member is stopped only while the other healthy members are a quorum. No setting is changed.
///
/// With --reboot, the command stops if a host has not come back after 30 minutes.
#[derive(Args)]
pub struct Restart {
    /// Reboot each member's host, and wait until the member is healthy again.
    #[arg(long)]
    reboot: bool,
    #[command(flatten)]
    consent: ConsentFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
    #[arg(value_name = "NAME")]
    names: Vec<String>,
}

pub(super) fn run(arguments: &Restart) -> Result<(), CommandError> {
    let reboots = arguments.reboot;
    let names = &arguments.names;
    let mut directory = arguments.cluster.open()?;
    if reboots {
        shared::leave_to_kubeadm(
            &directory,
            "Run 'kubectl drain' for one node at a time, and reboot it yourself",
        )?;
    }
    let locations = Layout::locations(&directory)?;
    if let Some(name) = names.iter().find(|name| !locations.iter().any(|location| location.path == **name)) {
        return Err(anyhow!("{name:?} is not a member in cluster.env").into());
    }
    let task = |member: &DesiredMember| {
        let is_named = names.is_empty() || names.contains(&member.name);
        (if is_named { Intent::Keep } else { Intent::Skip }, Scope::Nothing)
    };
    let cluster = shared::connect(&arguments.cluster, &mut directory, locations, task)?;
    if reboots {
        check_reboots(&cluster)?;
    }
    let goal = Goal { restarts: Restarts::All, reboots, ..Goal::default() };
    Run::new(cluster, goal).carry_out(directory, arguments.consent.consent())
}

/// Refuses a reboot that would end this program, or whose end it could not see.
fn check_reboots(cluster: &Cluster) -> anyhow::Result<()> {
    let own_boot_id = own_boot_id();
    for site in cluster.sites.iter().filter(|site| site.intent.is_managed() && site.remote.is_ok()) {
        let name = &site.member.name;
        if site.facts.boot_id.is_empty() {
            bail!(
                "the host of {name} reports no boot id, so its reboot could not be verified. Nothing was changed"
            );
        }
        if Some(&site.facts.boot_id) == own_boot_id.as_ref() {
            bail!(
                "this command runs on the host of {name}, so it cannot reboot that host. Name only the other \
                 members, or run the command on another host. Nothing was changed"
            );
        }
    }
    Ok(())
}
