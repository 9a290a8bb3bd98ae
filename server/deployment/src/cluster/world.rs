//! The inputs and the outputs of [`decide`](super::decide::decide).
//!
//! The inputs are the [`World`] (what was just observed), the [`Goal`] (what the command wants) and the
//! [`RunState`] (what this run has done so far). The output is [`Next`], usually with one [`Step`]. A `usize`
//! in these types is the index of a machine in [`World::machines`].

use std::collections::{BTreeMap, BTreeSet};

/// What the cluster directory describes, and what was just observed.
#[derive(Clone, Debug, Default)]
pub(super) struct World {
    /// The path of the cluster directory, quoted for a shell, for the remedies in messages.
    pub directory: String,
    /// Whether kubeadm runs the members.
    pub has_static_pods: bool,
    /// Whether a member in the cluster directory still has `ETCD_INITIAL_CLUSTER_STATE=new`. The cluster may
    /// have run nevertheless, if this copy of the directory is outdated.
    pub lacks_bootstrap_record: bool,
    /// The release of the binary that the run installs, if it is known.
    pub binary_version: Option<String>,
    /// The release of each running member that has reported one, by name.
    pub running_versions: BTreeMap<String, String>,
    /// The change that the cluster directory does not have, and that the run would undo.
    pub undone_change: Option<String>,
    /// The members that are running, but with which TLS has failed or which have denied the request for their
    /// report. They may be healthy.
    pub rejecting_members: BTreeSet<String>,
    /// The members whose removal the cluster directory records. The cluster may still have them.
    pub removed_members: BTreeSet<String>,
    /// Why the members will reject the workstation's client certificate, with the remedy.
    pub lockout: Option<String>,
    /// Whether the cluster directory records a restore that has replaced the data of some machines, and may
    /// continue.
    pub has_unfinished_restore: bool,
    /// Whether a member runs with `--strict-reconfig-check=false`, and so accepts a replica with any quorum.
    pub skips_reconfig_check: bool,
    pub machines: Vec<Machine>,
}

/// The machine of one member.
#[derive(Clone, Debug)]
pub(super) struct Machine {
    /// The member's name.
    pub name: String,
    /// Where ssh reaches the machine.
    pub address: String,
    pub peer_urls: Vec<String>,
    pub role: Role,
    pub intent: Intent,
    /// Whether the command line says that the member's disk has come to this address from another.
    pub has_moved: bool,
    pub reach: Reach,
    /// The report of a member that is healthy at its client URL, although its machine is unreachable over SSH
    /// or foreign. The run holds no lock on that machine, so this report can prevent a step but never permit
    /// one.
    pub direct_report: Option<View>,
}

/// A member's role according to its settings. A greater role is preferred where any member would do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Replica,
    Witness,
    #[default]
    Voter,
}

/// What the command line asks for one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// The machine should match the cluster directory.
    Keep,
    /// The command only observes the machine. A recovery also stops its member, and sets its data aside.
    Skip,
    /// The machine should match the cluster directory, and its member is added unless the cluster lists it.
    Join,
    /// The machine should match the cluster directory. Unless its member serves, that is removed and added
    /// again.
    Replace,
    /// The cluster directory no longer has the machine. Its member is removed, and its service is stopped.
    Leave,
}

impl Intent {
    /// Whether the machine should match the cluster directory.
    pub(super) fn is_managed(self) -> bool {
        !matches!(self, Self::Skip | Self::Leave)
    }
}

/// The result of examining a machine over SSH.
#[derive(Clone, Debug)]
pub(super) enum Reach {
    Reachable(Box<HostState>),
    /// The SSH login or the script on the machine failed, for this reason. The member may still be running.
    Unreachable(String),
    /// The machine runs another member, or has another member's data. The text has the details and the
    /// remedy.
    Foreign(String),
}

