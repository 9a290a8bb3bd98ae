//! [`Situation`]: the inputs of a decision, and how the machines relate to the cluster's member list.

use crate::cluster::world::{Data, Entry, Goal, HostState, Intent, Machine, Recovery, RunState, View, World};

/// The inputs of one decision.
pub(super) struct Situation<'a> {
    pub world: &'a World,
    pub goal: &'a Goal,
    pub run_state: &'a RunState,
    /// The report of the serving member that has applied most. Its member list is current. `None` if no
    /// member serves.
    pub serving_view: Option<&'a View>,
}

/// A machine that is reachable over SSH, with its index in [`World::machines`] and its observed state.
#[derive(Clone, Copy)]
pub(super) struct Reachable<'a> {
    pub index: usize,
    pub machine: &'a Machine,
    pub host: &'a HostState,
}

/// How a machine and its data relate to the cluster's member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// The machine has the data of a listed member. While no member is healthy, there is no current list, so
    /// any complete data counts unless its member is known to be removed.
    Member,
    /// The cluster lists a member at this address that has never started, and the machine is empty.
    Unstarted,
    /// The member's data is missing, incomplete or that of another member, so the member must not start.
    DataLost,
    /// The cluster lists no member for this machine.
    NotListed,
}

impl<'a> Situation<'a> {
    pub(super) fn new(world: &'a World, goal: &'a Goal, run_state: &'a RunState) -> Self {
        let serving_view = world.newest_view().filter(|_| world.hosts().any(HostState::is_serving));
        Self { world, goal, run_state, serving_view }
    }

    /// Returns the reachable machines.
    pub(super) fn reachable(&self) -> impl Iterator<Item = Reachable<'a>> + Clone + use<'a> {
        let machines = self.world.machines.iter().enumerate();
        machines.filter_map(|(index, machine)| Some(Reachable { index, machine, host: machine.host()? }))
    }

    /// Returns the reachable machines that this run makes match the cluster directory.
    pub(super) fn managed(&self) -> impl Iterator<Item = Reachable<'a>> + Clone + use<'a> {
        self.reachable().filter(|reachable| reachable.machine.intent.is_managed())
    }

    /// Returns the run's `restore` or `recover`, until
    /// [`Step::Switch`](crate::cluster::world::Step::Switch) has ended its first half.
    pub(super) fn pending_recovery(&self) -> Option<&'a Recovery> {
        self.goal.recovery.as_ref().filter(|_| !self.run_state.has_switched)
    }

    /// Whether the command adds, replaces or removes a member.
    pub(super) fn changes_members(&self) -> bool {
        let is_change =
            |machine: &Machine| matches!(machine.intent, Intent::Join | Intent::Replace | Intent::Leave);
        self.world.machines.iter().any(is_change) || !self.goal.excluded_members.is_empty()
    }

    /// Whether the cluster lists the member of `machine` at another address than the machine has.
    pub(super) fn is_listed_elsewhere(&self, machine: &Machine) -> bool {
        let entry = self
            .world
            .newest_view()
            .and_then(|view| view.members.iter().find(|entry| has_data_of(machine, view, entry)));
        entry.is_some_and(|entry| !machine.is_at(entry))
    }

    /// Returns the entry of `view` for `machine`. The entry is found by the machine's peer URL, or else by
    /// the ids in the machine's data.
    pub(super) fn entry_in(view: &'a View, machine: &Machine) -> Option<&'a Entry> {
        let entry = view.members.iter().find(|entry| machine.is_at(entry));
        entry.or_else(|| view.members.iter().find(|entry| has_data_of(machine, view, entry)))
    }

    /// Returns the current entry for `machine`.
    pub(super) fn entry(&self, machine: &Machine) -> Option<&'a Entry> {
        Self::entry_in(self.serving_view?, machine)
    }

    /// Whether the cluster directory has the member `entry` of `view`.
    pub(super) fn is_in_directory(&self, view: &'a View, entry: &Entry) -> bool {
        let mut staying_machines =
            self.world.machines.iter().filter(|machine| machine.intent != Intent::Leave);
        staying_machines.any(|machine| Self::entry_in(view, machine).is_some_and(|own| own.id == entry.id))
    }

    /// Whether the command removes the member `entry`, or excludes it with `--without`.
    pub(super) fn is_excluded(&self, entry: &Entry) -> bool {
        self.world.machines.iter().any(|machine| machine.intent == Intent::Leave && machine.is_at(entry))
            || self.goal.excluded_members.iter().any(|word| word == entry.label())
    }

    /// Compares a machine's data with the current member list.
    pub(super) fn standing(&self, Reachable { machine, host, .. }: Reachable<'_>) -> Standing {
        let Some(view) = self.serving_view else {
            // During a recovery, a member that was left out may still report the old cluster's list.
            let is_unlisted = |identity| {
                self.goal.recovery.is_none() && self.world.serving_views().any(|view| !view.lists(identity))
            };
            return match host.identity() {
                None => Standing::DataLost,
                // Several such members could form a second cluster while the first one is down or out of
                // reach.
                Some(identity) if host.is_retired() || is_unlisted(identity) => Standing::NotListed,
                Some(_) => Standing::Member,
            };
        };
        match Self::entry_in(view, machine) {
            None => Standing::NotListed,
            Some(entry) if has_data_of(machine, view, entry) => Standing::Member,
            // Only a member that has never started may start empty, and such a member has no name yet. Any
            // other member has forgotten its vote, and could vote twice in one term.
            Some(entry) if entry.name.is_empty() && host.data == Data::None => Standing::Unstarted,
            Some(_) => Standing::DataLost,
        }
    }

    /// Returns what to run once the cause of a finding about `machine` is gone. A command for one member is
    /// not repeated for the sake of another.
    pub(super) fn retry(&self, machine: &Machine) -> String {
        match machine.intent == Intent::Keep && self.changes_members() {
            true => self.command("apply", ""),
            false => "the command again".to_owned(),
        }
    }

    /// Returns the quoted command line of the subcommand `verb`, with `operands` after the cluster directory.
    pub(super) fn command(&self, verb: &str, operands: &str) -> String {
        let line = format!("kelson cluster {verb} {} {operands}", self.world.directory);
        format!("'{}'", line.trim_end())
    }
}

/// Returns the names of the members of `machines`, with `separator` between them.
pub(super) fn names<'a>(machines: impl IntoIterator<Item = Reachable<'a>>, separator: &str) -> String {
    let names: Vec<_> = machines.into_iter().map(|reachable| reachable.machine.name.as_str()).collect();
    names.join(separator)
}

/// Whether `machine` has the data of the member `entry`, in the cluster that `view` describes.
fn has_data_of(machine: &Machine, view: &View, entry: &Entry) -> bool {
    machine.identity().is_some_and(|identity| {
        identity.cluster_id == view.identity.cluster_id && identity.member_id == entry.id
    })
}
