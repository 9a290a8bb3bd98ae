//! Finds the cluster's members among those that the machines, the members and the directory know.

use std::collections::{BTreeMap, BTreeSet};

use super::source::{Installation, Source, newest};
use crate::setup::environment::{INITIAL_CLUSTER, listed_peers};
use crate::setup::settings::{self, STATIC_POD};
use crate::setup::trust_log::Change;

/// The first peer URL of each member, by its name.
pub(super) type Roster = BTreeMap<String, String>;

/// A member list that a member has reported.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Listing {
    /// The first peer URL of each member that has a name, by that name.
    pub members: BTreeMap<String, String>,
    /// The names of the members that do not vote.
    pub replicas: BTreeSet<String>,
    /// Whether the reporting member serves, so that the list is current.
    pub is_current: bool,
}

/// Returns the members that the directory is to have. `members_before_pull` are those that it has.
///
/// A member that a recovery has left out, or that is about to be added, stays among them. Only then can it be
/// replaced, added or removed.
pub(super) fn of(
    members_before_pull: &BTreeMap<String, Source>,
    machines: &[Installation],
    listing: Option<&Listing>,
) -> Roster {
    let is_current = listing.is_some_and(|listing| listing.is_current);
    let mut roster = Roster::new();
    // Each source overrules those before it.
    let listers = machines.iter().filter(|machine| !is_current || !has_only_kubeadms_list(machine));
    for (name, peer_url) in usual_list(listers) {
        // Nothing updates the lists of a cluster that is managed by hand, so they can name former members.
        if !is_current || members_before_pull.contains_key(name) {
            enter(&mut roster, name, peer_url);
        }
    }
    if !is_current {
        for machine in machines.iter().filter(|machine| machine.cluster_id.is_some()) {
            enter(&mut roster, machine.name(), &machine.peer_url());
        }
        enter_listed(&mut roster, listing, machines);
    }
    let former = members_before_pull.values().max_by_key(|source| source.log.len());
    let logs = machines.iter().map(|machine| &machine.source).chain(former);
    for change in logs.flat_map(|source| source.log.changes()) {
        let Change::Member { name, .. } = change else {
            continue;
        };
        match newest(change, former, machines).and_then(|source| source.log.last_place_of(name)?) {
            Some(peer_url) => enter(&mut roster, name, peer_url),
            None => {
                roster.remove(name);
            }
        }
    }
    if is_current {
        enter_listed(&mut roster, listing, machines);
    }
    roster
}

/// Whether the machine's list is that of its manifest, which names the members at the time when it joined.
fn has_only_kubeadms_list(machine: &Installation) -> bool {
    machine.source.settings.contains_key(STATIC_POD)
        && !settings::variables_in(&machine.source.files).contains_key(INITIAL_CLUSTER)
}

/// Enters the members of `listing`.
fn enter_listed(roster: &mut Roster, listing: Option<&Listing>, machines: &[Installation]) {
    for (name, listed_url) in listing.iter().flat_map(|listing| &listing.members) {
        // During `recover` at new addresses, the machine has the new one before the cluster lists it.
        let mut own_machines =
            machines.iter().filter(|machine| machine.name() == name && machine.cluster_id.is_some());
        let machine = own_machines
            .clone()
            .find(|machine| machine.is_of(name, listed_url))
            .or_else(|| own_machines.next());
        enter(roster, name, &machine.map_or_else(|| listed_url.clone(), Installation::peer_url));
    }
}

/// Enters a member in place of any other at its URL.
fn enter(roster: &mut Roster, name: &str, peer_url: &str) {
    roster.retain(|_, other_url| other_url != peer_url);
    roster.insert(name.to_owned(), peer_url.to_owned());
}

/// Returns the `ETCD_INITIAL_CLUSTER` that most machines have. Those with data count first, because the
/// machine of a removed member keeps an old list.
fn usual_list<'a>(machines: impl Iterator<Item = &'a Installation>) -> BTreeMap<&'a str, &'a str> {
    let mut votes = BTreeMap::<_, (usize, usize)>::new();
    for machine in machines {
        let mut list = BTreeMap::new();
        for (name, peer_url) in listed_peers(&machine.source.settings) {
            // Of a member's several URLs, the first in their order stands for it.
            let first_url = list.entry(name).or_insert(peer_url);
            *first_url = peer_url.min(first_url);
        }
        let (with_data, all) = votes.entry(list).or_default();
        *with_data += usize::from(machine.cluster_id.is_some());
        *all += 1;
    }
    votes.into_iter().max_by_key(|(_, count)| *count).map(|(list, _)| list).unwrap_or_default()
}
