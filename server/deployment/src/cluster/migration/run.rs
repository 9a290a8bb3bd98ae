//! [`Migration`]: observes, decides and acts until a cluster runs the server of its goal, or cannot.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use anyhow::{anyhow, bail};
use kelson_commands::common::progress::{self, Counted};
use kelson_commands::migration::check_adoption::Hash;
use kelson_shared::data::snapshot_file::SnapshotFile;
use tokio::time::Instant;

use super::decide::{Memory, Next, Outcome, Step, World, decide};
use super::fleet::{Fleet, Site, api_server_advice};
use super::{api_servers, checks, interruption};
use crate::cluster::desired::DesiredMember;
use crate::cluster::desired::record::{MigrationRecord, Record};
use crate::cluster::remote::agent::RunningShadow;
use crate::cluster::remote::machine::Delivery;
use crate::cluster::remote::pause;
use crate::cluster::run::tell;
use crate::host_migration::protocol::{Log, Manager, Preparation, Request, Server, State};
use crate::setup::directory::Directory;
use crate::setup::env_file::Variables;

/// How often a run says that it still works or waits.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);

/// What a migration needs that begins while etcd is in charge everywhere.
pub(crate) struct Beginning {
    /// The cluster's directory, with its planned files.
    pub directory: Option<Directory>,
    pub snapshot: PathBuf,
    pub preparation: Preparation,
    /// The members whose files are deployed before Kelson starts, by the indexes of their machines.
    pub members: BTreeMap<usize, DesiredMember>,
    /// The settings that each machine gets, by its index.
    pub settings: BTreeMap<usize, Variables>,
}

/// How a run has ended.
pub(crate) enum Ending {
    /// The server of [`Memory::goal`] serves, but not on these machines.
    Serves(Vec<usize>),
    /// The run has failed, for this reason.
    Failed(String),
}

/// One run.
pub(crate) struct Migration {
    pub fleet: Fleet,
    pub memory: Memory,
    /// The cluster's directory. It does not exist if the command line has only named machines.
    root: PathBuf,
    /// The command line that continues this run after an interruption.
    command: String,
    pub beginning: Option<Beginning>,
    /// The hash that etcd had before the migration, with its cluster id.
    reference: Option<(u64, Hash)>,
    /// Whether a member has had that hash.
    pub has_equal_hash: bool,
    /// Why the run has gone to the other server.
    pub cause_of_turn: Option<String>,
    shadows: Vec<RunningShadow>,
    /// The newest member's data. The file has no name, because it is not encrypted.
    export: Option<File>,
}

/// Prints `text`. A run that has stopped a server goes on, also if its output is gone.
fn announce(text: &str) {
    let _ = tell(text);
}

/// Runs `work`, and says at intervals that it is still going on.
fn with_reminders<T>(work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        // Nothing is sent on this channel. The end of the work disconnects it.
        let (_sender, end) = sync_channel::<()>(0);
        let began = Instant::now();
        scope.spawn(move || {
            while end.recv_timeout(REMINDER_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                announce(&format!("    Still working, for {} s so far.", began.elapsed().as_secs()));
            }
        });
        work()
    })
}

impl Migration {
    /// Begins a run towards `goal`. `record` is that of an unfinished one in the directory `root`.
    pub(crate) fn new(
        fleet: Fleet,
        goal: Server,
        root: PathBuf,
        command: String,
        record: Option<MigrationRecord>,
    ) -> Self {
        Self {
            memory: Memory::new(goal, &fleet.world(), record.map(|record| record.goal)),
            fleet,
            root,
            command,
            beginning: None,
            reference: record.and_then(|record| record.etcd_hash),
            has_equal_hash: false,
            cause_of_turn: None,
            shadows: Vec::new(),
            export: None,
        }
    }

    /// Notes the run in the directory, if there is one, so that the other commands name it.
    pub(crate) fn write_record(&self) -> anyhow::Result<()> {
        let record = Record {
            migration: Some(MigrationRecord { goal: self.memory.goal, etcd_hash: self.reference }),
            ..Record::default()
        };
        if self.root.is_dir() { record.write(&self.root) } else { Ok(()) }
    }

    /// Takes steps until the run ends. The caller has locked the machines.
    pub(crate) fn carry_out(&mut self) -> anyhow::Result<Ending> {
        if self.beginning.is_none() {
            self.advise_on_interruption();
        }
        let ending = self.take_steps();
        api_servers::restore(&mut self.fleet);
        if self.memory.has_turned && self.memory.goal == Server::Kelson {
            self.clear_space_alarms();
        }
        interruption::advise(Vec::new());
        ending
    }

