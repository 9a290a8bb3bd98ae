//! [`Operator`]: runs commands on a [`Model`], and checks each step against the rules that a run must keep.

use super::model::{BAD_VERSION, Disk, Fault, History, Model, url};
use crate::cluster::decide::{decide, undo};
use crate::cluster::desired::record::{Record, Restore};
use crate::cluster::forecast::Forecast;
use crate::cluster::plan;
use crate::cluster::world::{
    Entry, Goal, Intent, LogPosition, Next, Recovery, Restarts, Role, RunState, Step, Suffrage, World,
};
use crate::setup::trust_log::Change;

/// Most decisions of a run that ends.
const DECISIONS_MAX: usize = 500;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Command {
    Apply(Restarts),
    /// `apply --set`, which gives the settings this version.
    Set(u32),
    /// `certs revoke` for the client with this number, and then `apply`.
    Revoke(u32),
    /// `restart` for one member.
    Restart(usize),
    /// `restart --reboot`.
    Reboot,
    Add(usize),
    Remove(usize),
    Replace(usize),
    /// Each leaves out these machines.
    Restore(Vec<usize>),
    Recover(Vec<usize>),
}

/// How a run has ended.
#[derive(Debug, PartialEq)]
pub(super) enum Ending {
    Done(Vec<String>),
    Refused(String),
    Interrupted,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Operator {
    pub model: Model,
    /// The steps of the last run, and those that its plan has had.
    pub steps: Vec<Step>,
    pub planned: Vec<Step>,
    /// What a dry run of the last command would have printed.
    pub plan_text: String,
    /// Whether `recover` gets `--from-copies`.
    pub declares_copies: bool,
    /// Whether the next run ends between recording its survivor and forcing it.
    pub ends_before_force: bool,
    /// The file of an unfinished recovery.
    pub record: Option<Record>,
    /// Whether the present run is a recovery that has not switched.
    is_recovering: bool,
    /// The history that has last had a quorum.
    newest_live: usize,
}

impl Operator {
    pub(super) fn new(roles: &[Role]) -> Self {
        Self { model: Model::new(roles), ..Self::default() }
    }

    pub(super) fn run(&mut self, command: &Command) -> Ending {
        self.run_with(command, |_| true)
    }

    /// Runs `command`, and checks that it is refused with `words`.
    #[track_caller]
    pub(super) fn assert_refuses(&mut self, command: &Command, words: &str) {
        let ending = self.run(command);
        assert!(
            matches!(&ending, Ending::Refused(cause) if cause.contains(words)),
            "{command:?}: {ending:?}"
        );
    }

    /// Runs `command`. `between` may change the model before each observation, and interrupts the run by
    /// returning false.
    pub(super) fn run_with(
        &mut self,
        command: &Command,
        mut between: impl FnMut(&mut Model) -> bool,
    ) -> Ending {
        let directory_before = (self.model.wanted, self.model.trust_log.clone());
        let intents = self.prepare_directory(command);
        let plan = self.plan(command, &intents);
        let (goal, mut run_state) = match plan {
            Ok(plan) => plan,
            Err(cause) => {
                (self.model.wanted, self.model.trust_log) = directory_before;
                return Ending::Refused(cause);
            }
        };
        for (machine, intent) in &intents {
            self.model.computers[*machine].is_in_directory = *intent != Intent::Leave;
            self.model.computers[*machine].is_known = true;
        }
        let before = self.observe(&intents, &run_state);
        run_state.note_beginning(&before);
        for _ in 0..DECISIONS_MAX {
            if !between(&mut self.model) {
                return Ending::Interrupted;
            }
            self.model.begin_recreations();
            let world = self.observe(&intents, &run_state);
            match decide(&world, &goal, &run_state) {
                Next::Done(leftovers) => {
                    if leftovers.is_empty() {
                        self.model.assert_no_revoked_client_is_accepted(&intents);
                    }
                    self.record.take_if(|_| world.hosts().any(|host| host.is_serving()));
                    return Ending::Done(leftovers);
                }
                Next::Refuse(cause) => {
                    let restarts = undo::restarts(&before, &world, &goal, &run_state);
                    for step in restarts.iter().chain(&undo::halts(&before, &world, &goal, &run_state)) {
                        self.take(step, &intents, &mut run_state);
                    }
                    return Ending::Refused(cause);
                }
                Next::Wait(_) => {}
                Next::Do(Step::Force(position)) if self.ends_before_force => {
                    self.record_survivor(position, &intents, &run_state);
                    self.ends_before_force = false;
                    return Ending::Interrupted;
                }
                Next::Do(step) => {
                    run_state.record_step(&step);
                    self.take(&step, &intents, &mut run_state);
                    self.steps.push(step);
                }
            }
            self.tick();
        }
        panic!("the run does not end: {:?}", self.steps)
    }

