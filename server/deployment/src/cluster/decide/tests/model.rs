//! [`Model`]: machines and members as they really are, of which `decide` sees only what a run could observe.

use crate::cluster::world::{
    ApiServer, Condition, Data, Difference, Entry, Fallback, HostState, Identity, Intent, Machine, Reach,
    Role, RunState, Suffrage, View, World,
};
use crate::setup::trust_log::{Change, Log};

/// The version of the settings with which every member exits.
pub(super) const BAD_VERSION: u32 = 666;

/// How many ticks a kube-apiserver needs to become ready once its member serves.
const API_SERVER_TICKS: u32 = 3;
/// After how many such ticks it counts as down.
const API_SERVER_TICKS_MAX: u32 = 8;

/// The kube-apiserver beside a member in a static pod.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ControlPlane {
    /// The history that it has cached, while it runs.
    pub cache: Option<usize>,
    /// The ticks for which its member has served since that member's start.
    pub ticks: u32,
    /// Whether it never recovers from a restart of its member.
    pub is_fragile: bool,
    pub is_broken: bool,
}

/// What is wrong with a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Fault {
    #[default]
    None,
    /// It has no power.
    Off,
    /// Its member runs, and ssh fails.
    NoLogin,
    /// Its member's process is suspended.
    Frozen,
    /// Its member serves, and gives this program no report.
    Mute,
    /// It belongs to somebody else.
    Foreign,
    /// Its member exits at every start on its present data, whatever its settings are.
    Corrupt,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub version: u32,
    /// `ETCD_INITIAL_CLUSTER_STATE=new`.
    pub bootstraps: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Disk {
    /// An index into [`Model::histories`].
    pub history: usize,
    pub member_id: String,
    /// The index of its last log entry.
    pub log: u64,
    /// Whether its member has learned of its removal.
    pub was_removed: bool,
    /// Whether it is a copy that the peers have seen a later state of, so that its member only waits.
    pub is_old_copy: bool,
}

impl Disk {
    pub(super) fn new(history: usize, member_id: String) -> Self {
        Self { history, member_id, log: 0, was_removed: false, is_old_copy: false }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Computer {
    pub role: Role,
    pub fault: Fault,
    pub is_in_directory: bool,
    /// Whether the directory has ever had it.
    pub is_known: bool,
    /// The machines that its installed settings list.
    pub listed: Vec<usize>,
    pub has_binary: bool,
    pub installed: Option<Settings>,
    /// The changes that have been delivered to it.
    pub trust_log: Log,
    /// Every version of the settings that it has had and lost to another.
    pub replaced_versions: Vec<u32>,
    pub former: Option<Settings>,
    pub running: Option<Settings>,
    pub is_enabled: bool,
    pub disk: Option<Disk>,
    /// The ticks since it has last served or started.
    pub idle_ticks: u32,
    /// `None` under systemd.
    pub control_plane: Option<ControlPlane>,
}

/// One cluster. A restore and a forced start each begin another.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub cluster_id: String,
    pub members: Vec<Entry>,
    /// The index of the last acknowledged write; 0 if it has never had a quorum.
    pub committed: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub computers: Vec<Computer>,
    pub histories: Vec<History>,
    /// What the directory has.
    pub wanted: Settings,
    /// The directory's log.
    pub trust_log: Log,
    /// The machines to which the present command delivers the settings, although they have some.
    pub recipients: Vec<usize>,
    /// The machines that become recipients once they have no data, because their members are re-created.
    pub recreated: Vec<usize>,
    pub next_id: u32,
}

pub(super) fn url(machine: usize) -> String {
    format!("https://m{machine}:2380")
}

impl Model {
    /// Returns bare machines with `roles`, and one more that the directory lacks.
    pub(super) fn new(roles: &[Role]) -> Self {
        let bare = |(index, role): (usize, &Role)| Computer {
            role: *role,
            is_in_directory: index < roles.len(),
            is_known: index < roles.len(),
            ..Computer::default()
        };
        Self {
            computers: roles.iter().chain(&[Role::Voter]).enumerate().map(bare).collect(),

            wanted: Settings { version: 1, bootstraps: true },
            recipients: (0..=roles.len()).collect(),
            ..Self::default()
        }
    }

