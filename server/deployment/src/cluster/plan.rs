//! The texts of a plan and of its steps. No I/O.
//!
//! A plan shows only the values of known settings that are not credentials.

use std::collections::BTreeSet;

use super::forecast::Forecast;
use super::world::{Condition, Data, Difference, Intent, Machine, Reach, Role, Step, World, version_numbers};
use crate::setup::table;

/// Most steps of one machine that the plan merges with the same steps of other machines.
const ROUND_STEPS_MAX: usize = 3;

/// Returns the state of each machine, and the steps of `forecast`.
pub(super) fn text(world: &World, forecast: &Forecast) -> Vec<String> {
    let row = |machine: &Machine| [machine.name.clone(), machine.address.clone(), state(machine, world)];
    let mut lines = table(world.machines.iter().map(row));
    lines.extend(numbered(&merged_steps(forecast)));
    lines.extend(changed_settings(forecast));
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

/// Returns the lines with which a dry run ends.
pub(super) fn leftovers(forecast: &Forecast) -> Vec<String> {
    forecast.leftovers.iter().map(|leftover| format!("This would remain: {leftover}.")).collect()
}

/// Returns the sentences for the steps of `forecast`. Steps that repeat for other machines are said once.
fn merged_steps(forecast: &Forecast) -> Vec<String> {
    let steps: Vec<_> =
        forecast.steps.iter().filter(|(step, world)| describe(step, world).is_some()).collect();
    let sentences = |round: &[&(Step, World)], name: &str| -> Vec<_> {
        round.iter().filter_map(|(step, world)| sentence(step, world, name)).collect()
    };
    let (mut lines, mut rest) = (Vec::new(), &steps[..]);
    while let [(step, world), ..] = rest {
        let mut candidates = (1..=ROUND_STEPS_MAX.min(rest.len())).map(|length| {
            let names = rest.chunks_exact(length).map_while(|round| {
                let name = round.first().and_then(|(step, world)| name_in(step, world))?;
                let is_of_one = round.iter().all(|(step, world)| name_in(step, world) == Some(name));
                (is_of_one && sentences(round, "") == sentences(&rest[..length], "")).then_some(name)
            });
            (length, names.collect::<Vec<_>>())
        });
        let Some((length, names)) = candidates.find(|(_, names)| names.len() > 1) else {
            lines.extend(match step {
                Step::Force(_) => Some(
                    "Force a new cluster from the survivor with the newest log, and add the others to it."
                        .to_owned(),
                ),
                _ => describe(step, world),
            });
            rest = &rest[1..];
            continue;
        };
        let is_restart = matches!(*step, Step::Start(machine) | Step::Reboot(machine) if world.machines[machine].is_serving());
        if length == 1 && !is_restart {
            lines.extend(sentence(step, world, &names.join(", ")));
        } else {
            lines.extend(sentences(&rest[..length], names[0]));
            lines.push(format!("Do the same for {}.", names[1..].join(", and then for ")));
        }
        rest = &rest[length * names.len()..];
    }
    lines
}

/// Returns a line for each setting that the steps change, with its members.
fn changed_settings(forecast: &Forecast) -> Vec<String> {
    let changes = forecast.steps.iter().filter_map(|(step, world)| match *step {
        Step::Deliver(machine) => Some((name_in(step, world)?, &world.machines[machine].host()?.outdated)),
        Step::Start(machine) => {
            Some((name_in(step, world)?, &world.machines[machine].host()?.restart_reasons))
        }
        _ => None,
    });
    let changes = changes.flat_map(|(name, differences)| {
        differences
            .iter()
            .filter(|difference| is_setting(difference))
            .map(move |change| (name, Difference::list([change])))
    });
    grouped(changes).into_iter().map(|(names, change)| format!("On {names}: {change}")).collect()
}

fn is_setting(difference: &Difference) -> bool {
    matches!(difference, Difference::Variable { .. })
}

/// Takes pairs of a member's name and a text, and returns each text once, after the names that have it.
pub(super) fn grouped<'a>(pairs: impl Iterator<Item = (&'a str, String)>) -> Vec<(String, String)> {
    let mut groups = Vec::<(BTreeSet<&str>, String)>::new();
    for (name, text) in pairs {
        match groups.iter_mut().find(|(_, other)| *other == text) {
            Some((names, _)) => names.extend([name]),
            None => groups.push(([name].into(), text)),
        }
    }
    groups.into_iter().map(|(names, text)| (Vec::from_iter(names).join(", "), text)).collect()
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
        let name = &world.machines.iter().find(|machine| machine.is_serving() && machine.is_at(entry))?.name;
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
    let recipients = forecast.binary_recipients();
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
        world.machines[index].host().is_some_and(|host| host.restart_reasons.contains(&Difference::Binary))
    };
    let leaves_mixed_releases =
        other_versions.iter().any(|(index, _)| !recipients.contains(index) && !has_binary(*index));
    let consequence = if leaves_mixed_releases {
        "The cluster will run a mix of both releases. To avoid that, pass the members' release with --binary"
    } else if version_numbers(version) < version_numbers(newest_version) {
        "That is a DOWNGRADE; first read docs/changes.md#downgrade"
    } else {
        "That is an upgrade; first read its \"Upgrade steps\" in the changelog. Afterwards, load its alert \
         rules, kelson.rules.yaml, into Prometheus"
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
    sentence(step, world, name_in(step, world).unwrap_or_default())
}

