//! `kelson cluster rotate-key`: puts a new data key in front of the others, and waits until all data is
//! encrypted with it.

use anyhow::{Context, bail};
use clap::Args;

use super::shared::{self, ClusterFlags, ConsentFlags};
use crate::cluster::act::Cluster;
use crate::cluster::desired::{Layout, Scope};
use crate::cluster::run::{Consent, Run, tell};
use crate::cluster::world::{Goal, Intent, Reach};
use crate::setup::data_keys;
use crate::setup::directory::Directory;
use crate::setup::secrets::new_data_key;
use kelson_commands::common::output::CommandError;

/// Encrypt the members' data with a new key.
///
/// Add a new data key, restart the members one at a time, and wait until each has re-encrypted its data. The
/// old keys are kept. If an earlier rotation is unfinished, finish that one instead.
#[derive(Args)]
pub struct RotateKey {
    #[command(flatten)]
    consent: ConsentFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(super) fn run(arguments: &RotateKey) -> Result<(), CommandError> {
    let mut directory = arguments.cluster.open()?;
    let consent = arguments.consent.consent();
    let locations = Layout::locations(&directory)?;
    let mut cluster =
        shared::connect(&arguments.cluster, &mut directory, locations, |_| (Intent::Keep, Scope::DataKey))?;
    // Without this check, each repetition of an interrupted command would add another key.
    let warning = if is_unfinished(&cluster)? {
        "An earlier rotation is unfinished. This run finishes it, and adds no key."
    } else {
        add_key(&mut directory, &cluster.layout)?;
        cluster.reload(&directory)?;
        "The cluster directory gets a new data key."
    };
    let mut run = Run::new(cluster, Goal { awaits_conversion: true, ..Goal::default() });
    run.warnings.push(warning.to_owned());
    run.carry_out(directory, consent)?;
    match consent {
        Consent::DryRun => Ok(()),
        Consent::Ask | Consent::Given => tell("All data is encrypted with the new key."),
    }
}

/// Whether a member with data has yet to convert it to the directory's first key. Fails if a machine cannot
/// be asked.
fn is_unfinished(cluster: &Cluster) -> anyhow::Result<bool> {
    let mut is_unfinished = false;
    for (site, machine) in cluster.sites.iter().zip(cluster.world().machines) {
        let host = match &machine.reach {
            Reach::Reachable(host) => host,
            Reach::Unreachable(cause) | Reach::Foreign(cause) => {
                bail!("a rotation needs every member, but {} is unreachable over SSH: {cause}", machine.name);
            }
        };
        let is_converting = host.view.as_ref().is_some_and(|view| view.is_converting);
        is_unfinished |= host.identity().is_some() && (is_converting || site.lags_behind_first_key());
    }
    Ok(is_unfinished)
}

fn add_key(directory: &mut Directory, layout: &Layout) -> anyhow::Result<()> {
    let key = new_data_key()?;
    for member in &layout.members {
        let file = member.key_file.as_ref().with_context(|| {
            format!(
                "the data keys of {} are not in its directory; see docs/by-hand.md#encrypt-the-data",
                member.name
            )
        })?;
        directory.prepend(&format!("{}/{file}", member.name), &key)?;
    }
    match directory.has(data_keys::FILE) {
        true => directory.prepend(data_keys::FILE, &key),
        false => Ok(()),
    }
}