/// The state of a reachable machine.
#[derive(Clone, Debug, Default)]
pub(super) struct HostState {
    pub data: Data,
    pub condition: Condition,
    /// Whether the member has stopped making progress towards serving. Until then, its condition may be that
    /// of a start or an election.
    pub is_settled: bool,
    /// The member's status report, if it has returned a report.
    pub view: Option<View>,
    /// Why the member has not become healthy, after this run has started it.
    pub failure: Option<String>,
    /// Why the member had not become healthy before this run gave it its previous files back.
    pub failure_with_change: Option<String>,
    /// Whether the machine's data records that its member has learned of its removal.
    pub was_removed: bool,
    /// Whether the member reports that its data is an old copy, on which it takes no part in the cluster.
    pub is_old_copy: bool,
    /// Whether the machine has this member's settings from an earlier run.
    pub was_installed: bool,
    /// Whether the service starts when the machine boots.
    pub is_enabled: bool,
    /// Whether the machine's settings show that the cluster was bootstrapped, although the cluster directory
    /// does not.
    pub has_bootstrap_record: bool,
    /// The members that the machine's settings list, and that the cluster directory has never had. Their ids
    /// are empty.
    pub unknown_peers: Vec<Entry>,
    /// Why the member's settings and files cannot be deployed to the machine.
    pub obstacle: Option<String>,
    /// Why the member would not become healthy after a start, with the remedy.
    pub start_obstacle: Option<String>,
    /// Whether the machine lacks a copy of the binary that it should get.
    pub needs_upload: bool,
    /// What is missing or outdated on the machine.
    pub outdated: Vec<Difference>,
    /// What the machine gets in addition once its member has no data any more, and is re-created.
    pub outdated_after_recreation: Vec<Difference>,
    /// Whether a restore must first set the data aside, because the cluster directory names another place for
    /// it.
    pub changes_data_directory: bool,
    /// A revoked client that the member still accepts.
    pub accepted_revoked_client: Option<String>,
    /// How the running member differs from the cluster directory.
    pub restart_reasons: Vec<Difference>,
    pub fallback: Fallback,
    pub backups: Backups,
    pub api_server: ApiServer,
    /// The free space of the data directory's file system.
    pub free_bytes: Option<u64>,
}

/// One way in which a machine or its running member differs from the cluster directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Difference {
    Binary,
    /// A part of the service, such as `the service's user`.
    Service(&'static str),
    /// A path below `/etc/kelson`.
    File(String),
    /// A variable, with its old and its new value as a plan may show them.
    Variable {
        name: String,
        from: String,
        to: String,
    },
    DataKey,
    /// A file that the process has read at its start has changed since.
    StaleFiles,
}

impl Difference {
    /// Returns the words for `differences`, with commas between them.
    pub(super) fn list<'a>(differences: impl IntoIterator<Item = &'a Self>) -> String {
        let words = differences.into_iter().map(|difference| match difference {
            Self::Binary => "the binary".to_owned(),
            Self::Service(part) => (*part).to_owned(),
            Self::File(path) => path.clone(),
            Self::Variable { name, from, to } => format!("{name} {from} -> {to}"),
            Self::DataKey => "the data key".to_owned(),
            Self::StaleFiles => "changed files".to_owned(),
        });
        words.collect::<Vec<_>>().join(", ")
    }
}

/// What a machine's data directory and WAL directory hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Data {
    #[default]
    None,
    /// Files on which no member can start.
    Incomplete,
    Of(Identity),
}

/// The ids of a member and of its cluster, in hexadecimal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Identity {
    pub cluster_id: String,
    pub member_id: String,
}

/// Whether a member serves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition {
    /// The member has no process.
    #[default]
    Stopped,
    /// The member has just completed a linearizable read, and reports no stall.
    Serving,
    /// The member reports that it does not serve, for this cause.
    NotServing(String),
    /// The member runs, but its health is unknown, for this reason. It may be frozen, or it may be healthy
    /// and reject only the workstation.
    Unknown(String),
}

/// The state of the previous settings and binary, which a machine keeps during a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Fallback {
    #[default]
    None,
    /// The installed files have not been running yet.
    Needed,
    /// The member runs with the installed files.
    Superseded,
}

/// Whether a member makes its backups, after the run has started it with changed files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Backups {
    /// They work, or the run cannot have broken them.
    #[default]
    Unquestioned,
    Unproven,
    /// With the words that follow the member's name.
    Broken(String),
}

/// The kube-apiserver on the node of a static pod. kubeadm gives it only that member, so the member's restart
/// is over only once kube-apiserver is ready too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ApiServer {
    /// It is ready, or was down before the run, or the machine has none.
    #[default]
    Unquestioned,
    Starting,
    /// It has not become ready in time.
    Down,
}

/// Returns the leading numbers of a release such as `0.11.0`, which order the releases.
pub(super) fn version_numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-']).map_while(|part| part.parse().ok()).collect()
}

