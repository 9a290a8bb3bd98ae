//! Checks a plan before its first step for anything that could make a later step fail, such as a full disk or
//! a blocked port. Found halfway, the same problem would leave members stopped.
//!
//! Before a bootstrap, an addition or a move, the machines connect to each other's peer ports.

use std::path::Path;

use anyhow::bail;
use kelson_shared::config::urls::Url;

use super::act::Cluster;
use super::desired::destinations::Destinations;
use super::desired::{DesiredMember, mistakes};
use super::forecast::Forecast;
use super::observe::Site;
use super::remote::machine::Dial;
use super::world::{Data, Goal, HostState, Intent, Step, World};
use crate::setup::environment::is_loopback;
use crate::setup::settings::delivered_path;

/// Free space that an empty member needs besides its database, in bytes: two segments of the WAL.
const WAL_BYTES: u64 = 128 << 20;

/// Checks that each member which the plan stops or creates will be able to start.
///
/// A member that is down already does not count. Its start loses nothing, and its log then names the cause.
pub(super) fn check_starts(world: &World, forecast: &Forecast) -> anyhow::Result<()> {
    let is_started = |index: usize| {
        forecast.steps.iter().any(|(step, _)| match step {
            Step::Start(at) | Step::Reboot(at) | Step::AddMember(at) | Step::Restore(at) => *at == index,
            Step::Bootstrap(machines) => machines.contains(&index),
            // The plan ends at the forced start, and the other members follow it.
            Step::Force(_) => world.machines[index].intent.is_managed(),
            _ => false,
        })
    };
    for (index, machine) in world.machines.iter().enumerate() {
        let Some(host) = machine.host() else {
            continue;
        };
        let is_down_already = machine.intent == Intent::Keep && !host.is_running() && host.data != Data::None;
        if let Some(obstacle) = &host.start_obstacle
            && is_started(index)
            && !is_down_already
        {
            bail!("{} would fail to start: {obstacle}", machine.name);
        }
    }
    Ok(())
}

/// Checks what the settings that the plan deploys will do, whether they come from `--set` or from an edit.
/// Returns warnings.
pub(super) fn check_settings(
    cluster: &Cluster,
    forecast: &Forecast,
    goal: &Goal,
) -> anyhow::Result<Vec<String>> {
    let is_in_use = |name: &String, value: &String| {
        cluster.sites.iter().any(|site| site.facts.flattened.get(name) == Some(value))
    };
    let mut warnings = Vec::new();
    // A recovery replaces the data, and on reinstalled machines every setting would look new.
    for (index, _) in forecast.deliveries().filter(|_| goal.recovery.is_none()) {
        let site = &cluster.sites[index];
        let (member, installed) = (site.final_member(), &site.facts.flattened);
        let mut new_variables = member.flattened.iter().filter(|(name, value)| !is_in_use(name, value));
        let mistake = new_variables.find_map(|(name, value)| mistakes::in_new_variable(name, value));
        // A member that is down or new has the data of the others, or will get it.
        let has_new_quota = installed.get(mistakes::QUOTA) != member.flattened.get(mistakes::QUOTA);
        let report =
            site.report().or_else(|| cluster.sites.iter().find_map(Site::report).filter(|_| has_new_quota));
        if let Some(cause) = mistake.or_else(|| mistakes::in_quota(member.quota_bytes?, &report?.database)) {
            bail!("{}: {cause}", member.name);
        }
        let warning = mistakes::deleted_backups(installed, &member.flattened);
        warnings.extend(warning.filter(|warning| !warnings.contains(warning)));
    }
    Ok(warnings)
}