    fn advise_on_interruption(&self) {
        let world = self.fleet.world();
        let mut lines = vec![format!("interrupted. THE CLUSTER MAY BE DOWN until you run: {}", self.command)];
        let nodes = world.matching(|state| state.api_server.is_local());
        lines.extend((!nodes.is_empty()).then(|| api_server_advice(&world.names(&nodes))));
        interruption::advise(lines);
    }

    /// Clears the alarm that an etcd with too small a quota has left in the data. If Kelson's own quota is
    /// exceeded too, the next write raises it again.
    fn clear_space_alarms(&mut self) {
        let has_alarms = |state: &State| {
            state.runs(Server::Kelson) && state.status.as_ref().is_ok_and(|status| !status.alarms.is_empty())
        };
        let machines = self.fleet.world().matching(has_alarms);
        let is_cleared = |machine: &usize| {
            let results =
                self.fleet.on(&[*machine], |site| site.agent()?.change::<()>(Request::ClearSpaceAlarms));
            results.iter().all(Result::is_ok)
        };
        if !machines.is_empty() && !machines.iter().any(is_cleared) {
            announce("warning: etcd left an alarm, which blocks writes. Run 'kelson alarm disarm'.");
        }
    }

    fn take_steps(&mut self) -> anyhow::Result<Ending> {
        let mut waiting_since = None;
        loop {
            let world = self.fleet.world();
            let next = decide(&world, &self.memory);
            if !matches!(next, Next::Wait(_)) {
                waiting_since = None;
            }
            match next {
                Next::Do(step, machines) => self.take_step(step, &machines, &world),
                Next::Wait(machines) => self.wait(&machines, &world, &mut waiting_since),
                Next::Turn(cause) => {
                    self.show_logs(&world);
                    self.memory.turn();
                    announce(&format!("==> Roll back to {}, because {cause}.", self.memory.goal.name()));
                    self.cause_of_turn = Some(cause);
                    // The next run needs no record to continue, and the cluster must not wait for a disk.
                    let _ = self.write_record();
                }
                Next::Stay(cause) => self.memory.staying = Some(cause),
                Next::Done(others) => {
                    self.show_logs(&world);
                    Record::delete(&self.root)?;
                    return Ok(Ending::Serves(others));
                }
                Next::Refuse(cause) => {
                    if !world.serving(Server::Kelson).is_empty() {
                        Record::delete(&self.root)?;
                    }
                    self.show_logs(&world);
                    return Ok(Ending::Failed(cause));
                }
            }
            self.fleet.observe();
        }
    }

    /// Pauses until the next observation. `since` has the beginning of the wait, and its last reminder.
    fn wait(&self, machines: &[usize], world: &World, since: &mut Option<(Instant, Instant)>) {
        let now = Instant::now();
        let names = world.names(machines);
        match since {
            None => {
                announce(&format!("Waiting for {names} to become healthy."));
                *since = Some((now, now));
            }
            Some((began, reminded_at)) if now >= *reminded_at + REMINDER_INTERVAL => {
                let states = machines.iter().filter_map(|index| world.machines[*index].state.as_ref().ok());
                let mebibytes = states.map(|state| state.io_bytes >> 20).max().unwrap_or_default();
                announce(&format!(
                    "Waiting for {names} to become healthy, for {} s so far. The busiest member has read and \
                     written {mebibytes} MiB.",
                    (now - *began).as_secs()
                ));
                *reminded_at = now;
            }
            Some(_) => {}
        }
        pause();
    }

    /// Prints the last log line of each member that should serve, and does not.
    fn show_logs(&mut self, world: &World) {
        let mut machines = world.matching(|state| state.in_charge.is_some() && state.status.is_err());
        // The others only wait for a member that has exited.
        if machines.iter().any(|machine| world.machines[*machine].has_exited) {
            machines.retain(|machine| world.machines[*machine].has_exited);
        }
        let lines = self.fleet.on(&machines, |site| site.agent()?.ask::<String>(Request::LastLogLine));
        for (machine, line) in machines.iter().zip(lines) {
            if let Some(line) = line.ok().filter(|line| !line.is_empty()) {
                announce(&format!("    The last log line of {} is: {line}", world.machines[*machine].name));
            }
        }
    }