/// What a member reports about itself and its cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub identity: Identity,
    pub version: String,
    /// The kind of build.
    pub build: String,
    pub is_leader: bool,
    pub applied_index: u64,
    pub revision: u64,
    pub database_bytes: u64,
    /// Whether some of its data is not yet encrypted with its first key.
    pub is_converting: bool,
    /// Whether its files were deleted under it, so that its process may hold the last copy of the data.
    pub has_missing_files: bool,
    pub members: Vec<Entry>,
}

/// One entry of a member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub id: String,
    /// Empty until the member has served for the first time.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub suffrage: Suffrage,
    /// Whether the reporting member has a connection to the listed member.
    pub is_connected: bool,
}

/// Whether a listed member counts towards the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Suffrage {
    Voter,
    /// The member becomes a voter once it has caught up.
    Joining,
    Learner,
}

/// What a command asks for the whole cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Goal {
    pub restarts: Restarts,
    /// The names or ids of the members that `remove` or `--without` names. The cluster directory may not list
    /// them.
    pub excluded_members: Vec<String>,
    /// Whether the run lasts until all data is encrypted with the first key.
    pub awaits_conversion: bool,
    /// Whether each start of a member is a reboot of its machine.
    pub reboots: bool,
    pub recovery: Option<Recovery>,
}

/// Which members a run starts or restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Restarts {
    /// None. The run only delivers files.
    CopyOnly,
    /// Those that are stopped.
    Stopped,
    /// Those that are stopped, or differ from the cluster directory.
    #[default]
    StoppedOrChanged,
    All,
}

/// How `restore` or `recover` abandons the current quorum, and continues from other data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Recovery {
    /// Restore a snapshot on all voters, which gives their data this cluster id.
    Restore { cluster_id: String },
    /// Force a new cluster from the survivor with the newest log.
    Force,
}

/// The position of a log entry. The log with the greater last position is more up to date, as section 3.6.1
/// of the Raft thesis defines it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogPosition {
    pub term: u64,
    pub index: u64,
}

/// What the present run has done. Only `survivor`, `copies` and `has_switched` outlast an interruption, in a
/// recovery's record.
#[derive(Clone, Debug, Default)]
pub(super) struct RunState {
    /// The machines whose member served when the run began.
    pub was_serving: BTreeSet<usize>,
    /// The machines whose member the run has started, and not stopped since.
    pub started: BTreeSet<usize>,
    /// The machines whose files the run has changed.
    pub changed: BTreeSet<usize>,
    pub rolled_back: BTreeSet<usize>,
    /// The machines for which the run has asked the cluster to add a member.
    pub added: BTreeSet<usize>,
    /// The machines whose service the run has stopped and disabled.
    pub halted: BTreeSet<usize>,
    /// The term and the index of the last log entry, for the halted machines whose log it has read.
    pub log_ends: BTreeMap<usize, LogPosition>,
    /// The machine whose member the run has started with `--force-new-cluster`, and not restarted since.
    pub forced: Option<usize>,
    /// The machine that a recovery has chosen to force. An interrupted run may have ended before it did so.
    pub survivor: Option<usize>,
    /// The machines whose data is a copy from an earlier time, as the command line or the member has said. A
    /// halted member no longer says so.
    pub copies: BTreeSet<usize>,
    /// Whether a recovery has left no machine with the old cluster's data in place.
    pub has_switched: bool,
}

impl RunState {
    /// Records the states that members have in `world`, before the first step.
    pub(super) fn note_beginning(&mut self, world: &World) {
        for (index, host) in world.machines.iter().map(Machine::host).enumerate() {
            self.was_serving.extend(host.is_some_and(HostState::is_serving).then_some(index));
            self.copies.extend(host.is_some_and(|host| host.is_old_copy).then_some(index));
        }
    }

    /// Records that `step` is being carried out.
    pub(super) fn record_step(&mut self, step: &Step) {
        match *step {
            Step::Deliver(machine) => {
                self.changed.insert(machine);
            }
            Step::Start(machine) | Step::Reboot(machine) => self.note_start(machine),
            Step::Bootstrap(ref machines) => machines.iter().for_each(|machine| self.note_start(*machine)),
            Step::RollBack(machine) => {
                self.rolled_back.insert(machine);
                self.note_start(machine);
            }
            Step::AddMember(machine) => {
                self.added.insert(machine);
            }
            Step::Halt(machine) | Step::SetAside(machine) => {
                self.started.remove(&machine);
                self.halted.insert(machine);
            }
            Step::Force(machine) => {
                self.note_start(machine);
                self.forced = Some(machine);
                self.survivor = Some(machine);
            }
            Step::Switch => self.has_switched = true,
            Step::Upload(_) | Step::DropFallback(_) | Step::RecordBootstrap => {}
            Step::RemoveMember(_) | Step::UpdateMember(_) => {}
            Step::ReadLog(_) | Step::Restore(_) => {}
        }
    }

