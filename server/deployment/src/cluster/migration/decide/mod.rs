//! [`decide`]: chooses the next step of a migration from what was just observed. No I/O.
//!
//! `forward.rs` has the rules of the migration to Kelson, and `back.rs` those of the rollback. `tests/` runs
//! them against a model of machines.

mod back;
mod forward;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::host_migration::protocol::{Log, Manager, Server, State};

/// One member's machine.
#[derive(Clone)]
pub(crate) struct Machine {
    pub name: String,
    pub is_voter: bool,
    /// The error says why the machine is unavailable.
    pub state: Result<State, String>,
    /// Whether the server in charge has exited since it was started.
    pub has_exited: bool,
}

/// The machines of all members.
pub(crate) struct World {
    pub machines: Vec<Machine>,
    /// Whether no machine has made progress for too long.
    pub is_stalled: bool,
}

/// What a run does on some machines at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    /// Writes the directory, and saves a snapshot.
    Backup,
    /// Installs Kelson, so that it cannot start yet.
    Prepare,
    /// Runs the shadows, if the data is large.
    Shadow,
    /// Makes all checks again, and notes etcd's hash.
    Check,
    /// Blocks and stops etcd, and starts Kelson.
    Switch,
    /// Compares Kelson's hashes with etcd's.
    Compare,
    /// Stops both servers, and keeps them from starting.
    Halt,
    /// Reads the ends of the logs.
    Examine,
    /// Converts each member's own data for etcd.
    Convert,
    /// Fetches one member's data.
    Export,
    /// Converts that export for etcd.
    ConvertFromExport,
    StartEtcd,
    /// Checks that etcd accepts a write.
    TryWrite,
    /// Halts an etcd that has started on other data than the cluster's, so that it acknowledges no writes.
    StopMismatched,
}

/// What a run does next. Numbers are indexes of [`World::machines`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Do(Step, Vec<usize>),
    /// Wait until these members serve.
    Wait(Vec<usize>),
    /// Go to the other server, for this reason.
    Turn(String),
    /// Give up the rollback for this reason, and start the halted members of Kelson again.
    Stay(String),
    /// The server of [`Memory::goal`] serves with a quorum, but not on these machines.
    Done(Vec<usize>),
    Refuse(String),
}

/// What a step has found out on one machine.
#[derive(Clone)]
pub(crate) enum Outcome {
    Done,
    Log(Log),
    WrongHash,
    /// The member accepts no write, for this reason.
    RefusesWrites(String),
}

/// What a run knows beyond the machines' states. Nothing of it outlasts the run.
#[derive(Default)]
pub(crate) struct Memory {
    /// The server that is to run in the end.
    pub goal: Server,
    /// Whether the run goes to the other server if that of its goal does not come to serve.
    may_turn: bool,
    /// Whether the run returns to Kelson from an etcd that has other data or accepts no write. Unlike
    /// `may_turn`, this also holds if an interrupted `leave` has started that etcd.
    may_reject_etcd: bool,
    /// Whether Kelson was healthy on every machine when the run started. Only then is it worth returning from
    /// an etcd that has a quorum but fails on some members, because Kelson needs all voters to adopt the
    /// data.
    was_kelson_healthy: bool,
    pub has_turned: bool,
    /// Whether the run has found no trace of an earlier one.
    was_ready_at_start: bool,
    /// Why the run has given up the rollback.
    pub staying: Option<String>,
    /// Each step is tried at most once on a machine, so that every run ends.
    attempts: BTreeSet<(Step, usize)>,
    /// Why the last step has failed on a machine.
    failures: BTreeMap<usize, String>,
    logs: BTreeMap<usize, Log>,
    has_export: bool,
    wrong_hashes: BTreeSet<usize>,
    /// Why a member accepts no write.
    write_refusals: BTreeMap<usize, String>,
}

