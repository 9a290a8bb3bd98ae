//! What the user must know before agreeing to a plan, beyond its steps: the clients that it locks out, the
//! differences that it leaves, and the state of the cluster directory.
//!
//! A member knows only the clients that have connected since it started, so a plan can miss one that it locks
//! out.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use kelson_commands::diagnosis::status::client_certificates::{InUse, in_use};
use kelson_shared::status::report::Report;

use super::act::Cluster;
use super::desired::Scope;
use super::forecast::Forecast;
use super::observe::Site;
use super::plan::grouped;
use super::world::{HostState, Intent, Step, World};
use crate::setup::certificate::Certificate;
use crate::setup::clients::{self, Issued};
use crate::setup::directory::Directory;
use crate::setup::env_file::Variables;
use crate::setup::rotation::Rotation;
use crate::setup::settings::Unit;
use crate::setup::trust_log::Change;
use crate::setup::{revocation, static_pod};

/// How long a member remembers a client that has disconnected, in seconds.
pub(super) const CLIENT_MEMORY_SECONDS: u64 = 24 * 60 * 60;
/// Most clients that get a line of their own.
const CLIENTS_MAX: usize = 10;

/// Returns the lines about the plan `forecast`, which begins in `world`.
pub(super) fn of_plan(cluster: &Cluster, world: &World, forecast: &Forecast) -> Vec<String> {
    let reachable_sites =
        cluster.sites.iter().zip(&world.machines).filter(|(_, machine)| machine.host().is_some());
    let sites: Vec<_> = reachable_sites.map(|(site, _)| site).collect();
    let mut lines = clients_after_restart(&sites, forecast);
    lines.extend(undelivered(&sites, &world.directory));
    lines.extend(revocations_beyond_scope(&sites));
    lines.extend(revocations_on_skipped_members(world));
    lines.extend(lost_revocation(&sites, &world.directory));
    lines.extend(after_forced_start(&sites, forecast));
    lines.extend(unfinished_key_rotation(&sites, &world.directory));
    lines.extend(replaced_flags(sites.iter().map(|site| (&site.member.variables, &site.facts.unit))));
    lines.extend(remote_api_servers(&sites, forecast));
    if !forecast.binary_recipients().is_empty() {
        lines.extend(cluster.binary.build_warning());
    }
    lines
}

/// Returns a line if the variables of a static pod's `kelson.env` replace values of its manifest.
pub(super) fn replaced_flags<'a>(members: impl Iterator<Item = (&'a Variables, &'a Unit)>) -> Option<String> {
    let names: BTreeSet<_> = members
        .filter(|(_, unit)| unit.is_static_pod())
        .flat_map(|(variables, unit)| static_pod::overrides(variables, unit))
        .collect();
    (!names.is_empty()).then(|| {
        format!(
            "For these settings, kelson.env takes precedence over kubeadm's manifest: {}.",
            Vec::from_iter(names).join(", ")
        )
    })
}

/// Returns a line if a recovery of static pods cannot restart the kube-apiservers, because they are
/// elsewhere.
fn remote_api_servers(sites: &[&Site], forecast: &Forecast) -> Option<String> {
    let is_external = |site: &&Site| site.facts.pod.as_ref().is_some_and(|pod| pod.api_server.is_none());
    let replaces_data = |(step, _): &(Step, World)| matches!(step, Step::Restore(_) | Step::Force(_));
    (sites.iter().all(is_external) && forecast.steps.iter().any(replaces_data)).then(|| {
        "These nodes run no kube-apiserver. Stop the control plane before this command, and start it afterwards, so \
         that it keeps no cache."
            .to_owned()
    })
}

/// Returns the lines about `directory` itself. `quoted_path` is its path, quoted for a shell.
pub(super) fn of_directory(directory: &Directory, quoted_path: &str, replaces_cas: bool) -> Vec<String> {
    let mut lines = Vec::new();
    // `rotate-ca` describes its own stage. A stage that cannot be read stops that command with the cause.
    if let (Ok(Some(rotation)), false) = (Rotation::unfinished(directory), replaces_cas) {
        lines.push(format!(
            "The replacement of the CAs is unfinished. {} Continue with 'kelson cluster rotate-ca {quoted_path}'.",
            rotation.stage.describe()
        ));
    }
    if let Some(key) = exposed_key(directory) {
        lines.push(format!(
            "Other users can read the keys in the cluster directory, such as {key}. Run 'chmod -R go-rwx \
             {quoted_path}'."
        ));
    }
    lines
}

/// Returns a file of keys that the group or all users can read, as they can after a checkout by git.
fn exposed_key(directory: &Directory) -> Option<String> {
    const GROUP_AND_OTHERS: [(u32, u32); 2] = [(0o040, 0o010), (0o004, 0o001)];
    let mode = |path: &Path| path.metadata().map_or(0, |metadata| metadata.permissions().mode());
    let mut paths = directory.tree(".").ok()?;
    paths.retain(|path| path.ends_with(".key") || path.ends_with(".keys"));
    paths.into_iter().find(|path| {
        let folders = || Path::new(path).ancestors().skip(1).map(|folder| directory.root().join(folder));
        GROUP_AND_OTHERS.iter().any(|(read, search)| {
            mode(&directory.path(path)) & read != 0 && folders().all(|folder| mode(&folder) & search != 0)
        })
    })
}