/// Checks from each machine the destinations of backups that the plan changes there. `observe/probation.rs`
/// finds what only the restarted member can show.
pub(super) fn check_backups(cluster: &mut Cluster, forecast: &Forecast) -> anyhow::Result<()> {
    for (index, site) in cluster.sites.iter_mut().enumerate() {
        let is_delivered = forecast.deliveries().any(|(machine, _)| machine == index);
        if !is_delivered || site.intent != Intent::Keep || !site.was_installed {
            continue;
        }
        let has_new_file = |path: &String| {
            let file = delivered_path(Path::new(path));
            site.delivery().files.iter().any(|(name, _)| Some(name) == file.as_ref())
        };
        let wanted = Destinations::required_by(&site.member.flattened);
        let mut changed = wanted.clone().changed_from(site.former_destinations());
        changed.archive =
            changed.archive.or(wanted.archive.filter(|(_, variables)| variables.values().any(has_new_file)));
        if let Some(cause) = site.on_machine(|remote, member| remote.check_destinations(member, &changed))? {
            bail!("{} could not back up with the new settings: {cause}", site.member.name);
        }
    }
    Ok(())
}

/// Checks that a new member with the peer URL `new_url` can dial `member`, which the cluster lists at
/// `listed_urls`. A single member that was migrated from etcd often has the default peer URL, `localhost`.
/// `directory` is the path of the cluster directory, quoted for a shell.
pub(super) fn check_dialable(
    member: &DesiredMember,
    listed_urls: &[String],
    new_url: &str,
    directory: &str,
) -> anyhow::Result<()> {
    let is_local = |url: &str| Url::parse(url).is_ok_and(|url| is_loopback(&url));
    let is_listed_locally = !listed_urls.is_empty() && listed_urls.iter().all(|url| is_local(url));
    let cause = member.loopback_peer_cause();
    if is_local(new_url) || (cause.is_none() && !is_listed_locally) {
        return Ok(());
    }
    let name = &member.name;
    let Some(cause) = cause else {
        bail!(
            "a new member could not reach {name}, because the cluster lists it at the loopback URL {}. First run 'kelson member \
             update {name} --peer-urls {}'",
            listed_urls.join(","),
            member.peer_urls.join(",")
        );
    };
    let old_url = Url::parse(&member.peer_urls[0]).map_err(anyhow::Error::msg)?;
    let url = match member.address.parse() {
        Ok(ip) => old_url.with_host(ip).to_string(),
        Err(_) => format!("{}://IP_ADDRESS:{}", old_url.scheme().name(), old_url.port()),
    };
    bail!(
        "a new member could not reach {name}, because {cause}, which is a loopback address. First give {name} a peer URL that other \
         hosts can reach: run 'kelson cluster apply {directory} --set ETCD_LISTEN_PEER_URLS={url} --set \
         ETCD_INITIAL_ADVERTISE_PEER_URLS={url}', and then 'kelson member update {name} --peer-urls {url}'"
    )
}

/// Tests the connections between the peer ports of the healthy members and of each new member, in both
/// directions. Returns a warning for each connection that fails.
///
/// A failed connection is an error if the plan removes a healthy member in favor of the new one, because the
/// cluster could be left with one member less.
pub(super) fn check_peer_ports(
    cluster: &mut Cluster,
    world: &World,
    forecast: &Forecast,
) -> anyhow::Result<Vec<String>> {
    let (leaving, staying): (Vec<_>, Vec<_>) = (0..world.machines.len())
        .filter(|index| world.machines[*index].is_serving())
        .partition(|index| world.machines[*index].intent == Intent::Leave);
    let mut warnings = Vec::new();
    for (step, _) in &forecast.steps {
        if let Step::Bootstrap(founders) = step {
            warnings.extend(check_founders(cluster, world, founders)?);
        }
        let Step::AddMember(new) = *step else {
            continue;
        };
        for &other in &staying {
            let view = world.machines[other].serving_view();
            let own_entry =
                view.and_then(|view| view.members.iter().find(|entry| entry.id == view.identity.member_id));
            check_dialable(
                &cluster.sites[other].member,
                own_entry.map_or(&[], |entry| &entry.peer_urls),
                &world.machines[new].peer_urls[0],
                &world.directory,
            )?;
        }
        let listener = cluster.sites[new].on_machine(|remote, member| remote.listen_for_peers(member))?;
        for is_inbound in [true, false] {
            let mut failures = Vec::new();
            for &other in &staying {
                let (from, to) = if is_inbound { (other, new) } else { (new, other) };
                failures.extend(failed_link(cluster, world, [from, to], !is_inbound || listener.is_some())?);
            }
            // One failed link is enough, because it may be the leader's.
            if !leaving.is_empty() && !failures.is_empty() {
                bail!(
                    "the new host of {} could not join: {}. Open the peer port in the firewalls, and run the \
                     command again",
                    world.machines[new].name,
                    failures.join("; ")
                );
            }
            warnings.extend(
                failures.iter().map(|failure| format!("The new member may not be able to join: {failure}.")),
            );
        }
    }
    Ok(warnings)
}

