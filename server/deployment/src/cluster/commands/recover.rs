//! `kelson cluster recover`: after the loss of the quorum, forces a cluster from the survivor with the newest
//! log, and adds the others.

use anyhow::{anyhow, bail};
use clap::Args;
use kelson_commands::common::output::CommandError;
use kelson_shared::config::NEW_REVISION_MAX;
use kelson_shared::config::flags::quantity;

use super::restore::reported_revision;
use super::shared::{self, ClusterFlags, ConsentFlags, Without};
use crate::cluster::act::Cluster;
use crate::cluster::desired::record::Record;
use crate::cluster::desired::{self, Layout, MemberLocation, Scope};
use crate::cluster::observe::Site;
use crate::cluster::run::Run;
use crate::cluster::world::{Data, Goal, Intent, Recovery};
use crate::setup::directory::Directory;
use crate::setup::names::MemberAddress;
use crate::setup::{members, syntax_error};

/// Recover from a permanent loss of quorum, using the newest surviving member.
///
/// Stop all members, force a new cluster from the member with the newest log, and add the others to it. Their
/// data is moved to member.old.N. Writes that never reached that member are lost. The revision is then raised
/// and compacted, so that clients list again, unless the command has read the logs of a majority of the
/// voters.
///
/// NAME=ADDRESS gives the new address of a member whose disk was moved or copied, and raises the revision
/// even with those logs. If copies of the disks have kept their addresses, add --from-copies, unless the
/// members themselves report an old copy.
///
/// The command refuses to run while the cluster has a quorum or could regain one, and while a host that
/// --without does not name is unreachable over SSH.
#[derive(Args)]
pub struct Recover {
    #[command(flatten)]
    without: Without,
    /// Raise the revision to this one, and not to one derived from the clock. It must be above all that
    /// clients have seen.
    #[arg(long, value_name = "N", value_parser = quantity::unsigned)]
    new_revision: Option<u64>,
    /// Keep the revision and the history, even if writes may be lost.
    #[arg(long)]
    keep_revision: bool,
    /// The disks are copies from an earlier time, so continue from the newest even if they are a majority,
    /// and raise the revision.
    #[arg(long)]
    from_copies: bool,
    #[command(flatten)]
    consent: ConsentFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
    #[arg(value_name = "NAME=ADDRESS")]
    moved_members: Vec<String>,
}

pub(super) fn run(arguments: &Recover) -> Result<(), CommandError> {
    let moved_members = arguments.moved_members.iter().map(|operand| MemberAddress::parse(operand));
    let moved_members = moved_members.collect::<Result<Vec<_>, _>>().map_err(syntax_error)?;
    let keeps_revision = match (arguments.keep_revision, arguments.from_copies) {
        (true, true) => {
            return Err(CommandError::syntax("--keep-revision and --from-copies exclude each other"));
        }
        // Nothing tells a moved disk from an older copy, which is the usual reason for new addresses.
        (keeps, is_restored) => (keeps || is_restored || !moved_members.is_empty()).then_some(keeps),
    };
    let new_revision = arguments.new_revision;
    if new_revision.is_some() && keeps_revision == Some(true) {
        return Err(CommandError::syntax("--keep-revision and --new-revision exclude each other"));
    }
    if new_revision.is_some_and(|revision| !(2..=NEW_REVISION_MAX).contains(&revision)) {
        return Err(CommandError::Syntax(format!("--new-revision must be from 2 to {NEW_REVISION_MAX}")));
    }
    let mut excluded_members = arguments.without.members();
    // The advice to name a moved member can follow a command line that has left it out.
    excluded_members.retain(|name| !moved_members.iter().any(|member| member.name == *name));
    let mut directory = arguments.cluster.open()?;
    if !moved_members.is_empty() {
        let advice = format!("Recover without NAME=ADDRESS. {}", shared::JOIN_WITH_KUBEADM);
        shared::leave_to_kubeadm(&directory, &advice)?;
    }
    let previous_record = Record::read(directory.root())?;
    let (locations, notes) = plan_moves(&mut directory, &moved_members)?;
    let task =
        |member: &desired::DesiredMember| match moved_members.iter().any(|moved| moved.name == member.name) {
            true => (Intent::Join, Scope::Address),
            false => shared::task_in_recovery(member, &excluded_members),
        };
    let mut cluster = shared::connect_for_recovery(&arguments.cluster, &mut directory, locations, task)?;
    let mut record = match previous_record.filter(|record| !record.is_superseded(&cluster.world())) {
        // An interrupted `recover` is resumed. Starting over could force a second survivor, and so create two
        // clusters.
        Some(record) if record.restore.is_none() => Record { migration: None, ..record },
        // After half of a restore, the machines have logs of two clusters, for which the run refuses.
        restore_record => {
            cluster.has_unfinished_restore = restore_record.is_some();
            Record::default()
        }
    };
    // The survivor would refuse the revision too, but only after all members have stopped. One that an
    // interrupted run has forced may have that revision already.
    if let (Some(new), Some(current), None) = (new_revision, reported_revision(&cluster), &record.survivor)
        && new <= current
    {
        return Err(anyhow!(
            "--new-revision must be above {current}, the revision of the members, and above all that clients have seen. \
             Nothing was changed"
        )
        .into());
    }
    record.new_revision = new_revision.or(record.new_revision).filter(|_| keeps_revision != Some(true));
    cluster.keeps_revision = keeps_revision;
    if arguments.from_copies {
        record.copies.extend(cluster.layout.present().map(|member| member.name.clone()));
    }
    note_survivor(&mut cluster, &record);
    shared::prepare_new_members(&mut cluster, &mut directory)?;
    let goal = Goal {
        recovery: Some(Recovery::Force),
        excluded_members: excluded_members.clone(),
        ..Goal::default()
    };
    let is_already_forced = record.has_switched;
    let mut run = Run::new(cluster, goal);
    run.set_recovery(record);
    run.warnings = notes;
    if is_already_forced {
        run.warnings.push(
            "NOTHING IS FORCED by this run, because the interrupted recovery already forced a new cluster \
             from its survivor. This run only starts and adds the members that are missing."
                .to_owned(),
        );
    } else {
        run.warnings.push(
            "Acknowledged writes that never reached the survivor are LOST, and a write that had timed out may take effect."
                .to_owned(),
        );
    }
    run.warnings.extend(shared::exclusion_warning(&excluded_members));
    run.carry_out(directory, arguments.consent.consent())
}

