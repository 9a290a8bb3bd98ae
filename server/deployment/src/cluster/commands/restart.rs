//! `kelson cluster restart`: restarts members one at a time, or reboots their machines.

use std::io::Write;

use anyhow::{anyhow, bail};

use super::shared::{self, CONNECTION, CONSENT};
use crate::cluster::act::Cluster;
use crate::cluster::desired::{DesiredMember, Layout, Scope};
use crate::cluster::remote::facts::own_boot_id;
use crate::cluster::run::Run;
use crate::cluster::world::{Goal, Intent, Restarts};
use kelson_commands::common::arguments::Arguments;
use kelson_commands::common::command::{Command, Takes};
use kelson_commands::common::flag::Flag;
use kelson_commands::common::output::CommandError;

#[rustfmt::skip]
pub(super) const COMMAND: Command = Command {
    name: "cluster restart",
    synopsis: "DIR [NAME...] [flags]",
    summary: "Restart the members one at a time, or reboot their hosts.",
    about: "Restart all members, or the named ones, one at a time and the leader last. A member is stopped \
         only while the other healthy members are a quorum. No setting is changed.\n\
         With --reboot, the command stops if a host has not come back after 30 minutes.",
    takes: Takes::Between(1, usize::MAX, "a directory"),
    flags: &[&[
        Flag::switch("reboot", "false", "Reboot each member's host, and wait until the member is healthy again."),
    ], CONSENT, CONNECTION],
    run,
};

fn run(arguments: &Arguments, _: &mut dyn Write) -> Result<(), CommandError> {
    let reboots = arguments.is_set("reboot")?;
    let names = &arguments.operands[1..];
    let mut directory = shared::open(arguments)?;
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
    let cluster = shared::connect(arguments, &mut directory, locations, task)?;
    if reboots {
        check_reboots(&cluster)?;
    }
    let goal = Goal { restarts: Restarts::All, reboots, ..Goal::default() };
    Run::new(cluster, goal).carry_out(directory, shared::consent(arguments)?)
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