    /// Lets time pass, and checks that one cluster serves, and none that a later one has replaced.
    pub(super) fn tick(&mut self) {
        self.model.tick();
        let live = self.model.live();
        assert!(live.len() <= 1, "two clusters serve");
        if let Some(&history) = live.first() {
            let has_acknowledged = self.model.histories[self.newest_live].committed > 0;
            let was_given_up = self.model.is_forced(self.newest_live) && self.record.is_some();
            assert!(
                history >= self.newest_live || !has_acknowledged || was_given_up,
                "acknowledged writes are lost"
            );
            self.newest_live = history;
        }
    }

    fn observe(&self, intents: &[(usize, Intent)], run_state: &RunState) -> World {
        let mut world = self.model.observe(intents, run_state);
        let is_unfinished_restore =
            |record: &Record| record.restore.is_some() && !record.is_superseded(&world);
        world.has_unfinished_restore = self.record.as_ref().is_some_and(is_unfinished_restore);
        world
    }

    /// Makes the change of `command` to the directory. Returns the intent for each machine of the run.
    fn prepare_directory(&mut self, command: &Command) -> Vec<(usize, Intent)> {
        let model = &mut self.model;
        let all = 0..model.computers.len();
        model.recipients = match *command {
            Command::Apply(_) | Command::Set(_) | Command::Revoke(_) | Command::Restore(_) => {
                all.clone().collect()
            }
            Command::Add(named) if model.computers[named].running.is_none() => vec![named],
            _ => Vec::new(),
        };
        model.recreated = match *command {
            Command::Add(named) | Command::Replace(named) => vec![named],
            Command::Recover(_) => all.clone().collect(),
            _ => Vec::new(),
        };
        model.begin_recreations();
        match *command {
            Command::Revoke(number) => {
                let (serial, client) = (&format!("{number:02x}"), &format!("app{number}"));
                model.trust_log.record(Change::Revoked { serial, client }).unwrap();
            }
            Command::Set(version) => {
                model.wanted.version = version;
                model.trust_log.record(Change::Set { variable: "VERSION" }).unwrap();
            }
            Command::Add(named) | Command::Remove(named) => {
                let is_addition = matches!(command, Command::Add(_));
                let peer_url = url(named);
                let change =
                    Change::Member { name: &format!("m{named}"), peer_url: is_addition.then_some(&peer_url) };
                if model.computers[named].is_in_directory != is_addition || !model.computers[named].is_known {
                    model.trust_log.record(change).unwrap();
                }
            }
            _ => {}
        }
        let intent = |machine: usize| match command {
            Command::Add(named) if *named == machine => Some(Intent::Join),
            Command::Remove(named) if *named == machine => Some(Intent::Leave),
            _ if !model.computers[machine].is_in_directory => None,
            Command::Replace(named) if *named == machine => Some(Intent::Replace),
            Command::Restart(named) if *named != machine => Some(Intent::Skip),
            Command::Restore(without) | Command::Recover(without) if without.contains(&machine) => {
                Some(Intent::Skip)
            }
            Command::Restore(_) | Command::Recover(_) => Some(Intent::Join),
            _ => Some(Intent::Keep),
        };
        all.filter_map(|index| Some((index, intent(index)?))).collect()
    }

