//! `kelson cluster leave`: takes a cluster back to etcd, with its current data.

use anyhow::anyhow;
use clap::Args;

use super::{MigrationFlags, MigrationInputs, is_stacked, parse_image, shown_flag};
use crate::cluster::desired::record::Record;
use crate::cluster::migration::checks;
use crate::cluster::migration::outage::Outage;
use crate::cluster::migration::run::Ending;
use crate::cluster::plan;
use crate::cluster::run::{Consent, tell};
use crate::host_migration::protocol::{Findings, Manager, Request, Server};
use kelson_commands::common::output::CommandError;

const NEVER_MIGRATED: &str = "None of the reachable hosts has ever run Kelson. If a playbook rebuilt them, \
     their etcd DOES NOT HAVE THE CLUSTER'S DATA; see docs/migration-by-hand.md#a-host-was-rebuilt-with-etcd.";

/// Roll the cluster back to etcd, with its current data.
///
/// Check that every host can run etcd, stop all members, convert the newest data, and start etcd. No
/// acknowledged write is lost. If that fails, Kelson starts again.
///
/// If you pass the address of a host, DIR does not need to exist.
///
/// With kubeadm, the flags that only Kelson has are removed. If the old etcd rejects others, pass a newer
/// --image. Or edit one node's manifest at a time, and wait until its kube-apiserver is ready again, which
/// can take two minutes.
#[derive(Args)]
pub struct Leave {
    /// etcd's image, for static pods; by default the one from before the migration.
    #[arg(long, value_parser = parse_image)]
    image: Option<String>,
    #[command(flatten)]
    migration: MigrationFlags,
}

pub(crate) fn run(arguments: &Leave) -> Result<(), CommandError> {
    let own_flags = Vec::from_iter(shown_flag("--image", arguments.image.as_deref()));
    let mut inputs = MigrationInputs::read(&arguments.migration, Server::Etcd, own_flags)?;
    let follows_members = true;
    let (mut fleet, _) = inputs.connect(follows_members)?;
    let world = fleet.world();
    let mut lines = checks::states(&fleet);
    // A cluster that has left, and whose machines were then rebuilt one by one, looks the same. So the run
    // only warns.
    if inputs.cluster_mark.is_some()
        && inputs.unfinished_migration().is_none()
        && fleet.has_only_unmigrated_etcd()
    {
        lines.push(format!("warning: {NEVER_MIGRATED}"));
        let silent_machines = world.other_than(&world.matching(|_| true));
        if !silent_machines.is_empty() {
            let mut findings = Findings::default();
            findings.problem(format!(
                "{}: the host is unreachable over SSH, and may have the only copy of Kelson's data. The \
                 other hosts have nothing to roll back.",
                world.names(&silent_machines)
            ));
            return inputs.agree(&lines, &findings).map(drop);
        }
    }
    // An interrupted run may have started etcd, but has not verified it.
    let is_unverified = inputs.unfinished_migration().is_some_and(|record| record.goal == Server::Etcd);
    if !is_unverified
        && world.is_etcd_in_charge()
        && world.other_than(&world.serving(Server::Etcd)).is_empty()
    {
        if inputs.consent != Consent::DryRun {
            Record::delete(&inputs.root)?;
        }
        lines.push("The cluster already runs etcd.".to_owned());
        return lines.iter().try_for_each(|line| tell(line));
    }

    let recorded_image = fleet.states().find_map(|state| match &state.manager {
        Manager::StaticPod(image) => image.clone(),
        Manager::Unit(_) => None,
    });
    let image = arguments.image.clone().or(recorded_image).filter(|_| fleet.has_static_pods());
    let mut findings = checks::of_leave(&mut fleet, image.clone()).findings;
    if fleet.has_static_pods() && image.is_none() {
        findings.problem("No host has a record of etcd's image. Pass it with --image.");
    }
    let is_interrupted = !world.matching(|state| state.in_charge != Some(Server::Kelson)).is_empty()
        || inputs.unfinished_migration().is_some();
    if is_interrupted && world.serving(Server::Kelson).is_empty() {
        // A refusal would keep the cluster down, and each step checks what it needs.
        findings.warnings.append(&mut findings.problems);
    } else if !world.other_than(&world.matching(|_| true)).is_empty() {
        findings.problem(
            "The rollback needs every member, so first remove or replace a member whose host is lost. \
             Without a quorum, first run 'kelson cluster recover'.",
        );
    } else if fleet.states().any(|state| state.status.is_err()) {
        let silent = world.names(&world.matching(|state| state.status.is_err()));
        findings.warnings.push(format!(
            "{silent}: the member cannot complete a read, or rejects the \
             credentials, so its free space and quota were not checked."
        ));
    }
    if findings.problems.is_empty() {
        let mut steps: Vec<_> = image.iter().map(|image| format!("Pull {image}.")).collect();
        steps.extend(
            [
                "Stop and disable Kelson, on all hosts at once.",
                "Convert the data of the member with the newest log to etcd's format, for every host.",
                "Start etcd, and check that each member serves that data and accepts writes.",
                "If one of these steps fails, start Kelson again.",
            ]
            .map(str::to_owned),
        );
        lines.extend(plan::numbered(&steps));
        let has_shadows = false;
        lines.extend(Outage::estimate(&fleet, Server::Etcd, has_shadows).announce(&mut findings));
    }
    if !inputs.agree(&lines, &findings)? {
        return Ok(());
    }

    fleet.lock()?;
    if let Some(image) = &image {
        let machines = fleet.world().matching(|state| !state.runs(Server::Etcd));
        tell(&format!("==> Pull {image}."))?;
        let results = fleet.on(&machines, |site| {
            let result = site.agent()?.change::<()>(Request::PrepareLeave(image.clone()));
            result.map_err(|cause| anyhow!("{}: {cause:#}. No member was stopped", site.name))
        });
        results.into_iter().collect::<anyhow::Result<()>>()?;
    }
    let mut migration = inputs.migration(fleet, Server::Etcd, inputs.unfinished_migration());
    migration.write_record()?;
    let ending = migration.carry_out()?;
    let has_left = matches!(ending, Ending::Serves(_)) && migration.memory.goal == Server::Etcd;
    let result = inputs.conclude(&migration, ending, Server::Etcd);
    if has_left {
        tell(
            "Kelson's files stay in member.kelson in the data directory. Delete them when you no longer need them.",
        )?;
        if is_stacked(&migration.fleet) {
            tell("Now remove Kelson's image and flags from kubeadm's ClusterConfiguration.")?;
        }
    } else if migration.memory.has_turned {
        tell(
            "Where the data was converted, a copy that is NOT ENCRYPTED stays in member.etcd in the data \
             directory. Delete it when Kelson is healthy.",
        )?;
    }
    result
}
