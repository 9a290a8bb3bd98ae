//! [`Forecast`]: the steps that a run will take if each of them succeeds. No I/O.
//!
//! It calls [`decide`] on a copy of the world to which it applies each step. So the plan that the user
//! confirms has no rules of its own, and a refusal that would come halfway comes before the first change.

use std::collections::BTreeSet;

use super::decide::{decide, restart_pauses_cluster};
use super::world::{
    ApiServer, Condition, Data, Difference, Entry, Fallback, Goal, HostState, Identity, Intent, LogPosition,
    Machine, Next, Reach, Recovery, Role, RunState, Step, Suffrage, View, World,
};
use crate::setup::directory::MEMBER_SETTINGS;
use crate::setup::revocation;

/// Most steps that are predicted. A run takes fewer than ten for each of at most 64 members.
const STEPS_MAX: usize = 1024;
/// The condition of a simulated member from its start until [`Simulation::settle`] decides whether it serves.
const JUST_STARTED: Condition = Condition::NotServing(String::new());

/// The predicted course of a run.
#[derive(Default)]
pub(super) struct Forecast {
    /// Each step, with the world that it is taken in. They end early at a forced start, because the logs
    /// decide what follows.
    pub steps: Vec<(Step, World)>,
    /// Whether clients must wait during a restart.
    pub pauses: bool,
    /// Why the run would stop before its end.
    pub refusal: Option<String>,
    /// What would still differ from the cluster directory at the end.
    pub leftovers: Vec<String>,
}

impl Forecast {
    pub(super) fn of(world: &World, goal: &Goal, run_state: &RunState) -> Self {
        let mut forecast = Self::default();
        let mut run_state = run_state.clone();
        let mut simulation = Simulation::new(world, goal, &run_state);
        let mut has_waited = false;
        while forecast.steps.len() < STEPS_MAX {
            match decide(&simulation.world, goal, &run_state) {
                Next::Do(step) => {
                    forecast.pauses |= matches!(step, Step::Start(machine) | Step::Reboot(machine) if restart_pauses_cluster(&simulation.world, machine));
                    forecast.steps.push((step.clone(), simulation.world.clone()));
                    if matches!(step, Step::Force(_)) {
                        break;
                    }
                    run_state.record_step(&step);
                    simulation.apply(&step, goal, &mut run_state);
                    has_waited = false;
                }
                // One call of `settle` ends every wait that can end. Waiting twice in a row would loop.
                Next::Wait(_) if !has_waited => has_waited = true,
                Next::Refuse(cause) => {
                    forecast.refusal = Some(cause);
                    break;
                }
                Next::Done(leftovers) => {
                    forecast.leftovers = leftovers;
                    break;
                }
                Next::Wait(_) => break,
            }
            simulation.settle();
        }
        forecast
    }

    /// Returns the index and the state of each machine that gets a delivery, in the order of the steps.
    pub(super) fn deliveries(&self) -> impl Iterator<Item = (usize, &HostState)> {
        self.steps.iter().filter_map(|(step, world)| match *step {
            Step::Deliver(machine) => Some((machine, world.machines[machine].host()?)),
            _ => None,
        })
    }

    /// Returns the machines that get the binary.
    pub(super) fn binary_recipients(&self) -> BTreeSet<usize> {
        let deliveries = self.deliveries().filter(|(_, host)| host.outdated.contains(&Difference::Binary));
        deliveries.map(|(machine, _)| machine).collect()
    }
}

/// A world in which every step succeeds.
struct Simulation {
    world: World,
    cluster_id: String,
    /// The member list, in which a member is connected if it runs and is healthy.
    members: Vec<Entry>,
    /// The machines whose members serve whenever there is a quorum.
    healthy: BTreeSet<usize>,
}