    fn note_start(&mut self, machine: usize) {
        self.started.insert(machine);
        self.forced.take_if(|forced| *forced == machine);
    }
}

/// One change. Each is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Copy the binary beside the installed one, and check that it runs.
    Upload(usize),
    /// Install the user, the unit, the binary and the files, without restarting the member.
    Deliver(usize),
    /// Stop the member if it runs, and start it, without waiting until it serves.
    Start(usize),
    /// Stop the member, reboot its machine, and wait until that is back and has started the member.
    Reboot(usize),
    /// Start these empty members of a new cluster together.
    Bootstrap(Vec<usize>),
    /// Set `ETCD_INITIAL_CLUSTER_STATE=existing` in the cluster directory, so that no member bootstraps
    /// again.
    RecordBootstrap,
    /// Delete the previous settings and binary.
    DropFallback(usize),
    /// Put the previous settings and binary back, and start the member.
    RollBack(usize),
    /// Have the cluster add a member with the machine's peer URLs.
    AddMember(usize),
    /// Have the cluster remove this member.
    RemoveMember(Entry),
    /// Have the cluster list the machine's member at the machine's peer URLs.
    UpdateMember(usize),
    /// Stop the service, and keep it from starting at boot. On kubeadm's node, also stop the control plane
    /// until the member's next start.
    Halt(usize),
    /// Stop and disable the service, and rename the data.
    SetAside(usize),
    /// Read the position of a halted member's last log entry.
    ReadLog(usize),
    /// Start a halted member once with `--force-new-cluster`.
    Force(usize),
    /// Replace a halted member's data by the snapshot's.
    Restore(usize),
    /// Record that a recovery has left no machine with the old cluster's data in place.
    Switch,
}

impl Step {
    /// Returns the machine of a step that is for exactly one.
    pub(super) fn machine(&self) -> Option<usize> {
        use Step::*;
        match *self {
            Upload(at) | Deliver(at) | Start(at) | Reboot(at) | DropFallback(at) | RollBack(at) => Some(at),
            AddMember(at) | UpdateMember(at) | Halt(at) | SetAside(at) => Some(at),
            ReadLog(at) | Force(at) | Restore(at) => Some(at),
            Bootstrap(_) | RecordBootstrap | RemoveMember(_) | Switch => None,
        }
    }
}

/// What a run does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Do(Step),
    /// Pause, and observe again. The text says what the run is waiting for.
    Wait(String),
    /// End, because continuing is not safe or not possible. The text has the cause and the remedy.
    Refuse(String),
    /// End. Each text names something that still differs from the cluster directory, and its remedy.
    Done(Vec<String>),
}

impl World {
    /// Returns the states of the reachable machines.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &HostState> {
        self.machines.iter().filter_map(Machine::host)
    }

    /// Returns the command that shows a member's log on its host, in quotes.
    pub(super) fn log_command(&self) -> &'static str {
        match self.has_static_pods {
            true => "'tail /var/log/pods/kube-system_etcd-*/etcd/*.log'",
            false => "'journalctl -u kelson'",
        }
    }

    /// Returns why the run must not continue, if it would undo a change.
    pub(super) fn refusal_of_outdated_directory(&self) -> Option<String> {
        let change = self.undone_change.as_ref()?;
        // The cluster directory does not have the new addresses, so `pull` would not find those machines.
        let moved_machines = self.machines.iter().filter(|machine| machine.has_moved);
        let addresses: String = moved_machines.flat_map(|machine| [" ", &machine.address]).collect();
        let directory = &self.directory;
        Some(format!(
            "this cluster directory is an outdated copy: {change}. Run 'kelson cluster pull \
             {directory}{addresses}', and then run this command again"
        ))
    }

    /// Returns the report with the newest member list among the reachable machines. That list may be outdated
    /// while none of their members serves.
    pub(super) fn newest_view(&self) -> Option<&View> {
        let views = self.hosts().filter_map(|host| Some((host.is_serving(), host.view.as_ref()?)));
        views.max_by_key(|(is_serving, view)| (*is_serving, view.applied_index)).map(|(_, view)| view)
    }

    /// Returns the reports of all members that serve, whether or not their machines are reachable.
    pub(super) fn serving_views(&self) -> impl Iterator<Item = &View> {
        self.machines.iter().filter_map(Machine::serving_view)
    }
}