    /// Returns the record with which the recovery `command` runs: the directory's, or a new one.
    fn record_for(
        &mut self,
        command: &Command,
        intents: &[(usize, Intent)],
        world: &World,
    ) -> Result<Option<Record>, String> {
        let previous = self.record.clone();
        let mut record = match command {
            Command::Recover(_) => previous
                .filter(|record| record.restore.is_none() && !record.is_superseded(world))
                .unwrap_or_default(),
            Command::Restore(_) => {
                let voters = intents.iter().filter(|(index, intent)| {
                    *intent == Intent::Join && self.model.computers[*index].role != Role::Replica
                });
                let members = voters
                    .map(|(index, _)| format!("m{index}={}", url(*index)))
                    .collect::<Vec<_>>()
                    .join(",");
                let has_members = |record: &Record| {
                    record.restore.as_ref().is_some_and(|restore| restore.members == members)
                };
                match previous {
                    Some(record) if record.restore.is_some() && record.is_superseded(world) => {
                        self.record = None;
                        return Err("the restore is obsolete; run 'kelson cluster apply DIR'".to_owned());
                    }
                    Some(record) if has_members(&record) && record.can_resume_restore(world) => record,
                    _ => {
                        self.model.next_id += 1;
                        let token = self.model.next_id.to_string();
                        let restore = Restore { snapshot: "/".into(), token, members, ..Restore::default() };
                        Record { restore: Some(restore), ..Record::default() }
                    }
                }
            }
            _ => {
                let check = previous.map_or(Ok(()), |record| record.check_no_hidden_survivor(world));
                return check.map(|()| None).map_err(|cause| cause.to_string());
            }
        };
        if self.declares_copies {
            record.copies.extend(world.machines.iter().map(|machine| machine.name.clone()));
        }
        record.note_former_data(world);
        Ok(Some(record))
    }

    /// Plans `command`, and writes its record. The error is the refusal.
    fn plan(&mut self, command: &Command, intents: &[(usize, Intent)]) -> Result<(Goal, RunState), String> {
        self.steps = Vec::new();
        let world = self.observe(intents, &RunState::default());
        let record = self.record_for(command, intents, &world)?;
        let is_left_out = |entry: &&Entry| match command {
            Command::Restore(without) | Command::Recover(without) => {
                without.iter().any(|index| entry.peer_urls == [url(*index)])
            }
            _ => false,
        };
        let entries = self.model.histories.iter().flat_map(|history| &history.members);
        let goal = Goal {
            excluded_members: entries.filter(is_left_out).map(|entry| entry.label().to_owned()).collect(),
            restarts: match command {
                Command::Apply(restarts) => *restarts,
                Command::Restart(_) | Command::Reboot => Restarts::All,
                _ => Restarts::StoppedOrChanged,
            },
            reboots: *command == Command::Reboot,
            recovery: record.as_ref().map(|record| match &record.restore {
                Some(restore) => Recovery::Restore { cluster_id: restore.cluster_id() },
                None => Recovery::Force,
            }),
            ..Goal::default()
        };
        let run_state = record.as_ref().map(|record| record.run_state(&world)).unwrap_or_default();
        let forecast = Forecast::of(&world, &goal, &run_state);
        self.plan_text = [plan::text(&world, &forecast), plan::leftovers(&forecast)].concat().join("\n");
        self.planned = forecast.steps.into_iter().map(|(step, _)| step).collect();
        if let Some(cause) = forecast.refusal {
            return Err(cause);
        }
        self.is_recovering = record.as_ref().is_some_and(|record| !record.has_switched);
        self.record = record.or(self.record.take());
        Ok((goal, run_state))
    }

    fn record_survivor(&mut self, position: usize, intents: &[(usize, Intent)], run_state: &RunState) {
        let name = |position: &usize| format!("m{}", intents[*position].0);
        let record = self.record.as_mut().unwrap();
        record.survivor = Some(name(&position));
        record.copies = run_state.copies.iter().map(name).collect();
        record.has_changed_data = true;
    }