/// Returns one line for the settings and files that the command leaves different from the cluster directory.
fn undelivered(sites: &[&Site], quoted_path: &str) -> Option<String> {
    let sites = sites.iter().copied().filter(|site| site.intent.is_managed() && site.was_installed);
    let differences = by_items(sites, Site::undelivered_items);
    let differences: Vec<_> =
        differences.iter().map(|(names, items)| format!("{items} on {names}")).collect();
    (!differences.is_empty()).then(|| {
        format!(
            "This command does not deploy these differences from the cluster directory: {}. To keep the \
             hosts' version, run 'kelson cluster pull {quoted_path}'. To deploy the directory's version, run \
             'kelson cluster apply {quoted_path}'.",
            differences.join("; ")
        )
    })
}

/// Returns the names of the `sites` with the same `items`, and those items, unless there are none.
fn by_items<'a>(
    sites: impl Iterator<Item = &'a Site>,
    items: fn(&Site) -> Vec<String>,
) -> Vec<(String, String)> {
    let pairs = sites.map(|site| (site.member.name.as_str(), items(site).join(", ")));
    grouped(pairs.filter(|(_, items)| !items.is_empty()))
}

/// Returns a line if running members get revocations from a command whose scope does not include them.
fn revocations_beyond_scope(sites: &[&Site]) -> Option<String> {
    let gets_revocations = |site: &&&Site| {
        site.intent.is_managed()
            && site.facts.is_running
            && !site.final_scope().has_file(&site.wanted, revocation::FILE)
            && site.member.log().client_not_revoked_in(&site.facts.trust_log).is_some()
    };
    let names: Vec<_> = sites.iter().filter(gets_revocations).map(|site| site.member.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "Every command deploys the cluster directory's revocations, which are missing on {}.",
            names.join(", ")
        )
    })
}

/// Returns a line for each healthy member that accepts a revoked client, and that the command leaves alone.
fn revocations_on_skipped_members(world: &World) -> impl Iterator<Item = String> {
    let skipped_machines = world.machines.iter().filter(|machine| machine.intent == Intent::Skip);
    skipped_machines.filter_map(|machine| {
        let host = machine.host().filter(|host| host.is_serving())?;
        Some(format!(
            "{} still accepts the revoked client {}, and this command does not change that member. Run \
             'kelson cluster apply {}'.",
            machine.name,
            host.accepted_revoked_client.as_ref()?,
            world.directory
        ))
    })
}

/// Returns a line if a git merge has lost a revocation, and the command is not refused for that because it
/// does not deploy the list. An earlier release may have deployed that list, and let the client back in.
fn lost_revocation(sites: &[&Site], quoted_path: &str) -> Option<String> {
    let mut sites_without_list = sites.iter().filter(|site| {
        site.intent != Intent::Leave && !site.final_scope().has_file(&site.wanted, revocation::FILE)
    });
    sites_without_list.find_map(|site| {
        let mut contradictions = site.wanted.contradictions.iter();
        let contradiction = contradictions.find(|contradiction| contradiction.file == revocation::FILE)?;
        Some(format!(
            "The members may accept a revoked client. {}, and then run 'kelson cluster apply {quoted_path}'.",
            contradiction.describe(&site.wanted.name, quoted_path)
        ))
    })
}

/// Returns the lines about the files that change after the forced start, at which the plan's steps end.
fn after_forced_start(sites: &[&Site], forecast: &Forecast) -> impl Iterator<Item = String> + use<> {
    let is_forcing = matches!(forecast.steps.last(), Some((Step::Force(_), _)));
    let groups = by_items(sites.iter().copied().filter(|_| is_forcing), Site::items_after_recreation);
    groups.into_iter().map(|(names, items)| {
        format!("Except for the survivor, the cluster directory's {items} will be deployed to {names}.")
    })
}

fn unfinished_key_rotation(sites: &[&Site], quoted_path: &str) -> Option<String> {
    let keys_in_use: BTreeSet<_> =
        sites.iter().filter_map(|site| Some(&site.report()?.database.encryption_key)).collect();
    let is_converting =
        sites.iter().filter_map(|site| site.report()).any(|report| report.database.is_converting);
    let is_rotating = sites.iter().any(|site| site.scope == Scope::DataKey);
    // Members with keys of their own differ too, but each of them has the first key of its directory.
    let is_split = keys_in_use.len() > 1 && sites.iter().any(|site| site.lags_behind_first_key());
    ((is_split || is_converting) && !is_rotating).then(|| {
        format!("A rotation of the data key is unfinished, so the old keys are still needed. 'kelson cluster rotate-key {quoted_path}' finishes it.")
    })
}