/// Returns the name of the one machine that `step` is for.
fn name_in<'a>(step: &Step, world: &'a World) -> Option<&'a str> {
    Some(&world.machines[step.machine()?].name)
}

/// As [`describe`], with `name` for the step's machine. The values of settings have lines of their own.
fn sentence(step: &Step, world: &World, name: &str) -> Option<String> {
    let list = |differences: &[Difference]| {
        Difference::list(differences.iter().filter(|difference| !is_setting(difference)))
    };
    let urls = |machine: usize| world.machines[machine].peer_urls.join(",");
    let has_pods = world.has_static_pods;
    Some(match *step {
        Step::Upload(_) => match &world.binary_version {
            Some(version) => format!("Upload Kelson {version} to {name}, and check that it runs."),
            None => format!("Upload the binary to {name}, and check that it runs."),
        },
        Step::Deliver(machine) => {
            format!("Deploy to {name}: {}.", list(&world.machines[machine].host()?.outdated))
        }
        Step::Start(machine) => match world.machines[machine].host()? {
            host if !host.is_running() && has_pods => {
                format!("Start {name}, and the control plane on its node.")
            }
            host if !host.is_running() => format!("Start {name}."),
            host if host.restart_reasons.iter().all(is_setting) => format!("Restart {name}."),
            host => format!("Restart {name}, for {}.", list(&host.restart_reasons)),
        },
        Step::Reboot(_) => format!("Stop {name}, and reboot its host."),
        Step::Bootstrap(ref machines) => {
            let names: Vec<_> =
                machines.iter().map(|machine| world.machines[*machine].name.as_str()).collect();
            format!("Bootstrap a new, empty cluster on {}.", names.join(", "))
        }
        Step::RecordBootstrap => {
            "Record that the cluster is bootstrapped, so that empty members never bootstrap a second one."
                .to_owned()
        }
        Step::RollBack(_) if has_pods => format!("Roll back the settings of {name}."),
        Step::RollBack(_) => format!("Roll back the settings and the binary of {name}."),
        Step::AddMember(_) => format!("Add {name} to the cluster."),
        Step::RemoveMember(ref entry) => {
            format!("Remove the member {} at {} from the cluster.", entry.label(), entry.peer_urls.join(","))
        }
        Step::UpdateMember(machine) => format!("Update the peer URL of {name} to {}.", urls(machine)),
        Step::Halt(_) if has_pods => format!("Stop {name}, and the control plane on its node."),
        Step::Halt(_) => format!("Stop and disable the service of {name}."),
        Step::SetAside(_) if has_pods => {
            format!("Stop {name} and the control plane on its node, and move any data to member.old.N.")
        }
        Step::SetAside(machine) => {
            format!("Stop the service of {name} at {}, and move any data to member.old.N.", urls(machine))
        }
        Step::ReadLog(_) => format!("Read the log of {name}."),
        Step::Force(_) => format!("Force a new cluster from {name}, which has the newest log."),
        Step::Restore(_) => {
            format!("Restore the snapshot on {name}, and keep any data as member.replaced[.N].")
        }
        Step::DropFallback(_) | Step::Switch => return None,
    })
}