/// Exempts the survivor from re-creation, if it is known already. A recovery that re-creates no member then
/// works from an outdated copy of the directory too.
fn note_survivor(cluster: &mut Cluster, record: &Record) {
    let is_candidate = |site: &&mut Site| site.intent.is_managed() && matches!(site.facts.data, Data::Of(_));
    let mut candidates: Vec<_> = cluster.sites.iter_mut().filter(is_candidate).collect();
    if record.has_switched {
        candidates.retain(|site| Some(&site.member.name) == record.survivor.as_ref());
    }
    if let [survivor] = &mut candidates[..] {
        survivor.expect_survival();
    }
}

/// Plans the new addresses of `moved_members`. Returns the locations to observe, and sentences for the plan.
///
/// The former machines are observed too, because a quorum may still serve there.
fn plan_moves(
    directory: &mut Directory,
    moved_members: &[MemberAddress],
) -> anyhow::Result<(Vec<MemberLocation>, Vec<String>)> {
    let original_locations = Layout::locations(directory)?;
    let present_members = members::with_addresses(directory)?;
    let mut notes = Vec::new();
    let mut new_places = Vec::new();
    for (index, moved) in moved_members.iter().enumerate() {
        moved_members[..index].iter().try_for_each(|other| moved.check_compatible_with(other))?;
        let Some(present) = present_members.iter().find(|present| present.name == moved.name) else {
            bail!(
                "the cluster directory has no member {:?}. If it was added from another copy of the \
                 directory, first run 'kelson cluster pull'",
                moved.name
            );
        };
        new_places.extend((present.address != moved.address).then(|| moved.clone()));
    }
    // The run refuses a machine that has the data of another member. So a member that the directory has at
    // such an address was only prepared for it.
    for present in &present_members {
        let has_moved = moved_members.iter().any(|moved| moved.name == present.name);
        if let (Some(moved), false) =
            (new_places.iter().find(|moved| moved.address == present.address), has_moved)
        {
            members::remove(directory, &present.name)?;
            notes.push(format!(
                "{} is removed from the cluster directory, because {} now has its address.",
                present.name, moved.name
            ));
        }
    }
    members::relocate(directory, &new_places)?;
    let former_locations = moved_members
        .iter()
        .filter_map(|moved| shared::last_removed(directory, &moved.name, &original_locations));
    if !moved_members.is_empty() {
        notes.push(
            "Make sure that the previous hosts stay off. Afterwards, give the clients the new endpoints."
                .to_owned(),
        );
    }
    Ok((shared::with_former_machines(directory, former_locations.collect())?, notes))
}