impl Memory {
    /// Begins a run towards `goal` in `world`. `unfinished` is the goal of a run that the directory records
    /// and that has not ended.
    pub(crate) fn new(goal: Server, world: &World, unfinished: Option<Server>) -> Self {
        let is_unfinished = unfinished.is_some();
        let may_turn = match goal {
            // An outage of a cluster that has long been Kelson's is no reason to leave.
            Server::Kelson => is_unfinished || !world.is_adopted(),
            // Nor is an outage of etcd a reason to return to the settings that Kelson had.
            Server::Etcd => world.matching(|state| state.in_charge == Some(Server::Etcd)).is_empty(),
        };
        Self {
            was_ready_at_start: world.is_ready_to_migrate(is_unfinished),
            may_reject_etcd: goal == Server::Etcd && (may_turn || unfinished == Some(Server::Etcd)),
            was_kelson_healthy: world.other_than(&world.serving(Server::Kelson)).is_empty(),
            goal,
            may_turn,
            ..Self::default()
        }
    }

    /// Follows [`Next::Turn`].
    pub(crate) fn turn(&mut self) {
        let goal = match self.goal {
            Server::Etcd => Server::Kelson,
            Server::Kelson => Server::Etcd,
        };
        *self = Self { goal, has_turned: true, ..Self::default() };
    }

    /// Notes the `result` of `step` on `machine`.
    pub(crate) fn record(&mut self, step: Step, machine: usize, result: Result<Outcome, String>) {
        self.attempts.insert((step, machine));
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(cause) => {
                self.failures.insert(machine, cause);
                return;
            }
        };
        self.failures.remove(&machine);
        let is_unused = self.logs.get(&machine) == Some(&Log::Unused);
        match (step, outcome) {
            (_, Outcome::Log(log)) => {
                self.logs.insert(machine, log);
            }
            (_, Outcome::WrongHash) => {
                self.wrong_hashes.insert(machine);
            }
            (_, Outcome::RefusesWrites(cause)) => {
                self.write_refusals.insert(machine, cause);
            }
            (Step::Export, _) => self.has_export = true,
            (Step::Convert, _) if is_unused => {
                self.logs.insert(machine, Log::Etcds);
            }
            // Its own log is older than any other, and etcd's files can no longer be put back.
            (Step::ConvertFromExport, _) if is_unused => {
                self.logs.insert(machine, Log::EndsAt(0, 0));
            }
            _ => {}
        }
    }

    /// Whether `step` was tried on any machine.
    pub(crate) fn has_tried(&self, step: Step) -> bool {
        self.attempts.iter().any(|(tried, _)| *tried == step)
    }

    /// Returns `step` for those of `machines` on which it was not tried, if there are any.
    fn step_once(&self, step: Step, mut machines: Vec<usize>) -> Option<Next> {
        machines.retain(|machine| !self.attempts.contains(&(step, *machine)));
        (!machines.is_empty()).then_some(Next::Do(step, machines))
    }

    /// Returns the end of a run whose goal does not serve, for the reason `cause`.
    fn give_up(&self, cause: String) -> Next {
        if self.may_turn { Next::Turn(cause) } else { Next::Refuse(cause) }
    }

    /// Whether the member of `machine` will not come to serve by itself.
    fn has_failed(&self, world: &World, machine: usize) -> bool {
        world.machines[machine].state.is_err()
            || world.machines[machine].has_exited
            || self.failures.contains_key(&machine)
            || self.attempts.contains(&(Step::StopMismatched, machine))
    }

    /// Says why the members of `machines` do not serve correctly.
    pub(crate) fn describe(&self, world: &World, machines: &[usize]) -> String {
        let describe_one = |index: &usize| {
            let Machine { name, state, has_exited, .. } = &world.machines[*index];
            match (state, self.failures.get(index)) {
                (Err(cause), _) => format!("{name} is unavailable ({cause})"),
                (_, Some(cause)) => format!("{name}: {cause}"),
                _ if self.wrong_hashes.contains(index) => {
                    format!("{name} has a different hash than etcd had")
                }
                _ if self.write_refusals.contains_key(index) => {
                    format!("{name} rejects writes ({})", self.write_refusals[index])
                }
                (Ok(State { mismatch: Some(mismatch), .. }), _) => format!("{name}: {mismatch}"),
                _ if self.attempts.contains(&(Step::StopMismatched, *index)) => {
                    format!("{name} is stopped, because its etcd started on other data than the cluster's")
                }
                (Ok(State { manager: Manager::StaticPod(_), .. }), _) if *has_exited => {
                    format!("the member of {name} has exited, or the kubelet cannot start its container")
                }
                _ if *has_exited => format!("the member of {name} has exited"),
                (Ok(State { in_charge: None, .. }), _) => {
                    format!("{name} is stopped, because its data differs from that of the other members")
                }
                (Ok(State { status: Err(cause), .. }), _) => format!("{name} is unhealthy ({cause})"),
                (Ok(state), _) => format!("{name} runs {}", state.in_charge.map_or("nothing", Server::name)),
            }
        };
        machines.iter().map(describe_one).collect::<Vec<_>>().join("; ")
    }
}