    pub(super) fn new_entry(&mut self, machine: usize, suffrage: Suffrage) -> Entry {
        self.next_id += 1;
        Entry { id: format!("{:x}", self.next_id), suffrage, ..Entry::voter("", &url(machine)) }
    }

    /// Begins a history of the voters among `machines`, and returns its index.
    pub(super) fn begin_history(&mut self, cluster_id: &str, mut machines: Vec<usize>) -> usize {
        machines.retain(|index| {
            self.computers[*index].role != Role::Replica && self.computers[*index].is_in_directory
        });
        let members = machines.into_iter().map(|index| self.new_entry(index, Suffrage::Voter)).collect();
        self.histories.push(History { cluster_id: cluster_id.to_owned(), members, committed: 0 });
        self.histories.len() - 1
    }

    /// Returns the history and the entry of the member whose data `machine` has, if that is still listed.
    pub(super) fn membership(&self, machine: usize) -> Option<(usize, &Entry)> {
        let disk = self.computers[machine].disk.as_ref()?;
        let entry = self.histories[disk.history].members.iter().find(|entry| entry.id == disk.member_id)?;
        Some((disk.history, entry))
    }

    fn is_up(&self, machine: usize) -> bool {
        self.computers[machine].running.is_some()
            && self.computers[machine].fault != Fault::Frozen
            && !self.is_old_copy(machine)
    }

    pub(super) fn is_old_copy(&self, machine: usize) -> bool {
        self.computers[machine].disk.as_ref().is_some_and(|disk| disk.is_old_copy)
    }

    /// Whether more than half of the voters of `history` are on machines that `counts`.
    pub(super) fn is_majority(&self, history: usize, counts: impl Fn(usize) -> bool) -> bool {
        let votes = |index: &usize| {
            self.membership(*index)
                .is_some_and(|(of, entry)| of == history && entry.suffrage == Suffrage::Voter)
        };
        2 * (0..self.computers.len()).filter(votes).filter(|index| counts(*index)).count()
            > self.voter_count(history)
    }

    pub(super) fn voter_count(&self, history: usize) -> usize {
        self.histories[history].members.iter().filter(|entry| entry.suffrage == Suffrage::Voter).count()
    }

    /// Whether `history` has begun with a forced start, and still has no other member.
    pub(super) fn is_forced(&self, history: usize) -> bool {
        let History { cluster_id, members, .. } = &self.histories[history];
        members.len() == 1
            && self.histories[..history].iter().any(|earlier| earlier.cluster_id == *cluster_id)
    }

    /// Returns the histories that have a quorum.
    pub(super) fn live(&self) -> Vec<usize> {
        (0..self.histories.len())
            .filter(|history| self.is_majority(*history, |index| self.is_up(index)))
            .collect()
    }

    pub(super) fn serves(&self, machine: usize) -> bool {
        let is_live =
            |(history, entry): (usize, &Entry)| self.live().contains(&history) && !entry.name.is_empty();
        self.is_up(machine) && self.membership(machine).is_some_and(is_live)
    }

    /// Lets time pass: members exit, get their ids, catch up, and acknowledge a write.
    pub(super) fn tick(&mut self) {
        for machine in 0..self.computers.len() {
            let computer = &self.computers[machine];
            match (computer.running, &computer.disk) {
                _ if !self.is_up(machine) => {}
                (Some(settings), _)
                    if settings.version == BAD_VERSION || computer.fault == Fault::Corrupt =>
                {
                    self.computers[machine].running = None
                }
                (Some(settings), None) => self.enter(machine, settings),
                _ if self.membership(machine).is_none() => {
                    self.computers[machine].running = None;
                    self.computers[machine].disk.as_mut().unwrap().was_removed = true;
                }
                _ => {}
            }
        }
        for history in self.live() {
            self.histories[history].committed += 1;
            for machine in 0..self.computers.len() {
                if self.is_old_copy(machine) {
                    self.computers[machine].running = None;
                } else if self.is_up(machine) && self.membership(machine).is_some_and(|(of, _)| of == history)
                {
                    let (disk, history) =
                        (self.computers[machine].disk.as_mut().unwrap(), &mut self.histories[history]);
                    let entry = history.members.iter_mut().find(|entry| entry.id == disk.member_id).unwrap();
                    (disk.log, entry.name) = (history.committed, format!("m{machine}"));
                    if entry.suffrage == Suffrage::Joining {
                        entry.suffrage = Suffrage::Voter;
                    }
                }
            }
        }
        for machine in 0..self.computers.len() {
            let is_well = self.serves(machine) && self.computers[machine].fault != Fault::Mute;
            let served =
                self.membership(machine).filter(|_| self.serves(machine)).map(|(history, _)| history);
            let computer = &mut self.computers[machine];
            computer.idle_ticks = if is_well { 0 } else { computer.idle_ticks + 1 };
            if let (Some(plane), Some(history)) = (&mut computer.control_plane, served) {
                plane.ticks += 1;
                let cache = *plane.cache.get_or_insert(history);
                assert_eq!(cache, history, "the control plane of m{machine} has a cache of replaced data");
            }
        }
    }

