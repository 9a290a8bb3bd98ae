//! Turns what the machines and the members report into the world that `decide` reads.
//!
//! `site.rs` follows one machine through a run, and is the only file that does I/O. `ownership.rs` says whose
//! machine it is, and `target.rs` what it is to run. `differences.rs` compares it with that, `undone.rs`
//! finds the changes that an outdated directory would undo, and `start.rs` finds what would fail a start.
//! `health.rs` reads the member's answer, and `progress.rs` follows that over time.

mod differences;
mod health;
mod ownership;
mod progress;
mod site;
mod start;
mod target;
#[cfg(test)]
mod tests;
mod undone;

pub(super) use self::site::{Context, Site, Unreachable};
pub(super) use self::target::FORCE;
use self::undone::Comparison;
use super::desired::Scope;
use super::remote::concurrently;
use super::world::{Data, Intent, Machine, Reach};

/// Asks all machines and their members concurrently.
pub(super) fn refresh(sites: &mut [Site], context: &Context<'_>) {
    concurrently(sites, |site| site.refresh(context));
}

/// Returns the machines as [`refresh`] has last seen them.
pub(super) fn machines(sites: &[Site], context: &Context<'_>) -> Vec<Machine> {
    let reachable_sites = sites.iter().filter(|site| site.remote.is_ok());
    let own_clusters = ownership::own_clusters(reachable_sites.map(|site| (&site.wanted, &site.facts)));
    let machine = |site: &Site| Machine {
        name: site.member.name.clone(),
        address: site.member.address.clone(),
        peer_urls: site.member.peer_urls.clone(),
        role: site.member.role,
        intent: site.intent,
        has_moved: site.has_moved,
        reach: match (
            &site.remote,
            ownership::foreign(&site.wanted, &site.facts, &own_clusters, context.directory),
        ) {
            (Err(cause), _) => Reach::Unreachable(cause.to_string()),
            (Ok(_), Some(cause)) => Reach::Foreign(cause),
            (Ok(_), None) => Reach::Asked(Box::new(site.host(context))),
        },
        sighting: site.sighting.clone(),
    };
    sites.iter().map(machine).collect()
}

/// Describes a change that the directory lacks, and that a run on `sites` would undo. `machines` are those
/// sites in the world.
pub(super) fn undone_change(
    sites: &[Site],
    machines: &[Machine],
    own_serial: Option<&str>,
) -> Option<String> {
    let present_sites = sites
        .iter()
        .zip(machines)
        .filter(|(site, _)| site.intent != Intent::Leave);
    let members: Vec<_> = present_sites.clone().map(|(site, _)| &site.wanted).collect();
    let serving_views: Vec<_> = machines.iter().filter_map(Machine::serving_view).collect();
    let asked_sites = present_sites
        .filter(|(_, machine)| machine.host().is_some())
        .map(|(site, _)| site);
    // A new member gets all of the directory's files, and has no log of its own. So it would lack every
    // change that the directory would undo on another machine.
    let installs_member = asked_sites.clone().any(|site| {
        site.intent.is_managed()
            && site.scope == Scope::Everything
            && (!site.was_installed || site.intent != Intent::Keep)
    });
    asked_sites.filter(|site| site.was_installed).find_map(|site| {
        let comparison = Comparison {
            wanted: &site.wanted,
            facts: &site.facts,
            members: &members,
            serving_views: &serving_views,
            own_serial,
        };
        let own_scope = if site.intent.is_managed() {
            site.scope
        } else {
            Scope::Nothing
        };
        if own_scope == Scope::Everything
            && site.facts.data != Data::None
            && comparison.replaces_unread_files()
        {
            return Some(format!(
                "it has never had the files of the machine of {}",
                site.wanted.name
            ));
        }
        comparison.undone_change(if installs_member {
            Scope::Everything
        } else {
            own_scope
        })
    })
}