    fn take_step(&mut self, step: Step, machines: &[usize], world: &World) {
        let starts_or_stops =
            matches!(step, Step::Switch | Step::Halt | Step::StartEtcd | Step::StopMismatched);
        if starts_or_stops {
            self.advise_on_interruption();
        }
        // Reading a log first finishes an interrupted halt.
        if starts_or_stops || step == Step::Examine {
            machines.iter().for_each(|machine| self.fleet.sites[*machine].expect_parking());
        }
        if let Some(text) = self.describe(step, &world.names(machines)) {
            announce(&format!("==> {text}"));
        }
        let results = with_reminders(|| self.act(step, machines));
        for (machine, result) in machines.iter().zip(results) {
            if let Ok(Outcome::Log(Log::EndsAt(term, index))) = result {
                announce(&format!(
                    "    The log of {} ends at term {term}, index {index}.",
                    world.machines[*machine].name
                ));
            }
            self.memory.record(step, *machine, result.map_err(|cause| format!("{cause:#}")));
            if starts_or_stops {
                self.fleet.sites[*machine].forget_process();
            }
        }
        // A verification must not begin the wait for an unhealthy member again.
        if !matches!(step, Step::Compare | Step::TryWrite) {
            self.fleet.note_progress();
        }
    }

    /// Returns the sentence that announces `step` on the machines `names`, unless it has nothing to do.
    fn describe(&self, step: Step, names: &str) -> Option<String> {
        Some(match step {
            Step::Backup => format!(
                "Write the cluster directory, and save a snapshot as {}.",
                self.beginning.as_ref()?.snapshot.display()
            ),
            Step::Prepare => format!("Install Kelson beside etcd on {names}."),
            Step::Shadow => return None,
            Step::Check => "Repeat the checks, and record etcd's hash.".to_owned(),
            Step::Switch if self.beginning.is_some() && !self.memory.has_turned => {
                format!("Stop etcd and start Kelson on {names}.")
            }
            Step::Switch => format!("Start Kelson on {names}."),
            Step::Compare => format!(
                "Compare the hashes of {names} with etcd's, at revision {}.",
                self.reference?.1.revision
            ),
            Step::Halt => format!("Stop and disable the members of {names}."),
            Step::Examine => format!("Read the logs of {names}."),
            Step::Convert => format!("Convert the data of {names} to etcd's format."),
            Step::Export => format!("Export the data of {names}, whose log is the newest."),
            Step::ConvertFromExport => format!("Convert the exported data to etcd's format on {names}."),
            Step::StartEtcd => format!("Start etcd on {names}."),
            Step::TryWrite => format!("Check that etcd accepts writes on {names}."),
            Step::StopMismatched => {
                format!("Stop etcd on {names}, because it runs on other data than the cluster's.")
            }
        })
    }

    /// Carries out `step`, and returns its result on each of `machines`.
    fn act(&mut self, step: Step, machines: &[usize]) -> Vec<anyhow::Result<Outcome>> {
        let mut change = |request: Request| {
            self.fleet
                .on(machines, |site| site.agent()?.change::<()>(request.clone()).map(|()| Outcome::Done))
        };
        let of_cluster = match step {
            Step::Backup => self.back_up(),
            Step::Shadow => self.start_shadows(),
            Step::Check => self.check_again(),
            Step::Export => self.export(machines[0]),
            Step::Prepare => return self.prepare(machines),
            Step::Compare => return self.compare(machines),
            Step::Switch => return change(Request::Switch),
            Step::Halt | Step::StopMismatched => return change(Request::Halt),
            Step::Convert => return change(Request::Convert),
            Step::StartEtcd => return change(Request::StartEtcd),
            Step::TryWrite => {
                return self.fleet.on(machines, |site| {
                    let refusal: Option<String> = site.agent()?.ask(Request::TryWrite)?;
                    Ok(refusal.map_or(Outcome::Done, Outcome::RefusesWrites))
                });
            }
            Step::Examine => {
                return self
                    .fleet
                    .on(machines, |site| Ok(Outcome::Log(site.agent()?.change(Request::Examine)?)));
            }
            Step::ConvertFromExport => {
                let export = self.export.as_ref().expect("an export precedes this step");
                return self
                    .fleet
                    .on(machines, |site| site.agent()?.convert_from(export).and(Ok(Outcome::Done)));
            }
        };
        // The failure of a step for the whole cluster counts for one machine, so that it is reported once.
        let successes = machines[1..].iter().map(|_| Ok(Outcome::Done));
        [of_cluster.map(|()| Outcome::Done)].into_iter().chain(successes).collect()
    }

    fn beginning(&mut self) -> anyhow::Result<&mut Beginning> {
        self.beginning
            .as_mut()
            .ok_or_else(|| anyhow!("the cluster changed after the plan was made. Run the command again"))
    }