    /// Whether the kube-apiserver of `machine` is ready.
    pub(super) fn has_api(&self, machine: usize) -> bool {
        let plane = self.computers[machine].control_plane;
        self.serves(machine) && plane.is_some_and(|plane| plane.ticks >= API_SERVER_TICKS && !plane.is_broken)
    }

    /// An empty member takes an id that has never served, or exits.
    fn enter(&mut self, machine: usize, settings: Settings) {
        let history = match settings.bootstraps {
            true if self.computers.iter().all(|computer| computer.disk.is_none()) => {
                Some(self.begin_history("founded", (0..self.computers.len()).collect()))
            }
            true => self.histories.iter().rposition(|history| history.cluster_id == "founded"),
            false => self.live().pop(),
        };
        let entry = history.and_then(|history| {
            let mut members = self.histories[history].members.iter();
            Some((
                history,
                members.find(|entry| entry.peer_urls == [url(machine)] && entry.name.is_empty())?.id.clone(),
            ))
        });
        match entry {
            Some((history, member_id)) => self.computers[machine].disk = Some(Disk::new(history, member_id)),
            None => self.computers[machine].running = None,
        }
    }

    /// Makes a recipient of each machine whose member is re-created, and has no data any more.
    pub(super) fn begin_recreations(&mut self) {
        let is_empty =
            |index: &usize| self.computers[*index].disk.is_none() && self.computers[*index].running.is_none();
        let (empty, others): (Vec<_>, Vec<_>) = self.recreated.iter().copied().partition(is_empty);
        self.recipients.extend(empty);
        self.recreated = others;
    }

    /// Returns the revocations that the directory or a machine with `intents` records.
    fn known_revocations(&self, intents: &[(usize, Intent)]) -> Log {
        let mut revocations = self.trust_log.revocations();
        for (index, intent) in intents {
            if self.responds(*index) && *intent != Intent::Leave {
                revocations.merge(&self.computers[*index].trust_log.revocations());
            }
        }
        revocations
    }

    /// Checks that no member of a command with `intents` accepts a revoked client. A member accepts each
    /// client whose revocation its own machine lacks.
    pub(super) fn assert_no_revoked_client_is_accepted(&self, intents: &[(usize, Intent)]) {
        let revocations = self.known_revocations(intents);
        for (index, _) in intents.iter().filter(|(_, intent)| intent.is_managed()) {
            let accepted = revocations.without(&self.computers[*index].trust_log);
            assert!(
                accepted.is_empty() || !self.serves(*index),
                "m{index} accepts a revoked client: {accepted:?}"
            );
        }
    }

    /// Returns the settings that the present command gives `machine`.
    pub(super) fn target(&self, machine: usize) -> Settings {
        match self.computers[machine].installed {
            Some(own) if !self.recipients.contains(&machine) => {
                Settings { bootstraps: own.bootstraps && self.wanted.bootstraps, ..own }
            }
            _ => self.wanted,
        }
    }

    /// Returns the lines of the directory's log that the present command delivers to `machine`, and that it
    /// lacks.
    pub(super) fn undelivered_lines(&self, machine: usize) -> Log {
        let computer = &self.computers[machine];
        let gets_everything = self.recipients.contains(&machine) || computer.installed.is_none();
        let lines = self.trust_log.without(&computer.trust_log);
        let gets_revocations = self.trust_log.extends_revocations_of(&computer.trust_log);
        lines.only(|change| match change {
            Change::Member { .. } => true,
            Change::Revoked { .. } => gets_everything || gets_revocations,
            _ => gets_everything,
        })
    }