/// Returns the lines about the clients that cannot connect again after the plan has stopped a running member.
/// A member verifies a certificate only in the handshake, so such a client works until then.
fn clients_after_restart(sites: &[&Site], forecast: &Forecast) -> Vec<String> {
    let stops_member = |(step, world): &(Step, World)| match *step {
        Step::Start(machine) | Step::Reboot(machine) | Step::Halt(machine) => {
            world.machines[machine].host().is_some_and(HostState::is_running)
        }
        _ => false,
    };
    let reports: Vec<_> = sites
        .iter()
        .filter(|site| site.member.requires_certificate)
        .filter_map(|site| site.report())
        .collect();
    let (Some(now_ms), true) =
        (reports.iter().map(|report| report.time_ms).max(), forecast.steps.iter().any(stops_member))
    else {
        return Vec::new();
    };
    let describe = |client: &InUse<'_>| {
        let cause = refusal_of(client, sites, now_ms)?;
        Some(format!(
            "The {} will be LOCKED OUT, because {cause} ({}).",
            client.client(),
            client.connections()
        ))
    };
    let mut lines: Vec<_> = in_use(&reports).iter().filter_map(describe).collect();
    if lines.len() > CLIENTS_MAX {
        let further = lines.len() - CLIENTS_MAX;
        lines.truncate(CLIENTS_MAX);
        lines.push(format!("Additional clients that will be locked out: {further}."));
    }
    let narrows_names = |site: &&Site| {
        let mut filters = ["ETCD_CLIENT_CERT_ALLOWED_CN", "ETCD_CLIENT_CERT_ALLOWED_HOSTNAME"].into_iter();
        filters.any(|name| {
            site.member.flattened.get(name).is_some_and(|value| Some(value) != site.facts.flattened.get(name))
        })
    };
    let verdict = match sites.iter().any(narrows_names) {
        true => Some(
            "Every client whose certificate has none of the allowed names will be LOCKED OUT.".to_owned(),
        ),
        false => lines.is_empty().then(|| "No known client will be locked out.".to_owned()),
    };
    let last_line: Vec<_> = verdict.into_iter().chain(incomplete_clients_caveat(&reports)).collect();
    lines.extend((!last_line.is_empty()).then(|| last_line.join(" ")));
    lines
}

/// Returns why the members will refuse a new connection of `client` at the Unix time `now_ms`, in
/// milliseconds.
fn refusal_of(client: &InUse<'_>, sites: &[&Site], now_ms: u64) -> Option<&'static str> {
    let certificate = client.certificate;
    let is_being_revoked = |site: &&Site| {
        let undelivered = site.member.log().without(&site.facts.trust_log);
        let issued = site.wanted.files.get(clients::FILE).and_then(|record| Issued::parse(record));
        // A member reports no serial numbers, so the expiry tells the client's keys apart.
        let is_same = |serial| {
            let expiry = issued.as_ref().and_then(|issued| issued.expiry_of(serial));
            expiry.is_none_or(|expiry| expiry.cast_unsigned() == certificate.expiry_ms / 1000)
        };
        undelivered.changes().any(
            |change| matches!(change, Change::Revoked { client, serial } if client == certificate.common_name && is_same(serial)),
        )
    };
    let loses_its_ca = |site: &&Site| {
        let Some(path) = site.member.flattened.get("ETCD_TRUSTED_CA_FILE") else {
            return false;
        };
        let has_issuer =
            |bundle: &[u8]| Certificate::all_in(bundle).iter().any(|ca| ca.subject() == certificate.issuer);
        site.facts.needed_files.get(path).is_some_and(|installed| has_issuer(installed))
            && site.member.file_at(path).is_some_and(|delivered| !has_issuer(delivered))
    };
    if certificate.expiry_ms <= now_ms && (certificate.open_connections > 0 || !certificate.is_short_lived) {
        Some("its certificate has expired")
    } else if sites.iter().any(is_being_revoked) {
        Some("its certificate is revoked")
    } else {
        sites.iter().any(loses_its_ca).then_some("its CA is no longer trusted")
    }
}

/// Returns a warning if the members of `reports` may not know every client of the last day. A member keeps
/// its list of clients in memory, so the list is limited in size and starts empty after a restart.
pub(super) fn incomplete_clients_caveat(reports: &[&Report]) -> Option<String> {
    if let Some(report) = reports.iter().find(|report| !report.client_certificates.is_complete) {
        return Some(format!("{} cannot list all of its clients.", report.name));
    }
    let youngest = reports.iter().min_by_key(|report| report.uptime_seconds)?;
    let uptime = match youngest.uptime_seconds {
        CLIENT_MEMORY_SECONDS.. => return None,
        seconds @ 7200.. => format!("{} hours", seconds / 3600),
        seconds @ 120.. => format!("{} minutes", seconds / 60),
        seconds => format!("{seconds} s"),
    };
    Some(format!(
        "{} started {uptime} ago, so this check omits clients that last connected before that.",
        youngest.name
    ))
}