    fn take(&mut self, step: &Step, intents: &[(usize, Intent)], run_state: &mut RunState) {
        let at = |position: usize| intents[position].0;
        assert!(
            step.machine().is_none_or(|position| self.model.responds(at(position))),
            "{step:?} is out of reach"
        );
        let is_named = |machine| {
            intents
                .iter()
                .any(|&(index, intent)| index == machine && matches!(intent, Intent::Replace | Intent::Leave))
        };
        let is_recovering = self.is_recovering;
        match *step {
            Step::Upload(position) => self.model.computers[at(position)].has_binary = true,
            Step::Deliver(position) => self.deliver(at(position)),
            Step::Start(position) | Step::Reboot(position) => self.start(at(position)),
            Step::UpdateMember(_) => panic!("no machine of the model moves"),
            Step::Bootstrap(ref positions) => {
                let machines: Vec<_> = positions.iter().map(|position| at(*position)).collect();
                let is_asked = |(index, _): &(usize, Intent)| self.model.responds(*index);
                assert!(
                    self.model.wanted.bootstraps && intents.iter().all(is_asked),
                    "a cluster is founded blindly"
                );
                let mut disks =
                    intents.iter().filter_map(|(index, _)| self.model.computers[*index].disk.as_ref());
                assert!(disks.all(|disk| disk.log == 0), "a cluster is founded beside data");
                machines.into_iter().for_each(|machine| self.start(machine));
            }
            Step::RecordBootstrap => self.model.wanted.bootstraps = false,
            Step::DropFallback(position) => self.model.computers[at(position)].former = None,
            Step::RollBack(position) => {
                let machine = at(position);
                self.model.computers[machine].installed = self.model.computers[machine].former.take();
                self.model.computers[machine].replaced_versions.pop();
                self.start(machine);
            }
            Step::AddMember(position) => {
                let machine = at(position);
                assert!(
                    matches!(intents[position].1, Intent::Join | Intent::Replace),
                    "m{machine} is added unnamed"
                );
                let is_replica = self.model.computers[machine].role == Role::Replica;
                let entry = self
                    .model
                    .new_entry(machine, if is_replica { Suffrage::Learner } else { Suffrage::Joining });
                let history = self.model.live()[0];
                self.model.histories[history].members.push(entry);
            }
            Step::RemoveMember(ref entry) => {
                assert!(
                    intents.iter().any(|(index, _)| is_named(*index) && entry.peer_urls == [url(*index)])
                );
                let history = self.model.live()[0];
                self.model.histories[history].members.retain(|other| other.id != entry.id);
                assert!(!self.model.live().is_empty(), "a removal has taken the quorum away");
            }
            Step::Halt(position) | Step::SetAside(position) => {
                let machine = at(position);
                let is_needed =
                    self.model.membership(machine).is_some_and(|(of, _)| self.model.live().contains(&of));
                let is_leaving = intents.contains(&(machine, Intent::Leave));
                assert!(
                    !is_needed || ((is_recovering || is_leaving) && matches!(step, Step::Halt(_))),
                    "{step:?} of a member"
                );
                self.check_no_quorum_is_given_up(machine, intents);
                let live = self.model.live();
                self.model.computers[machine].running = None;
                assert!(is_recovering || self.model.live() == live, "{step:?} has taken the quorum away");
                let computer = &mut self.model.computers[machine];
                computer.is_enabled = false;
                if let Some(plane) = &mut computer.control_plane {
                    plane.cache = None;
                }
                computer.fault = if computer.fault == Fault::Frozen { Fault::None } else { computer.fault };
                if matches!(step, Step::SetAside(_)) {
                    (computer.disk, computer.former, computer.fault) = (None, None, Fault::None);
                }
            }
            Step::ReadLog(position) => {
                let index = self.model.computers[at(position)].disk.as_ref().unwrap().log;
                run_state.log_ends.insert(position, LogPosition { term: 1, index });
            }
            Step::Force(position) => {
                self.force(at(position), intents);
                self.record_survivor(position, intents, run_state);
            }
            Step::Restore(position) => self.restore(at(position), intents),
            Step::Switch => {
                self.record.as_mut().unwrap().has_switched = true;
                self.is_recovering = false;
            }
        }
    }

    /// Checks that `recover` does not touch the member of `machine` while the machines that it counts on are
    /// a quorum of its cluster.
    fn check_no_quorum_is_given_up(&self, machine: usize, intents: &[(usize, Intent)]) {
        let is_forcing =
            self.is_recovering && self.record.as_ref().is_some_and(|record| record.restore.is_none());
        if let Some((history, _)) = self.model.membership(machine).filter(|_| is_forcing) {
            let is_counted = |index: usize| {
                intents.contains(&(index, Intent::Join))
                    && !self.model.is_old_copy(index)
                    && !self.declares_copies
            };
            assert!(
                self.model.is_forced(history) || !self.model.is_majority(history, is_counted),
                "a quorum with m{machine} could have been started"
            );
        }
    }

    fn deliver(&mut self, machine: usize) {
        let listed: Vec<_> = (0..self.model.computers.len())
            .filter(|index| self.model.computers[*index].is_in_directory)
            .collect();
        let wanted = self.model.target(machine);
        let lines = self.model.undelivered_lines(machine);
        let computer = &mut self.model.computers[machine];
        if let Some(own) = computer.installed.filter(|own| own.version != wanted.version) {
            assert!(
                !computer.replaced_versions.contains(&wanted.version),
                "a change of m{machine} is undone"
            );
            computer.replaced_versions.push(own.version);
        }
        computer.trust_log.merge(&lines);
        assert!(computer.has_binary);
        assert!(
            !wanted.bootstraps || computer.installed.is_none_or(|settings| settings.bootstraps),
            "a member may bootstrap again"
        );
        if computer.disk.is_some()
            && computer.installed.is_some_and(|settings| settings.version != wanted.version)
        {
            computer.former = computer.former.or(computer.installed);
        }
        (computer.installed, computer.listed) = (Some(wanted), listed);
    }

