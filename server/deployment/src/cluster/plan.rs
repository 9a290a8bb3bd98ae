//! The texts of a plan and of its steps. No I/O.
//!
//! A plan shows only the values of known settings that are not credentials.

use std::collections::BTreeSet;

use super::forecast::Forecast;
use super::world::{
    ANOTHER_BINARY, Condition, Data, HostState, Intent, Machine, Reach, Role, Step, THE_BINARY, World,
    version_numbers,
};

/// Returns the state of each machine, and the steps of `forecast`.
pub(super) fn text(world: &World, forecast: &Forecast) -> Vec<String> {
    let width = |column: fn(&Machine) -> &String| {
        world.machines.iter().map(|machine| column(machine).len()).max().unwrap_or(0)
    };
    let name_width = width(|machine| &machine.name);
    let address_width = width(|machine| &machine.address);
    let mut lines: Vec<_> = world
        .machines
        .iter()
        .map(|machine| {
            format!(
                "{:name_width$}  {:address_width$}  {}",
                machine.name,
                machine.address,
                state(machine, world)
            )
        })
        .collect();
    let steps: Vec<_> = forecast
        .steps
        .iter()
        .filter_map(|(step, world)| match step {
            Step::Force(_) => Some(
                "Force a new cluster from the survivor with the newest log, and add the others to it."
                    .to_owned(),
            ),
            step => describe(step, world),
        })
        .collect();
    lines.extend(numbered(&steps));
    if forecast.pauses {
        lines.push(
            "The cluster will pause during a restart, because a cluster with one or two voters needs all of \
             them for a quorum."
                .to_owned(),
        );
    }
    lines.extend(removal_while_serving(forecast).or_else(|| removal_that_needs_a_start(forecast)));
    lines.extend(change_of_release(world, forecast));
    lines.extend(unmounted_volume(world, forecast));
    lines
}

/// Returns `steps` with their numbers, below a heading; nothing if there are none.
pub(super) fn numbered(steps: &[String]) -> Vec<String> {
    if steps.is_empty() {
        return Vec::new();
    }
    let lines = steps.iter().zip(1..).map(|(step, number): (_, usize)| format!("{number:3}. {step}"));
    [String::new(), "Plan:".to_owned()].into_iter().chain(lines).collect()
}

/// Returns a warning if the run does without the data of a member whose data directory is empty, although it
/// has been installed.
fn unmounted_volume(world: &World, forecast: &Forecast) -> Option<String> {
    let gives_up_data =
        |(step, _): &(Step, World)| matches!(step, Step::AddMember(_) | Step::Restore(_) | Step::Force(_));
    let has_lost_data = |machine: &&Machine| {
        let is_empty = machine.host().is_some_and(|host| host.data == Data::None && host.was_installed);
        is_empty && matches!(machine.intent, Intent::Join | Intent::Replace)
    };
    let names: Vec<_> =
        world.machines.iter().filter(has_lost_data).map(|machine| machine.name.as_str()).collect();
    (!names.is_empty() && forecast.steps.iter().any(gives_up_data)).then(|| {
        format!(
            "The data directory is empty on {}. If the cause is a volume that is not mounted, mount it and \
             run 'kelson cluster apply {}' instead.",
            names.join(", "),
            world.directory
        )
    })
}

/// Returns a warning if a member is removed while it serves, which fails the requests that it has in flight.
fn removal_while_serving(forecast: &Forecast) -> Option<String> {
    forecast.steps.iter().find_map(|(step, world)| {
        let Step::RemoveMember(entry) = step else {
            return None;
        };
        let serves_as_entry = |machine: &&Machine| {
            machine.host().is_some_and(HostState::is_serving)
                && entry.peer_urls.iter().any(|url| machine.peer_urls.contains(url))
        };
        let name = &world.machines.iter().find(serves_as_entry)?.name;
        Some(format!(
            "The quorum needs {name} until it is removed, so its requests in flight will fail. First remove \
             its endpoint from the clients' configuration."
        ))
    })
}

/// Returns a warning if a leaving member can be stopped before its removal only once another member has
/// started.
fn removal_that_needs_a_start(forecast: &Forecast) -> Option<String> {
    let mut started_member = None;
    for (step, world) in &forecast.steps {
        match (step, started_member) {
            (&Step::Start(machine), _) => started_member = Some(&world.machines[machine].name),
            (&Step::Halt(machine), Some(started_member))
                if world.machines[machine].intent == Intent::Leave =>
            {
                return Some(format!(
                    "If {started_member} does not start, {} is removed while it serves clients, and its \
                     requests in flight will fail.",
                    world.machines[machine].name
                ));
            }
            _ => {}
        }
    }
    None
}

/// Returns a warning if a machine gets another release than the members run.
fn change_of_release(world: &World, forecast: &Forecast) -> Option<String> {
    let gets_binary = |(step, world): &(Step, World)| match *step {
        Step::Deliver(machine) => world.machines[machine]
            .host()
            .filter(|host| host.outdated.iter().any(|item| item == THE_BINARY))
            .map(|_| machine),
        _ => None,
    };
    let recipients: BTreeSet<_> = forecast.steps.iter().filter_map(gets_binary).collect();
    let version = world.binary_version.as_ref().filter(|_| !recipients.is_empty())?;
    let running_versions = world
        .machines
        .iter()
        .enumerate()
        .filter_map(|(index, machine)| Some((index, machine.host()?.view.as_ref()?.version.as_str())));
    let other_versions: Vec<_> = running_versions.filter(|(_, other)| other != version).collect();
    let (_, newest_version) = other_versions.iter().max_by_key(|(_, other)| version_numbers(other))?;
    // An interrupted upgrade can leave a member that has the binary, and lacks only its restart.
    let has_binary = |index: usize| {
        world.machines[index]
            .host()
            .is_some_and(|host| host.restart_reasons.iter().any(|reason| reason == ANOTHER_BINARY))
    };
    let leaves_mixed_releases =
        other_versions.iter().any(|(index, _)| !recipients.contains(index) && !has_binary(*index));
    let consequence = if leaves_mixed_releases {
        "The cluster will run a mix of both releases. To avoid that, pass the members' release with --binary"
    } else if version_numbers(version) < version_numbers(newest_version) {
        "That is a DOWNGRADE; first read docs/changes.md#downgrade"
    } else {
        "That is an upgrade"
    };
    Some(format!("This installs Kelson {version}, and members run {newest_version}. {consequence}."))
}

