//! The checks before etcd or Kelson stops. They change nothing, and list all problems at once.

use std::collections::{BTreeMap, BTreeSet};

use kelson_commands::migration::check_adoption::Hash;
use kelson_shared::status::units;

use super::fleet::{Fleet, Site};
use super::hashes;
use crate::cluster::plan;
use crate::host_migration::protocol::{Findings, Manager, Request, Server, State, Survey};
use crate::setup::table;

/// What the checks of all machines have found.
#[derive(Default)]
pub(crate) struct Report {
    pub findings: Findings,
    /// The survey of each machine that has made one, by its index in the fleet.
    pub surveys: BTreeMap<usize, Survey>,
    /// The hash that etcd's members agree on.
    pub hash: Option<Hash>,
}

/// Checks the migration to Kelson.
pub(crate) fn before_migration(fleet: &mut Fleet) -> Report {
    let mut report = survey(fleet, Request::CheckMove, |_| true);
    let findings = &mut report.findings;
    for Site { address, state, .. } in &fleet.strays {
        findings.problem(match state {
            Ok(_) => format!("{address} has no member of this cluster, or is named twice."),
            Err(cause) => format!("{address}: {cause}."),
        });
    }
    let mut texts = Vec::new();
    for Site { name, state, .. } in &fleet.sites {
        match state {
            Ok(State { status: Err(cause), running: Some(_), .. }) => texts.push((
                name.clone(),
                format!(
                    "a read from etcd failed ({cause}). If etcd is healthy, set ETCDCTL_CACERT, \
                     ETCDCTL_CERT and ETCDCTL_KEY, or ETCDCTL_USER, to the credentials of its root user."
                ),
            )),
            Ok(State { status: Ok(status), .. }) => findings
                .warnings
                .extend(status.alarms.iter().map(|alarm| format!("{name} reports {}.", alarm.trim()))),
            _ => {}
        }
    }
    findings.problems.extend(grouped(texts));
    if fleet
        .states()
        .filter_map(|state| state.data)
        .map(|data| data.cluster_id)
        .collect::<BTreeSet<_>>()
        .len()
        > 1
    {
        findings.problem("The hosts have the data of different clusters.");
    }
    if fleet.has_static_pods() && fleet.states().any(|state| matches!(state.manager, Manager::Unit(_))) {
        findings.problem(
            "Some members are static pods, and others run under systemd. Migrate such a cluster \
             by hand; see docs/migration-by-hand.md.",
        );
    }
    if !fleet.world().serving(Server::Etcd).is_empty() {
        match hashes::of_etcd(fleet) {
            Ok(hash) => report.hash = hash,
            Err(cause) => findings.problem(format!("hashes: {cause:#}.")),
        }
    }
    report
}

/// Checks the rollback to etcd, on the machines that Kelson is in charge of. Static pods would get `image`.
pub(crate) fn of_leave(fleet: &mut Fleet, image: Option<String>) -> Report {
    // Without a quorum, a member that has lost its data cannot be replaced first. So it stays behind.
    let can_replace = !fleet.world().serving(Server::Kelson).is_empty();
    let is_concerned =
        |state: &State| state.in_charge == Some(Server::Kelson) && (can_replace || state.data.is_some());
    let mut report = survey(fleet, Request::CheckLeave(image), is_concerned);
    for (index, cause) in
        report.surveys.iter().filter_map(|(index, survey)| Some((index, survey.refusal.as_ref()?)))
    {
        let text = format!("{}: its data cannot be converted ({cause}).", fleet.sites[*index].name);
        // Kelson can take over again from an etcd that fails only if every member was converted.
        match can_replace {
            true => report.findings.problem(format!(
                "{text} First replace the member; see docs/recovery/member-down.md#replace-the-member."
            )),
            false => report.findings.warnings.push(format!("{text} This member is not rolled back.")),
        }
    }
    for Site { address, state, .. } in &fleet.strays {
        if state.as_ref().is_ok_and(|state| state.status.is_ok()) {
            report.findings.problem(format!("{address} serves another cluster, or is named twice."));
        }
    }
    report
}

/// Sends `request` to the machines that are `is_concerned`. Every machine must have responded.
fn survey(fleet: &mut Fleet, request: Request, is_concerned: impl Fn(&State) -> bool) -> Report {
    let machines = fleet.world().matching(is_concerned);
    let results = fleet.on(&machines, |site| site.agent()?.ask::<Survey>(request.clone()));
    let mut report = Report::default();
    let [mut problems, mut warnings, mut notes] = [const { Vec::new() }; 3];
    for site in &fleet.sites {
        problems.extend(site.state.as_ref().err().map(|cause| (site.name.clone(), format!("{cause}."))));
    }
    for (index, result) in machines.into_iter().zip(results) {
        let name = &fleet.sites[index].name;
        let named =
            |texts: &[String]| texts.iter().map(|text| (name.clone(), text.clone())).collect::<Vec<_>>();
        match result {
            Ok(survey) => {
                problems.extend(named(&survey.findings.problems));
                warnings.extend(named(&survey.findings.warnings));
                notes.extend(named(&survey.findings.notes));
                report.surveys.insert(index, survey);
            }
            Err(cause) => problems.push((name.clone(), format!("{cause:#}."))),
        }
    }
    [report.findings.problems, report.findings.warnings, report.findings.notes] =
        [problems, warnings, notes].map(grouped);
    report
}

/// Returns each distinct text once, after the names of the machines that have given it.
fn grouped(texts: Vec<(String, String)>) -> Vec<String> {
    let groups = plan::grouped(texts.iter().map(|(name, text)| (name.as_str(), text.clone())));
    groups.into_iter().map(|(names, text)| format!("{names}: {text}")).collect()
}

/// Returns a line about each machine.
pub(crate) fn states(fleet: &Fleet) -> Vec<String> {
    table(fleet.sites.iter().map(|Site { name, address, state, .. }| {
        [name.clone(), address.clone(), state.as_ref().map_or_else(|_| "unknown".to_owned(), describe)]
    }))
}

fn describe(state: &State) -> String {
    let Some(server) = state.in_charge else {
        return "stopped in the middle of a migration or rollback".to_owned();
    };
    let place = match (&state.manager, server) {
        (Manager::StaticPod(_), _) => "a static pod".to_owned(),
        (Manager::Unit(unit), Server::Etcd) => format!("{unit}.service"),
        (Manager::Unit(_), Server::Kelson) => "kelson.service".to_owned(),
    };
    match &state.status {
        Ok(status) => {
            let version = if server == Server::Etcd { format!(" {}", status.version) } else { String::new() };
            let role = if status.is_leader { ", leader" } else { "" };
            format!("{}{version} in {place}, {}{role}", server.name(), units::bytes(status.database_bytes))
        }
        Err(_) if state.mismatch.is_some() => {
            format!("{} in {place}, on OTHER DATA than the cluster's", server.name())
        }
        Err(_) if state.running.is_some() => format!("{} in {place}, no response", server.name()),
        Err(_) => format!("{} in {place}, stopped", server.name()),
    }
}