impl Simulation {
    /// Begins with the observed `world`. Without any report, the member list is inferred from the cluster
    /// directory.
    fn new(world: &World, goal: &Goal, run_state: &RunState) -> Self {
        let view = world.newest_view();
        let identity = view.map(|view| &view.identity).or(world.hosts().find_map(HostState::identity));
        let is_listed = |machine: &Machine| match machine.intent {
            // A joining machine is a member already if an interrupted run has given it data.
            Intent::Join if goal.recovery != Some(Recovery::Force) => machine.identity().is_some(),
            // A new cluster starts without its replicas, which are added afterwards.
            _ => !(world.lacks_bootstrap_record && machine.role == Role::Replica),
        };
        let members_from_directory =
            || world.machines.iter().filter(|machine| is_listed(machine)).map(entry_for).collect();
        let has_quorum = world.hosts().any(HostState::is_serving);
        let is_healthy = |index: &usize| {
            world.machines[*index].host().is_some_and(|host| {
                let waits = host.is_in_transition()
                    || (!has_quorum && matches!(host.condition, Condition::NotServing(_)));
                host.is_serving() || (waits && !host.is_old_copy && !run_state.copies.contains(index))
            })
        };
        Self {
            world: world.clone(),
            cluster_id: identity.map(|identity| identity.cluster_id.clone()).unwrap_or_default(),
            members: view.map_or_else(members_from_directory, |view| view.members.clone()),
            healthy: (0..world.machines.len()).filter(is_healthy).collect(),
        }
    }

    /// Applies the effect that `step` has if it succeeds.
    fn apply(&mut self, step: &Step, goal: &Goal, run_state: &mut RunState) {
        match *step {
            Step::Upload(machine) => self.host(machine).needs_upload = false,
            Step::Deliver(machine) => {
                let host = self.host(machine);
                if host.outdated.contains(&Difference::File(revocation::FILE.to_owned()))
                    && !lacks_revocation_setting(host)
                {
                    host.accepted_revoked_client = None;
                }
                host.outdated = Vec::new();
                host.unknown_peers = Vec::new();
            }
            Step::Start(machine) | Step::Reboot(machine) => self.start(machine),
            Step::Bootstrap(ref machines) => machines.iter().for_each(|machine| self.start(*machine)),
            Step::RecordBootstrap => self.record_bootstrap(),
            Step::DropFallback(machine) | Step::RollBack(machine) => {
                self.host(machine).fallback = Fallback::None
            }
            Step::AddMember(machine) => {
                let entry = entry_for(&self.world.machines[machine]);
                let suffrage =
                    if entry.suffrage == Suffrage::Voter { Suffrage::Joining } else { entry.suffrage };
                self.members.push(Entry {
                    // A member has no name until its first start.
                    name: String::new(),
                    suffrage,
                    ..entry
                });
            }
            Step::RemoveMember(ref removed) => self.members.retain(|entry| entry.id != removed.id),
            Step::UpdateMember(machine) => {
                let moved = entry_for(&self.world.machines[machine]);
                let entries = self.members.iter_mut().filter(|entry| entry.id == moved.id);
                entries.for_each(|entry| entry.peer_urls.clone_from(&moved.peer_urls));
            }
            Step::Halt(machine) => self.halt(machine),
            Step::SetAside(machine) => {
                self.host(machine).data = Data::None;
                self.halt(machine);
                self.host(machine).was_removed = false;
            }
            Step::ReadLog(machine) => {
                run_state.log_ends.insert(machine, LogPosition::default());
            }
            Step::Restore(machine) => {
                if let Some(Recovery::Restore { cluster_id }) = &goal.recovery {
                    self.cluster_id.clone_from(cluster_id);
                }
                self.give_data(machine, format!("restored {machine}"));
            }
            Step::Switch => {
                let machines_with_data =
                    self.world.machines.iter().filter(|machine| machine.identity().is_some());
                self.members = machines_with_data.map(entry_for).collect();
                let identity = self.world.machines.iter().find_map(Machine::identity);
                self.cluster_id = identity.map(|identity| identity.cluster_id.clone()).unwrap_or_default();
            }
            Step::Force(_) => {}
        }
    }

    fn host(&mut self, machine: usize) -> &mut HostState {
        match &mut self.world.machines[machine].reach {
            Reach::Reachable(host) => host,
            Reach::Unreachable(_) | Reach::Foreign(_) => {
                unreachable!("steps are taken on machines that were asked")
            }
        }
    }