    fn back_up(&mut self) -> anyhow::Result<()> {
        let beginning = self.beginning()?;
        let path = beginning.snapshot.clone();
        beginning.directory.take().map_or(Ok(()), Directory::commit)?;
        crate::setup::gitignore::hide_snapshots(&self.root)?;
        self.write_record()?;
        let total_bytes = self.fleet.database_bytes();
        let is_leader =
            |site: &&mut Site| site.is(|state| state.status.as_ref().is_ok_and(|status| status.is_leader));
        // A follower takes the load, unless it is a learner, which etcd lets send no snapshot.
        let source = self.fleet.sites.iter_mut().filter(|site| site.is_voter).min_by_key(is_leader);
        let mut file = SnapshotFile::create(&path)?;
        let mut output = Counted::new(&mut file, progress::bar("saving", total_bytes));
        source.expect("a cluster has a voter").agent()?.download(Request::Snapshot, &mut output)?;
        drop(output);
        Ok(file.commit(&mut progress::bar("verifying", 2 * total_bytes))?)
    }

    fn prepare(&mut self, machines: &[usize]) -> Vec<anyhow::Result<Outcome>> {
        let Beginning { preparation, members, .. } =
            self.beginning.as_ref().expect("the backup has needed it");
        let members: BTreeMap<_, _> = members
            .iter()
            .map(|(index, member)| (self.fleet.sites[*index].address.clone(), member))
            .collect();
        self.fleet.on(machines, |site| {
            let member = members.get(&site.address);
            let has_unit = site.is(|state| matches!(state.manager, Manager::Unit(_)));
            let agent = site.agent()?;
            let data_dir: String = agent.change(Request::Prepare(preparation.clone()))?;
            if has_unit {
                agent.remote.keep_removed_member_stopped(&data_dir)?;
            }
            if let Some(member) = member {
                let delivery =
                    Delivery { files: member.files.clone().into_iter().collect(), ..Delivery::default() };
                agent.remote.deliver(member, &delivery)?;
            }
            Ok(Outcome::Done)
        })
    }

    /// Starts the shadows one at a time, because each delays the writes of its member at first.
    fn start_shadows(&mut self) -> anyhow::Result<()> {
        if !self.beginning()?.preparation.has_shadow {
            return Ok(());
        }
        // A learner of etcd serves neither the watch nor the hashes that a shadow needs. No quorum waits for
        // it.
        for site in self.fleet.sites.iter_mut().filter(|site| site.is_voter) {
            announce(&format!("==> Convert a copy of the data on {}, while etcd keeps serving.", site.name));
            let shadow = site.agent()?.start_shadow();
            self.shadows
                .push(shadow.map_err(|cause| anyhow!("'kelson shadow' failed on {}: {cause:#}", site.name))?);
        }
        Ok(())
    }

    /// Makes the checks again, notes etcd's hash, and stops the shadows.
    fn check_again(&mut self) -> anyhow::Result<()> {
        let report = checks::before_migration(&mut self.fleet);
        if !report.findings.problems.is_empty() {
            bail!("the checks no longer pass: {}", report.findings.problems.join(" ").trim_end_matches('.'));
        }
        let settings: BTreeMap<_, _> =
            report.surveys.into_iter().map(|(index, survey)| (index, survey.settings)).collect();
        if settings != self.beginning()?.settings {
            bail!("etcd's settings changed after the plan was made. Run the command again");
        }
        let cluster_id = self.fleet.states().find_map(|state| Some(state.data?.cluster_id));
        self.reference = cluster_id.zip(report.hash);
        self.write_record()?;
        self.shadows.iter_mut().for_each(RunningShadow::request_stop);
        self.shadows.drain(..).try_for_each(RunningShadow::await_stop)
    }

    fn compare(&mut self, machines: &[usize]) -> Vec<anyhow::Result<Outcome>> {
        let reference = self.reference;
        let verdicts = self.fleet.on(machines, |site| {
            let cluster_id = site.state.as_ref().ok().and_then(|state| Some(state.data?.cluster_id));
            let Some((_, etcds)) = reference.filter(|(id, _)| Some(*id) == cluster_id) else {
                return Ok(None);
            };
            // A hash covers the history since the last compaction, so none can be compared across one.
            let kelsons = site.agent()?.ask::<Hash>(Request::Hash(etcds.revision))?;
            Ok((kelsons.compact_revision == etcds.compact_revision).then_some(kelsons == etcds))
        });
        self.has_equal_hash |= verdicts.iter().any(|verdict| matches!(verdict, Ok(Some(true))));
        let outcome =
            |verdict| Ok(if matches!(verdict, Ok(Some(false))) { Outcome::WrongHash } else { Outcome::Done });
        verdicts.into_iter().map(outcome).collect()
    }

    fn export(&mut self, machine: usize) -> anyhow::Result<()> {
        let mut file =
            if self.root.is_dir() { tempfile::tempfile_in(&self.root) } else { tempfile::tempfile() }?;
        self.fleet.sites[machine].agent()?.download(Request::Export, &mut file)?;
        file.flush()?;
        self.export = Some(file);
        Ok(())
    }
}
