//! The "observe" part of the loop: turns what the machines and the members report into the `World` that
//! `decide` reads.
//!
//! Each observation has two sources. A script reports the *facts* of a machine over SSH: its files, its
//! service and its data. The member reports its own status on its client port. The sources are independent,
//! because a member can be healthy while SSH fails, and the reverse.
//!
//! | file | answers |
//! |---|---|
//! | `site.rs` | What is known about one machine during the run? |
//! | `contact.rs` | What do the machine and its member report? Only this file does I/O. |
//! | `ownership.rs` | Does the machine belong to this cluster and this member? |
//! | `target.rs`, `recreation.rs` | Which settings and files should the machine have after this command? |
//! | `differences.rs` | What must be deployed, and does the member need a restart? |
//! | `undone.rs` | Would deploying from this copy of the cluster directory undo a newer change? |
//! | `start.rs`, `validity.rs` | Would the member fail to start, for example with an expired certificate? |
//! | `revocations.rs` | Does the member still accept a revoked client? |
//! | `health.rs`, `progress.rs` | Is the member healthy, still starting, or stuck? |

mod contact;
mod differences;
mod health;
mod ownership;
mod probation;
mod progress;
mod recreation;
mod revocations;
mod site;
mod start;
mod target;
#[cfg(test)]
mod tests;
mod undone;
mod validity;

use std::collections::BTreeSet;

pub(super) use self::contact::Context;
pub(super) use self::differences::set_flag;
pub(super) use self::health::Health;
pub(super) use self::probation::Probation;
pub(super) use self::recreation::Held;
use self::revocations::Revocations;
pub(super) use self::site::{ReadsFacts, Site, Unreachable};
pub(super) use self::target::FORCE;
use self::undone::Comparison;
use super::desired::{Credentials, Scope};

use super::world::{Data, Intent, Machine, Reach};

/// Decides which TLS files each machine keeps if its member is re-created; see [`recreation::kept_files`].
///
/// The decision is made once per run, because it depends on files that the run itself changes.
pub(super) fn choose_kept_files(sites: &mut [Site]) {
    for site in sites.iter_mut().filter(|site| !site.has_moved) {
        site.kept_files = recreation::kept_files(&site.wanted, &site.facts);
        site.update_target();
    }
}

/// Returns an error message if the client certificate in `credentials` is not valid yet by the clock of every
/// reachable machine whose member requires a certificate. All of those members would reject it.
pub(super) fn premature_credentials(
    sites: &[Site],
    credentials: &Credentials,
    directory: &str,
) -> Option<String> {
    let start = credentials.valid_from?;
    let reachable_sites = sites.iter().filter(|site| site.remote.is_ok() && site.member.requires_certificate);
    let facts = reachable_sites.map(|site| &site.facts).max_by_key(|facts| facts.now())?;
    (facts.now() < start)
        .then(|| validity::not_valid_yet("the client certificate in cluster.env", start, facts, directory))
}

/// Returns the machines as [`Site::refresh`] has last seen them.
pub(super) fn machines<R: ReadsFacts>(
    sites: &[Site<R>],
    directory: &str,
    known_peers: &BTreeSet<String>,
) -> Vec<Machine> {
    let reachable_sites = sites.iter().filter(|site| site.remote.is_ok());
    let own_clusters =
        ownership::own_clusters(reachable_sites.clone().map(|site| (&site.wanted, &site.facts)));
    let mut revocations = Revocations::default();
    for site in reachable_sites.filter(|site| site.intent != Intent::Leave) {
        revocations.in_directory.merge(&site.wanted.log().revocations());
        if ownership::has_own_settings(&site.wanted, &site.facts) {
            revocations.on_machines.merge(&site.facts.trust_log.revocations());
        }
    }
    let machine = |site: &Site<R>| Machine {
        name: site.member.name.clone(),
        address: site.member.address.clone(),
        peer_urls: site.member.peer_urls.clone(),
        role: site.member.role,
        intent: site.intent,
        has_moved: site.has_moved,
        reach: match (&site.remote, ownership::foreign(&site.wanted, &site.facts, &own_clusters, directory)) {
            (Err(cause), _) => Reach::Unreachable(cause.to_string()),
            (Ok(_), Some(cause)) => Reach::Foreign(cause),
            (Ok(_), None) => Reach::Reachable(Box::new(site.host(directory, known_peers, &revocations))),
        },
        direct_report: site.direct_report.clone(),
    };
    sites.iter().map(machine).collect()
}

/// Describes a logged change on the machines that deploying this copy of the cluster directory would undo.
///
/// `machines` is the result of [`machines`] for `sites`, in the same order. `own_serial` is the serial number
/// of the client certificate with which this command calls the members.
pub(super) fn undone_change<R: ReadsFacts>(
    sites: &[Site<R>],
    machines: &[Machine],
    own_serial: Option<&str>,
) -> Option<String> {
    let present_sites = sites.iter().zip(machines).filter(|(site, _)| site.intent != Intent::Leave);
    let members: Vec<_> = present_sites.clone().map(|(site, _)| &site.wanted).collect();
    let serving_views: Vec<_> = machines.iter().filter_map(Machine::serving_view).collect();
    let reachable_sites = present_sites.filter(|(_, machine)| machine.host().is_some()).map(|(site, _)| site);
    // Each machine's `trust.log` lists the changes that were deployed to it. Normally only the changes within
    // the command's scope matter. But a new member gets all files of the cluster directory, and has no
    // `trust.log` yet to compare with. So if the run installs a member, the other machines are compared with
    // `Scope::Everything`: the new member would miss any change that they have and the cluster directory does
    // not.
    let installs_member = reachable_sites.clone().any(|site| {
        site.intent.is_managed()
            && site.final_scope() == Scope::Everything
            && (!site.was_installed || site.intent != Intent::Keep)
    });
    reachable_sites.filter(|site| site.was_installed).find_map(|site| {
        let comparison = Comparison {
            wanted: &site.wanted,
            facts: &site.facts,
            members: &members,
            serving_views: &serving_views,
            own_serial,
        };
        let own_scope = if site.intent.is_managed() { site.final_scope() } else { Scope::Nothing };
        if own_scope == Scope::Everything
            && site.facts.data != Data::None
            && comparison.replaces_unread_files()
        {
            return Some(format!("it has never pulled the files from the host of {}", site.wanted.name));
        }
        comparison.undone_change(if installs_member { Scope::Everything } else { own_scope })
    })
}
