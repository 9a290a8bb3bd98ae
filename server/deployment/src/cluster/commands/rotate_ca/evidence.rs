//! What the members report about a rotation: which certificates they have loaded, and which clients still use
//! the old CA.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{anyhow, bail};
use kelson_commands::diagnosis::status::client_certificates::in_use;
use kelson_shared::status::report::Report;

use crate::cluster::act::Cluster;
use crate::cluster::desired::DesiredMember;
use crate::cluster::ending::unloaded_flag;
use crate::cluster::notices::CLIENT_MEMORY_SECONDS;
use crate::cluster::remote::pause;

/// How long to wait for the next member to load the directory's files. A member polls its files every 5 s.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// The flags of a member's certificates, and their files in its directory.
const FILES: [(&str, &str); 4] = [
    ("cert-file", "server.crt"),
    ("trusted-ca-file", "client-ca.crt"),
    ("peer-cert-file", "peer.crt"),
    ("peer-trusted-ca-file", "peer-ca.crt"),
];

/// Fails if the directory is outdated, or if a machine cannot take its files. Either would otherwise show as
/// a member that does not respond.
pub(super) fn check_directory(cluster: &Cluster) -> anyhow::Result<()> {
    let world = cluster.world();
    if let Some(refusal) = world.refusal_of_outdated_directory() {
        bail!(refusal);
    }
    for machine in &world.machines {
        if let Some(obstacle) = machine.host().and_then(|host| host.obstacle.as_ref()) {
            bail!("{}: {obstacle}", machine.name);
        }
    }
    Ok(())
}

/// Fails unless every machine has responded, and has a process of its member.
fn check_all_run(cluster: &Cluster) -> anyhow::Result<()> {
    for site in &cluster.sites {
        let name = &site.member.name;
        let cause = match &site.remote {
            Err(cause) => format!("{name} is unreachable over SSH: {cause}"),
            Ok(_) if !site.facts.is_running => format!("{name} is stopped"),
            Ok(_) => continue,
        };
        bail!(
            "{}. If {name} is lost, and the cluster directory does not have the CAs' keys to replace it, run \
             'kelson cluster remove {} {name}', and add it again after the rotation",
            member_unavailable_error(cluster, &cause),
            cluster.layout.quoted_path
        );
    }
    Ok(())
}

fn member_unavailable_error(cluster: &Cluster, cause: &str) -> anyhow::Error {
    let path = &cluster.layout.quoted_path;
    anyhow!(
        "a rotation needs every member, but {cause}. Run the command again once 'kelson cluster apply \
         {path}' succeeds"
    )
}

/// Waits until every member reports that it has loaded the certificates of its directory. Returns the
/// reports.
pub(super) fn await_files(cluster: &Cluster) -> anyhow::Result<Vec<Report>> {
    check_all_run(cluster)?;
    let mut most_ready = 0;
    let mut deadline = cluster.now() + PROGRESS_TIMEOUT;
    loop {
        let mut ready_reports = Vec::new();
        let mut obstacle = None;
        for (site, report) in cluster.sites.iter().zip(cluster.reports()) {
            match report {
                Ok(report) => match unloaded_file(&site.member, &report)? {
                    Some(file) => {
                        obstacle =
                            Some(format!("{} does not use the cluster directory's {file}", report.name))
                    }
                    None => ready_reports.push(*report),
                },
                Err(cause) => obstacle = Some(format!("{cause:#}")),
            }
        }
        let Some(obstacle) = obstacle else {
            return Ok(ready_reports);
        };
        if ready_reports.len() > most_ready {
            most_ready = ready_reports.len();
            deadline = cluster.now() + PROGRESS_TIMEOUT;
        } else if cluster.now() > deadline {
            return Err(member_unavailable_error(cluster, &obstacle));
        }
        pause();
    }
}

/// Returns a file of `member` whose certificates differ from those in its `report`. Fails if waiting cannot
/// help.
fn unloaded_file(member: &DesiredMember, report: &Report) -> anyhow::Result<Option<&'static str>> {
    let name = &member.name;
    // A member that has just started has not looked at its files yet.
    if report.certificates.is_empty() {
        let (_, first_file) = FILES[0];
        return Ok(Some(first_file));
    }
    let flags: BTreeSet<_> =
        report.certificates.iter().map(|certificate| certificate.flag.as_str()).collect();
    if flags != BTreeSet::from(FILES.map(|(flag, _)| flag)) {
        bail!(
            "{name} does not have the four certificate files of 'kelson init', so its CAs need the steps in \
             docs/by-hand.md#rotate-certificates"
        );
    }
    let flag = unloaded_flag(member, report);
    Ok(FILES.into_iter().find(|(known, _)| Some(*known) == flag).map(|(_, file)| file))
}

/// Returns a sentence for each client whose certificate has an issuer for which `is_former` holds, and for
/// each member that may have had more clients than it lists.
pub(super) fn former_clients(
    reports: &[Report],
    is_former: impl Fn(&str, Option<&str>) -> bool,
) -> Vec<String> {
    let mut lines = Vec::new();
    for usage in in_use(&reports.iter().collect::<Vec<_>>()) {
        if is_former(&usage.certificate.issuer, usage.certificate.issuer_key_id.as_deref()) {
            lines.push(format!(
                "The {} uses the old CA, and would be locked out ({}).",
                usage.client(),
                usage.connections()
            ));
        }
    }
    for report in reports {
        if !report.client_certificates.is_complete {
            lines.push(format!(
                "{} has had more clients than it can list, so others may use the old CA.",
                report.name
            ));
        }
    }
    lines
}

/// Returns a sentence for each of the `clients` that may use the old CA although no report lists it, because
/// a member has restarted in the `rotation_age` since the rotation began.
pub(super) fn unlisted_clients(
    reports: &[Report],
    clients: &BTreeSet<String>,
    rotation_age: Duration,
) -> Vec<String> {
    // The age is rounded up, because a certificate's dates are whole seconds.
    let has_forgotten = |report: &&Report| {
        report.uptime_seconds < rotation_age.as_secs().saturating_sub(2).min(CLIENT_MEMORY_SECONDS)
    };
    let Some(restarted) = reports.iter().find(has_forgotten) else {
        return Vec::new();
    };
    let entries = reports.iter().flat_map(|report| &report.client_certificates.entries);
    let listed: BTreeSet<_> = entries.map(|entry| &entry.common_name).collect();
    let sentence = |client| {
        format!(
            "The client {client:?} may use the old CA: it has not connected since {} restarted and forgot its clients.",
            restarted.name
        )
    };
    clients.iter().filter(|client| !listed.contains(client)).map(sentence).collect()
}