    pub(super) fn responds(&self, machine: usize) -> bool {
        ![Fault::Off, Fault::NoLogin, Fault::Foreign].contains(&self.computers[machine].fault)
    }

    /// Returns a logged change that a run with `intents` would undo. The `set` lines stand in for the record
    /// of deployments, which `deployments/tests.rs` covers.
    fn undone_change(&self, intents: &[(usize, Intent)]) -> Option<String> {
        let reachable =
            intents.iter().filter(|(index, intent)| self.responds(*index) && *intent != Intent::Leave);
        let delivers_settings = reachable.clone().any(|(index, intent)| {
            let is_recreated = self.recreated.contains(index) && !self.serves(*index);
            intent.is_managed()
                && (is_recreated
                    || self.recipients.contains(index)
                    || self.computers[*index].installed.is_none())
        });
        reachable.map(|(index, _)| &self.computers[*index]).find_map(|computer| {
            let missed = self.trust_log.missed(&computer.trust_log);
            let mut changes = missed.changes();
            let undone = changes.find(|change| match *change {
                Change::Member { name, peer_url } => {
                    let stays = |(index, intent): &(usize, Intent)| {
                        format!("m{index}") == name && *intent != Intent::Leave
                    };
                    intents.iter().any(stays) != peer_url.is_some()
                        && computer.trust_log.last_place_of(name) == Some(peer_url)
                }
                Change::Revoked { .. } => delivers_settings,
                _ => {
                    delivers_settings
                        && computer.installed.is_some_and(|own| own.version != self.wanted.version)
                }
            });
            undone.map(|change| change.to_string())
        })
    }

    /// Returns what a run sees. `intents` pairs each of its machines with an index into [`Self::computers`].
    pub(super) fn observe(&self, intents: &[(usize, Intent)], run_state: &RunState) -> World {
        let revocations = self.known_revocations(intents);
        let machine = |(position, &(index, intent)): (usize, &(usize, Intent))| {
            let mut host = self.host(index, run_state.started.contains(&position));
            host.failure_with_change =
                run_state.rolled_back.contains(&position).then(|| "has failed".to_owned());
            host.accepted_revoked_client =
                revocations.client_not_revoked_in(&self.computers[index].trust_log);
            let is_sighted = self.computers[index].fault == Fault::NoLogin && host.is_serving();
            Machine {
                name: format!("m{index}"),
                address: format!("m{index}"),
                peer_urls: vec![url(index)],
                role: self.computers[index].role,
                intent,
                has_moved: false,
                direct_report: if is_sighted { host.view.clone() } else { None },
                reach: match self.computers[index].fault {
                    Fault::Off | Fault::NoLogin => Reach::Unreachable("no route".to_owned()),
                    Fault::Foreign => Reach::Foreign("another cluster".to_owned()),
                    _ => Reach::Reachable(Box::new(host)),
                },
            }
        };
        World {
            directory: "DIR".to_owned(),
            has_static_pods: self.computers[0].control_plane.is_some(),
            lacks_bootstrap_record: self.wanted.bootstraps,
            undone_change: self.undone_change(intents),
            removed_members: self.trust_log.removed_members(),
            machines: intents.iter().enumerate().map(machine).collect(),
            ..World::default()
        }
    }