impl World {
    /// Returns the machines that have responded, and whose state meets `condition`.
    pub(crate) fn matching(&self, condition: impl Fn(&State) -> bool) -> Vec<usize> {
        self.all().filter(|index| self.machines[*index].state.as_ref().is_ok_and(&condition)).collect()
    }

    fn all(&self) -> std::ops::Range<usize> {
        0..self.machines.len()
    }

    /// Returns the machines that are not among `machines`.
    pub(crate) fn other_than(&self, machines: &[usize]) -> Vec<usize> {
        self.all().filter(|index| !machines.contains(index)).collect()
    }

    fn voters_among(&self, mut machines: Vec<usize>) -> Vec<usize> {
        machines.retain(|index| self.machines[*index].is_voter);
        machines
    }

    /// Whether `machines` have a majority of the voters.
    pub(crate) fn is_majority(&self, machines: &[usize]) -> bool {
        2 * self.voters_among(machines.to_vec()).len() > self.voters_among(self.all().collect()).len()
    }

    /// Whether a majority has converted etcd's data, so that Kelson can have a leader.
    fn is_adopted(&self) -> bool {
        self.is_majority(&self.matching(|state| state.cluster_of(Server::Kelson).is_some()))
    }

    /// Returns the cluster id in Kelson's data, which is that of the etcd cluster that it was adopted from.
    fn adopted_cluster(&self) -> Option<u64> {
        let mut states = self.machines.iter().filter_map(|machine| machine.state.as_ref().ok());
        states.find_map(|state| state.cluster_of(Server::Kelson))
    }

    /// Whether etcd is in charge of every machine that has responded.
    pub(crate) fn is_etcd_in_charge(&self) -> bool {
        self.matching(|state| state.in_charge != Some(Server::Etcd)).is_empty()
    }

    /// Whether a migration can begin. If a run `is_unfinished`, it may have ended just before it started
    /// etcd.
    pub(crate) fn is_ready_to_migrate(&self, is_unfinished: bool) -> bool {
        self.is_etcd_in_charge()
            && (!is_unfinished || self.matching(|state| !state.runs(Server::Etcd)).is_empty())
    }

    /// Returns the machines on which `server` serves.
    pub(crate) fn serving(&self, server: Server) -> Vec<usize> {
        self.matching(|state| state.runs(server) && state.status.is_ok())
    }

    /// Returns the names of `machines`, separated by commas.
    pub(crate) fn names(&self, machines: &[usize]) -> String {
        let names: Vec<_> = machines.iter().map(|index| self.machines[*index].name.as_str()).collect();
        names.join(", ")
    }
}

/// Returns what the run does next. After a step or a wait, it is called again with a new observation.
pub(crate) fn decide(world: &World, memory: &Memory) -> Next {
    match memory.goal {
        Server::Kelson => forward::next(world, memory),
        Server::Etcd => back::next(world, memory),
    }
}