/// Tests the connections between the `founders` of a new cluster. Returns a warning for each that fails, or
/// an error if they could elect no leader.
fn check_founders(cluster: &mut Cluster, world: &World, founders: &[usize]) -> anyhow::Result<Vec<String>> {
    let mut failures = Vec::new();
    let mut reached_counts = vec![1; founders.len()];
    for &to in founders.iter().filter(|_| founders.len() > 1) {
        let listener = cluster.sites[to].on_machine(|remote, member| remote.listen_for_peers(member))?;
        for (&from, count) in founders.iter().zip(&mut reached_counts).filter(|(from, _)| **from != to) {
            let failure = failed_link(cluster, world, [from, to], listener.is_some())?;
            *count += usize::from(failure.is_none());
            failures.extend(failure);
        }
    }
    if reached_counts.iter().all(|count| 2 * count <= founders.len()) {
        bail!(
            "the members could not form a cluster: {}. Open the peer port in the firewalls, and run the command again",
            failures.join("; ")
        );
    }
    Ok(failures.iter().map(|failure| format!("A member may not be able to join: {failure}.")).collect())
}

/// Describes why the machine `from` cannot connect to the peer port of `to`. Unless that port `is_open`, a
/// refused connection is the expected result.
fn failed_link(
    cluster: &mut Cluster,
    world: &World,
    [from, to]: [usize; 2],
    is_open: bool,
) -> anyhow::Result<Option<String>> {
    let Some(url) = Url::parse(&world.machines[to].peer_urls[0]).ok().filter(Url::is_tcp) else {
        return Ok(None);
    };
    let cause = match cluster.sites[from].on_machine(|remote, member| remote.dial(member, &url))? {
        Dial::Refused if is_open => "the connection is refused".to_owned(),
        Dial::Connected | Dial::Untried | Dial::Refused => return Ok(None),
        Dial::Failed(cause) => cause,
    };
    Ok(Some(format!("{} cannot connect to {} ({cause})", world.machines[from].address, url.authority())))
}

/// Checks that each machine has the free space that its steps need. Otherwise a disk could fill up halfway,
/// while members are stopped. `snapshot_bytes` is the size of the snapshot to restore.
pub(super) fn check_space(forecast: &Forecast, goal: &Goal, snapshot_bytes: u64) -> anyhow::Result<()> {
    let database_bytes = |host: &HostState| host.view.as_ref().map_or(0, |view| view.database_bytes);
    for (step, world) in &forecast.steps {
        let largest_database_bytes = world.hosts().map(database_bytes).max().unwrap_or(0);
        let (machines, needed_bytes) = match step {
            Step::Bootstrap(machines) => (&machines[..], WAL_BYTES),
            Step::AddMember(machine) => (std::slice::from_ref(machine), largest_database_bytes + WAL_BYTES),
            // A conversion writes a second copy of the database.
            Step::Start(machine) if goal.awaits_conversion => {
                (std::slice::from_ref(machine), largest_database_bytes)
            }
            // The snapshot is stored once as it arrives, and once as the database.
            Step::Restore(machine) => (std::slice::from_ref(machine), 2 * snapshot_bytes + WAL_BYTES),
            _ => continue,
        };
        for machine in machines.iter().map(|index| &world.machines[*index]) {
            if let Some(free_bytes) = machine
                .host()
                .and_then(|host| host.free_bytes)
                .filter(|free_bytes| *free_bytes < needed_bytes)
            {
                bail!(
                    "{} has {} MiB free for its data, and needs {} MiB. Enlarge the volume, or delete old \
                     copies of the data, such as member.old.N",
                    machine.name,
                    free_bytes >> 20,
                    needed_bytes.div_ceil(1 << 20)
                );
            }
        }
    }
    Ok(())
}