    fn host(&self, machine: usize, was_started: bool) -> HostState {
        let computer = &self.computers[machine];
        let identity = computer.disk.as_ref().map(|disk| Identity {
            cluster_id: self.histories[disk.history].cluster_id.clone(),
            member_id: disk.member_id.clone(),
        });
        let condition = match computer.fault {
            _ if computer.running.is_none() => Condition::Stopped,
            Fault::Frozen | Fault::Mute => Condition::Unknown("no response".to_owned()),
            _ if self.serves(machine) => Condition::Serving,
            _ => Condition::NotServing("no quorum".to_owned()),
        };
        let has_report =
            matches!(condition, Condition::Serving | Condition::NotServing(_)) && !self.is_old_copy(machine);
        let has_failed = was_started && (computer.running.is_none() || computer.idle_ticks > 8);
        let runs_other = |settings: Option<Settings>| {
            computer
                .running
                .is_some_and(|running| Some(running.version) != settings.map(|settings| settings.version))
        };
        let new_version = |old: Option<Settings>, new: Settings| {
            let [from, to] = [old?, new].map(|settings| settings.version.to_string());
            (from != to).then(|| Difference::Variable { name: "VERSION".to_owned(), from, to })
        };
        let file = |path: &str, is_outdated: bool| is_outdated.then(|| Difference::File(path.to_owned()));
        let (target, lines) = (self.target(machine), self.undelivered_lines(machine));
        let binary = (!computer.has_binary).then_some(Difference::Binary);
        let outdated = [
            binary.clone(),
            file("kelson.env", computer.installed != Some(target)),
            file("client-ca.crl", !lines.revocations().is_empty()),
            file("trust.log", !lines.is_empty()),
            new_version(computer.installed, target),
        ];
        let restart_reasons = [binary, new_version(computer.running, self.wanted)];
        let may_restart = self.recipients.contains(&machine) && computer.running.is_some();
        let is_recreated_anew = self.recreated.contains(&machine) && computer.installed != Some(self.wanted);
        HostState {
            is_old_copy: self.is_old_copy(machine) && matches!(condition, Condition::NotServing(_)),
            view: identity.clone().filter(|_| has_report).and_then(|identity| self.view(machine, identity)),
            data: identity.map_or(Data::None, Data::Of),
            condition,
            is_settled: computer.idle_ticks > 2,
            failure: has_failed.then(|| "has failed".to_owned()),
            was_removed: computer.disk.as_ref().is_some_and(|disk| disk.was_removed),
            was_installed: computer.installed.is_some(),
            is_enabled: computer.is_enabled,
            has_bootstrap_record: self.wanted.bootstraps
                && computer.installed.is_some_and(|settings| !settings.bootstraps),
            unknown_peers: computer
                .listed
                .iter()
                .filter(|index| !self.computers[**index].is_known)
                .map(|index| Entry::voter(&format!("m{index}"), &url(*index)))
                .collect(),
            api_server: match computer
                .control_plane
                .filter(|_| computer.running.is_some() && !self.has_api(machine))
            {
                None => ApiServer::Unquestioned,
                Some(plane) if plane.ticks < API_SERVER_TICKS_MAX => ApiServer::Starting,
                Some(_) => ApiServer::Down,
            },
            needs_upload: !computer.has_binary,
            outdated: outdated.into_iter().flatten().collect(),
            outdated_after_recreation: file("kelson.env", is_recreated_anew).into_iter().collect(),
            restart_reasons: restart_reasons.into_iter().flatten().filter(|_| may_restart).collect(),
            fallback: match computer.former {
                None => Fallback::None,
                Some(_) if computer.running.is_some() && !runs_other(computer.installed) => {
                    Fallback::Superseded
                }
                Some(_) => Fallback::Needed,
            },
            ..HostState::default()
        }
    }

    /// A member gives a report once it has been part of a quorum. The serving voter with the lowest index
    /// leads.
    fn view(&self, machine: usize, identity: Identity) -> Option<View> {
        let (history, _) = self.membership(machine).filter(|(_, entry)| !entry.name.is_empty())?;
        let peers = || {
            (0..self.computers.len())
                .filter(|index| self.is_up(*index))
                .filter_map(|index| Some((index, self.membership(index)?)))
        };
        let mut members = self.histories[history].members.clone();
        for entry in &mut members {
            entry.is_connected = peers().any(|(_, (of, peer))| of == history && peer.id == entry.id);
        }
        let leader = peers().find(|(index, (of, entry))| {
            *of == history && entry.suffrage == Suffrage::Voter && self.serves(*index)
        });
        let (is_leader, applied_index) =
            (leader.is_some_and(|(index, _)| index == machine), self.computers[machine].disk.as_ref()?.log);
        let (version, build) = ("7.9.0".to_owned(), "release build".to_owned());
        Some(View { identity, version, build, is_leader, applied_index, members, ..View::default() })
    }
}