    fn start(&mut self, machine: usize) {
        let (before, history) =
            (self.model.live(), self.model.membership(machine).map(|(history, _)| history));
        self.model.computers[machine].running = None;
        let may_pause = history.is_some_and(|history| self.model.voter_count(history) <= 2);
        assert!(
            self.model.live() == before || may_pause,
            "the restart of m{machine} has taken the quorum away"
        );
        if history.is_some_and(|history| {
            self.model.histories[history].cluster_id != "founded"
                && self.model.histories[history].committed == 0
        }) {
            let mut others = self
                .model
                .computers
                .iter()
                // A member that `--without` names may run on. `tick` checks that such members are no quorum.
                .filter(|computer| computer.fault != Fault::NoLogin)
                .filter(|computer| computer.running.is_some() && computer.is_in_directory);
            assert!(
                others
                    .all(|computer| computer.disk.as_ref().is_none_or(|disk| Some(disk.history) == history)),
                "an old member runs"
            );
        }
        let computer = &mut self.model.computers[machine];
        assert!(
            self.model.wanted.bootstraps
                || computer.disk.is_some()
                || !computer.installed.unwrap().bootstraps
        );
        (computer.running, computer.is_enabled, computer.idle_ticks) =
            (Some(computer.installed.unwrap()), true, 0);
        if let Some(plane) = &mut computer.control_plane {
            (plane.ticks, plane.is_broken) = (0, plane.is_fragile);
        }
        computer.fault = if computer.fault == Fault::Frozen { Fault::None } else { computer.fault };
    }

    fn force(&mut self, machine: usize, intents: &[(usize, Intent)]) {
        self.check_no_quorum_is_given_up(machine, intents);

        let model = &mut self.model;
        let is_counted = |index: usize| intents.contains(&(index, Intent::Join));
        let (history, entry) =
            model.membership(machine).map(|(history, entry)| (history, entry.clone())).unwrap();
        let log = model.computers[machine].disk.as_ref().unwrap().log;
        if !model.is_forced(history) {
            let mut disks = (0..model.computers.len())
                .filter(|index| is_counted(*index))
                .filter_map(|index| model.computers[index].disk.as_ref());
            assert!(disks.all(|disk| disk.log <= log), "another log is newer");
        }
        let member_id = entry.id.clone();
        let members = vec![Entry { suffrage: Suffrage::Voter, ..entry }];
        model.histories.push(History {
            cluster_id: model.histories[history].cluster_id.clone(),
            members,
            committed: log,
        });
        let (forced, computer) = (model.histories.len() - 1, &mut model.computers[machine]);
        (computer.disk, computer.is_enabled) = (Some(Disk { log, ..Disk::new(forced, member_id) }), true);
        (computer.running, computer.role, computer.idle_ticks) =
            (computer.installed, computer.role.max(Role::Witness), 0);
        assert!(computer.running.is_some_and(|settings| settings.version != BAD_VERSION));
    }

    fn restore(&mut self, machine: usize, intents: &[(usize, Intent)]) {
        let record = self.record.as_mut().unwrap();
        record.has_changed_data = true;
        let cluster_id = record.restore.as_ref().expect("a restore was asked for").cluster_id();
        let restored: Vec<_> =
            intents.iter().filter(|(_, intent)| *intent == Intent::Join).map(|(index, _)| *index).collect();
        let existing = self.model.histories.iter().position(|earlier| earlier.cluster_id == cluster_id);
        let history = existing.unwrap_or_else(|| self.model.begin_history(&cluster_id, restored));
        assert!(
            self.model.computers[machine].running.is_none() && self.model.histories[history].committed == 0
        );
        let mut members = self.model.histories[history].members.iter();
        let member_id = members.find(|entry| entry.peer_urls == [url(machine)]).unwrap().id.clone();
        let computer = &mut self.model.computers[machine];
        (computer.disk, computer.former) = (Some(Disk::new(history, member_id)), None);
        computer.fault = if computer.fault == Fault::Corrupt { Fault::None } else { computer.fault };
    }
}