fn state(machine: &Machine, world: &World) -> String {
    let host = match &machine.reach {
        Reach::Reachable(host) => host,
        Reach::Unreachable(cause) if machine.direct_report.is_some() => {
            return format!("healthy, but unreachable over SSH: {cause}");
        }
        Reach::Unreachable(cause) => return format!("unreachable over SSH: {cause}"),
        Reach::Foreign(_) if world.has_static_pods => return "is not set up as this member".to_owned(),
        Reach::Foreign(_) => return "belongs to another cluster or member".to_owned(),
    };
    let state = match (&host.condition, &host.view) {
        (Condition::Serving, Some(view)) => {
            let role = match machine.role {
                _ if view.is_leader => "leader",
                Role::Replica => "replica",
                Role::Witness => "witness",
                Role::Voter => "follower",
            };
            format!("{role:8}  {}, {}", view.version, view.build)
        }
        (Condition::NotServing(cause), _) => format!("unhealthy: {cause}"),
        (Condition::Unknown(cause), _) => format!("does not respond: {cause}"),
        _ if host.data == Data::None => "empty".to_owned(),
        _ if host.was_removed => "stopped, because it was removed from the cluster".to_owned(),
        _ => "stopped".to_owned(),
    };
    match machine.intent {
        Intent::Leave => format!("{state}  (to be removed)"),
        _ if !host.is_enabled && world.has_static_pods => {
            format!("{state}  (its manifest is parked in /etc/kelson)")
        }
        _ if !host.is_enabled && host.data != Data::None => {
            format!("{state}  (its service is disabled, and does not start at boot)")
        }
        _ => state,
    }
}

/// Returns the sentence for `step`, which is about to be taken in `world`. Returns `None` for a step that is
/// only bookkeeping.
pub(super) fn describe(step: &Step, world: &World) -> Option<String> {
    let name = |machine: usize| world.machines[machine].name.as_str();
    let host = |machine: usize| world.machines[machine].host();
    Some(match *step {
        Step::Upload(machine) => match &world.binary_version {
            Some(version) => format!("Upload Kelson {version} to {}, and check that it runs.", name(machine)),
            None => format!("Upload the binary to {}, and check that it runs.", name(machine)),
        },
        Step::Deliver(machine) => {
            format!("Deploy to {}: {}.", name(machine), host(machine)?.outdated.join(", "))
        }
        Step::Start(machine) => match host(machine)? {
            host if !host.is_running() && world.has_static_pods => {
                format!("Start {}, and the control plane on its node.", name(machine))
            }
            host if !host.is_running() => format!("Start {}.", name(machine)),
            host if host.restart_reasons.is_empty() => format!("Restart {}.", name(machine)),
            host => format!("Restart {}: {}.", name(machine), host.restart_reasons.join(", ")),
        },
        Step::Reboot(machine) => format!("Stop {}, and reboot its host.", name(machine)),
        Step::Bootstrap(ref machines) => {
            format!(
                "Bootstrap a new, empty cluster on {}.",
                machines.iter().map(|machine| name(*machine)).collect::<Vec<_>>().join(", ")
            )
        }
        Step::RecordBootstrap => {
            "Record that the cluster is bootstrapped, so that empty members never bootstrap a second one."
                .to_owned()
        }
        Step::DropFallback(_) => return None,
        Step::RollBack(machine) if world.has_static_pods => {
            format!("Roll back the settings of {}.", name(machine))
        }
        Step::RollBack(machine) => format!("Roll back the settings and the binary of {}.", name(machine)),
        Step::AddMember(machine) => format!("Add {} to the cluster.", name(machine)),
        Step::RemoveMember(ref entry) => {
            format!("Remove the member {} at {} from the cluster.", entry.label(), entry.peer_urls.join(","))
        }
        Step::UpdateMember(machine) => format!(
            "Update the peer URL of {} to {}.",
            name(machine),
            world.machines[machine].peer_urls.join(",")
        ),
        Step::Halt(machine) if world.has_static_pods => {
            format!("Stop {}, and the control plane on its node.", name(machine))
        }
        Step::SetAside(machine) if world.has_static_pods => format!(
            "Stop {} and the control plane on its node, and move any data to member.old.N.",
            name(machine)
        ),
        Step::Halt(machine) => format!("Stop and disable the service of {}.", name(machine)),
        Step::SetAside(machine) => format!(
            "Stop the service of {} at {}, and move any data to member.old.N.",
            name(machine),
            world.machines[machine].peer_urls.join(",")
        ),
        Step::ReadLog(machine) => format!("Read the log of {}.", name(machine)),
        Step::Force(machine) => {
            format!("Force a new cluster from {}, which has the newest log.", name(machine))
        }
        Step::Restore(machine) => {
            format!("Restore the snapshot on {}, and keep any data as member.replaced[.N].", name(machine))
        }
        Step::Switch => return None,
    })
}