    /// Writes the bootstrap record. That changes `kelson.env`, which every machine then needs.
    fn record_bootstrap(&mut self) {
        self.world.lacks_bootstrap_record = false;
        for machine in &mut self.world.machines {
            if let Reach::Reachable(host) = &mut machine.reach
                && host.outdated.is_empty()
            {
                host.outdated.push(Difference::File(MEMBER_SETTINGS.to_owned()));
            }
        }
    }

    fn start(&mut self, machine: usize) {
        let Machine { name, peer_urls, .. } = self.world.machines[machine].clone();
        if let Some(entry) = self.members.iter_mut().find(|entry| entry.peer_urls == peer_urls) {
            entry.name = name;
            if entry.suffrage == Suffrage::Joining {
                entry.suffrage = Suffrage::Voter;
            }
            let id = entry.id.clone();
            if self.host(machine).data == Data::None {
                self.give_data(machine, id);
            }
        }
        let host = self.host(machine);
        host.condition = JUST_STARTED;
        if lacks_revocation_setting(host) {
            host.accepted_revoked_client = None;
        }
        host.restart_reasons = Vec::new();
        self.healthy.insert(machine);
    }

    fn halt(&mut self, machine: usize) {
        let host = self.host(machine);
        host.condition = Condition::Stopped;
        host.view = None;
        host.is_enabled = false;
        if host.data == Data::None {
            host.outdated.append(&mut host.outdated_after_recreation);
        }
        let urls = &self.world.machines[machine].peer_urls;
        self.members
            .iter_mut()
            .filter(|entry| entry.peer_urls == *urls)
            .for_each(|entry| entry.is_connected = false);
        self.healthy.remove(&machine);
    }

    fn give_data(&mut self, machine: usize, member_id: String) {
        let cluster_id = self.cluster_id.clone();
        self.host(machine).was_removed = false;
        self.host(machine).data = Data::Of(Identity { cluster_id, member_id });
    }

    /// Simulates a wait: every working member starts serving if there is a quorum, and otherwise reports that
    /// it needs one.
    fn settle(&mut self) {
        let identities = self.healthy.iter().filter_map(|index| self.world.machines[*index].identity());
        let running_ids: BTreeSet<_> = identities.map(|identity| identity.member_id.clone()).collect();
        self.members.iter_mut().for_each(|entry| entry.is_connected |= running_ids.contains(&entry.id));
        let voters = self.members.iter().filter(|entry| entry.suffrage == Suffrage::Voter);
        let connected_voters = voters.clone().filter(|entry| entry.is_connected).count();
        let has_quorum = 2 * connected_voters > voters.count();
        for machine in self.healthy.clone() {
            let members = self.members.clone();
            let cluster_id = self.cluster_id.clone();
            let host = self.host(machine);
            let identity = host.identity().cloned().unwrap_or_default();
            let is_listed = identity.cluster_id == cluster_id
                && members.iter().any(|entry| entry.id == identity.member_id);
            if has_quorum && is_listed {
                host.condition = Condition::Serving;
                host.view = Some(View {
                    identity,
                    members,
                    is_converting: false,
                    ..host.view.take().unwrap_or_default()
                });
            } else if host.is_serving() || host.condition == JUST_STARTED {
                host.condition = Condition::NotServing("it needs a quorum".to_owned());
            }
            host.is_settled = true;
            host.api_server = ApiServer::Unquestioned;
        }
    }
}

/// Whether the member of `host` reads its revocation list only after a restart.
fn lacks_revocation_setting(host: &HostState) -> bool {
    let (variable, _) = revocation::SETTING;
    host.restart_reasons
        .iter()
        .any(|reason| matches!(reason, Difference::Variable { name, .. } if name == variable))
}

/// Returns the entry that a member list would have for `machine`.
fn entry_for(machine: &Machine) -> Entry {
    Entry {
        id: machine.identity().map_or_else(
            || format!("at {}", machine.peer_urls.join(",")),
            |identity| identity.member_id.clone(),
        ),
        name: machine.name.clone(),
        peer_urls: machine.peer_urls.clone(),
        suffrage: if machine.role == Role::Replica { Suffrage::Learner } else { Suffrage::Voter },
        is_connected: false,
    }
}