impl Machine {
    /// Returns the machine's state, if it has responded and is this member's.
    pub(super) fn host(&self) -> Option<&HostState> {
        match &self.reach {
            Reach::Reachable(host) => Some(host),
            Reach::Unreachable(_) | Reach::Foreign(_) => None,
        }
    }

    /// Whether the machine is reachable, and its member serves.
    pub(super) fn is_serving(&self) -> bool {
        self.host().is_some_and(HostState::is_serving)
    }

    /// Returns the ids that its member reports, or else those of its data.
    pub(super) fn identity(&self) -> Option<&Identity> {
        self.host()?.identity()
    }

    /// Whether `entry` has one of the machine's peer URLs.
    pub(super) fn is_at(&self, entry: &Entry) -> bool {
        entry.peer_urls.iter().any(|url| self.peer_urls.contains(url))
    }

    /// Returns the member's report if it serves, whether or not its machine has responded.
    pub(super) fn serving_view(&self) -> Option<&View> {
        match self.host() {
            Some(host) if host.is_serving() => host.view.as_ref(),
            Some(_) => None,
            None => self.direct_report.as_ref(),
        }
    }
}

impl HostState {
    pub(super) fn is_running(&self) -> bool {
        self.condition != Condition::Stopped
    }

    pub(super) fn is_serving(&self) -> bool {
        self.condition == Condition::Serving
    }

    /// Whether the member runs without serving, and may yet become healthy by itself.
    pub(super) fn is_in_transition(&self) -> bool {
        self.is_running() && !self.is_serving() && !self.is_settled && self.failure.is_none()
    }

    /// Whether the member serves, or may serve clients without responding to the workstation. A silent member
    /// without data counts only once its condition has settled. Such a member may be serving from deleted
    /// files, but usually systemd has just restarted it, and it will exit again.
    pub(super) fn may_be_serving(&self) -> bool {
        match self.condition {
            Condition::Serving => true,
            Condition::Unknown(_) => self.data != Data::None || self.is_settled,
            Condition::Stopped | Condition::NotServing(_) => false,
        }
    }

    /// Whether the member runs, and has not responded for some time.
    pub(super) fn is_hung(&self) -> bool {
        matches!(self.condition, Condition::Unknown(_)) && self.is_settled
    }

    /// Whether the machine has data, a process or an enabled service.
    pub(super) fn is_in_use(&self) -> bool {
        self.data != Data::None || self.is_running() || self.is_enabled
    }

    /// Whether the member is stopped, and has learned of its removal.
    pub(super) fn is_retired(&self) -> bool {
        self.was_removed && !self.is_running()
    }

    /// Whether the machine's process may hold the last copy of its data.
    pub(super) fn has_missing_files(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.has_missing_files)
    }

    /// Returns the ids that its member reports, or else those of its data.
    pub(super) fn identity(&self) -> Option<&Identity> {
        match (&self.view, &self.data) {
            (Some(View { identity, .. }), _) | (None, Data::Of(identity)) => Some(identity),
            (None, Data::None | Data::Incomplete) => None,
        }
    }
}

impl View {
    pub(super) fn voters(&self) -> impl Iterator<Item = &Entry> + Clone {
        self.members.iter().filter(|entry| entry.suffrage == Suffrage::Voter)
    }

    /// Whether the list has the member whose data has `identity`.
    pub(super) fn lists(&self, identity: &Identity) -> bool {
        identity.cluster_id == self.identity.cluster_id
            && self.members.iter().any(|entry| entry.id == identity.member_id)
    }
}

impl Entry {
    /// Returns the entry of a voter whose id is not known.
    pub(super) fn voter(name: &str, peer_url: &str) -> Self {
        let (name, peer_urls) = (name.to_owned(), vec![peer_url.to_owned()]);
        Self { id: String::new(), name, peer_urls, suffrage: Suffrage::Voter, is_connected: false }
    }

    /// Returns the member's name, or else its id.
    pub(super) fn label(&self) -> &str {
        if self.name.is_empty() { &self.id } else { &self.name }
    }
}
