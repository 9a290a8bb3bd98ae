//! What a run does after its last step: it reverts failed settings in the cluster directory, and runs
//! `kelson doctor`.
//!
//! The doctor's findings do not affect the exit status.

use std::collections::BTreeSet;
use std::time::Duration;

use kelson_commands::common::output::CommandError;
use kelson_commands::diagnosis::doctor;
use kelson_shared::base::pem;
use kelson_shared::base::pem::Kind;
use kelson_shared::config::tls::TlsSettings;
use kelson_shared::rpc::client::Access;
use kelson_shared::status::problem;
use kelson_shared::status::report::Report;
use kelson_shared::tls::certificate::fingerprint;
use kelson_shared::tls::expiry::FINGERPRINTS_MAX;

use super::act::Cluster;
use super::desired::{DesiredMember, Scope};
use super::observe::Site;
use super::remote::pause;
use super::world::{HostState, Intent, RunState, World};
use crate::setup::directory::Directory;
use crate::setup::environment;
use crate::setup::settings::variable_of;
use crate::setup::trust_log::{Change, Log};

/// Time limit of each of the doctor's requests.
const DOCTOR_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the doctor waits for the members to report new certificates. A member polls its files every 5 s,
/// and its peers learn of them from its next health report.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(15);

/// Reverts each `--set` in the cluster directory that was rolled back on a machine, and returns the names of
/// those variables. Otherwise the bad value would be deployed to the next empty machine, possibly during a
/// recovery.
///
/// A member that runs with the new value keeps it. `is_stopped` says that the run ended early. If it is
/// false, the run continued without the failed members, so a value that any machine has is kept for all.
pub(super) fn revert_failed_settings(
    cluster: &Cluster,
    run_state: &RunState,
    is_stopped: bool,
) -> anyhow::Result<BTreeSet<String>> {
    let is_readable = |site: &&Site| site.remote.is_ok() && site.was_installed;
    let mut rolled_back_sites = run_state.rolled_back.iter().map(|index| &cluster.sites[*index]);
    let Some(example) = rolled_back_sites.find(|site| is_readable(site) && site.scope == Scope::Everything)
    else {
        return Ok(BTreeSet::new());
    };
    let mut failed_lines = example.wanted.log().without(&example.facts.trust_log);
    if !is_stopped {
        failed_lines =
            cluster.sites.iter().fold(failed_lines, |lines, site| lines.without(&site.facts.trust_log));
    }
    let mut directory = Directory::open(&cluster.root)?;
    let mut variables = BTreeSet::new();
    for site in cluster.sites.iter().filter(|site| site.intent != Intent::Leave) {
        let facts = &Some(site).filter(is_readable).unwrap_or(example).facts;
        let name = &site.wanted.name;
        let lines =
            failed_lines.without(&facts.trust_log).only(|change| matches!(change, Change::Set { .. }));
        for change in lines.changes() {
            if let Change::Set { variable } = change {
                let former_value = facts.variable(variable);
                environment::set(&mut directory, name, variable, former_value.map_or("", String::as_str))?;
                variables.insert(variable.to_owned());
            }
        }
        Log::read(&directory, name)?.without(&lines).write(&mut directory, name);
    }
    directory.commit()?;
    Ok(variables)
}

/// Returns the flag of a certificate or a bundle among the files of `member`, if `report` shows other
/// certificates for it.
pub(super) fn unloaded_flag<'a>(member: &DesiredMember, report: &'a Report) -> Option<&'a str> {
    let mut flags = report.certificates.iter().map(|certificate| certificate.flag.as_str());
    flags.find(|flag| {
        let path = member.flattened.get(&variable_of(flag));
        let Some(contents) = path.and_then(|path| member.file_at(path)) else {
            return false;
        };
        let blocks = pem::read(contents).unwrap_or_default();
        let certificates = blocks.iter().filter(|block| block.kind() == Kind::Certificate);
        let wanted: BTreeSet<_> =
            certificates.take(FINGERPRINTS_MAX).map(|block| fingerprint(&block.der)).collect();
        let loaded = report.certificates.iter().filter(|certificate| certificate.flag == *flag);
        loaded.flat_map(|certificate| certificate.fingerprints.clone()).collect::<BTreeSet<_>>() != wanted
    })
}

/// Waits while a member still reports the expiry of a certificate that the run has replaced. The doctor would
/// otherwise advise the renewal that has just been done.
pub(super) fn await_renewed_certificates(cluster: &mut Cluster, run_state: &RunState) {
    let is_about_to_expire = |report: &Report, expiry_ms: u64| problem::expiry(report, expiry_ms).is_some();
    let has_outdated_advice = |cluster: &Cluster| {
        let reports = || cluster.sites.iter().filter_map(Site::report);
        let changed_sites = run_state.changed.iter().map(|index| &cluster.sites[*index]);
        changed_sites.filter_map(|site| Some((site, site.report()?))).any(|(site, own_report)| {
            let expires = own_report
                .certificates
                .iter()
                .any(|certificate| is_about_to_expire(own_report, certificate.expiry_ms));
            // The earliest expiry comes first. Peers pass it on in whole seconds.
            let own_expiry = own_report.certificates.first().map(|certificate| certificate.expiry_ms / 1000);
            let has_outdated_entry = |report: &Report| {
                let entry = report
                    .members
                    .iter()
                    .find(|member| member.id == own_report.member_id && member.is_connected);
                let expiry_ms = entry.and_then(|member| member.certificate_expiry_ms);
                expiry_ms.is_some_and(|expiry_ms| {
                    is_about_to_expire(report, expiry_ms) && Some(expiry_ms / 1000) != own_expiry
                })
            };
            (expires && unloaded_flag(&site.member, own_report).is_some())
                || reports().any(has_outdated_entry)
        })
    };
    let deadline = cluster.now() + RELOAD_TIMEOUT;
    while has_outdated_advice(cluster) && cluster.now() < deadline {
        pause();
        cluster.refresh();
    }
    if !run_state.changed.is_empty() && cluster.sites.iter().filter_map(Site::report).any(has_expiring_client)
    {
        cluster.connect_on_all_routes();
    }
}

fn has_expiring_client(report: &Report) -> bool {
    let mut clients = report.client_certificates.entries.iter();
    clients.any(|client| problem::expiry(report, client.expiry_ms).is_some())
}

/// Prints the doctor's findings about the members that run in `world`. A fault among them is no error.
pub(super) fn call_doctor(cluster: &Cluster, world: &World) -> Result<(), CommandError> {
    let sites = cluster.sites.iter().zip(&world.machines);
    let running_sites = sites.filter(|(_, machine)| machine.host().is_some_and(HostState::is_running));
    let mut endpoints: Vec<_> = running_sites.map(|(site, _)| site.urls().http.clone()).collect();
    if endpoints.is_empty() {
        return Ok(());
    }
    endpoints.reverse();
    let Access { tls, credentials, .. } = cluster.credentials.access.clone();
    let tls = TlsSettings {
        trusted_ca_file: tls.trusted_ca_file,
        key_pair: tls.key_pair,
        ..TlsSettings::default()
    };
    let access = Access { endpoints, tls, credentials, timeout: DOCTOR_TIMEOUT, ..Access::default() };
    let is_json = false;
    match doctor::examine(&access, cluster.server_hosts(), is_json) {
        Err(CommandError::Reported) => Ok(()),
        result => result,
    }
}
