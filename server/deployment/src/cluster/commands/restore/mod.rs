//! `kelson cluster restore`: replaces the data of all members by a snapshot, or by a moment of the archive.

mod access;
mod bucket;
mod loss;
mod snapshot;

use anyhow::{anyhow, bail};
use clap::Args;
use kelson_shared::config::flags::quantity;
use kelson_storage::revision::{WrongClock, checked_recovery_revision};

use self::snapshot::{Archive, Snapshot, SnapshotFlags, Source};
use super::shared::{self, ClusterFlags, ConsentFlags, Without};
use crate::cluster::act::Cluster;
use crate::cluster::desired::record::{Record, Restore};
use crate::cluster::desired::{DesiredMember, Layout, initial_cluster};
use crate::cluster::observe::Site;
use crate::cluster::run::{Consent, Run};
use crate::cluster::world::{Goal, Recovery, Role, World};
use crate::setup::secrets::new_token;
use kelson_commands::backup::snapshot::revision::unix_microseconds;
use kelson_commands::common::output::CommandError;

/// The warning of a run that continues an interrupted restore.
const RESUME_WARNING: &str = "This finishes the restore that was interrupted, with the snapshot of that run. \
    Every later write is LOST.";

/// The warning of a run whose interrupted predecessor has replaced all data.
const ALREADY_RESTORED_WARNING: &str = "NOTHING IS RESTORED by this run, because the interrupted restore \
     already replaced all data. This run only starts and adds the members that are missing. For a new \
     restore, run the command once more afterwards.";

/// The refusal of a run that repeats an interrupted restore, after another copy of the directory has replaced
/// the data.
const SUPERSEDED_REFUSAL: &str = "the interrupted restore is obsolete, because another run replaced the \
     members' data in the meantime. Nothing was restored. 'kelson cluster apply' starts and checks that \
     cluster. Another restore would discard all of its writes";

/// Restore all members from a snapshot, or from the archive.
///
/// Stop all members, restore the snapshot FILE or a point in time from the archive on each, and start them.
/// Every later write is lost. The old data is kept as member.replaced. The revision jumps ahead, so that
/// clients list again.
///
/// The command refuses to run while a host that --without does not name is unreachable over SSH.
///
/// A backup that would turn auth off, or bring back a user or a permission, is refused. Users keep their
/// present passwords, for which DIR may need room for a copy of the backup. Running the command again
/// finishes an interrupted restore, but starts a new one after a finished restore.
#[derive(Args)]
#[command(override_usage = "kelson cluster restore DIR (FILE | --at TIME) [flags]")]
pub struct RestoreFlags {
    #[command(flatten)]
    cluster: ClusterFlags,
    #[command(flatten)]
    snapshot: SnapshotFlags,
    /// The revision to start at; by default one derived from the local clock.
    #[arg(long, value_name = "N", value_parser = quantity::unsigned)]
    new_revision: Option<u64>,
    /// Restore even if that turns auth off, or brings back a user, a permission or a password that the
    /// cluster no longer has.
    #[arg(long)]
    allow_weaker_auth: bool,
    #[command(flatten)]
    without: Without,
    #[command(flatten)]
    consent: ConsentFlags,
}

pub(super) fn run(arguments: &RestoreFlags) -> Result<(), CommandError> {
    let source = Source::of(&arguments.snapshot)?;
    let excluded_members = arguments.without.members();
    let mut directory = arguments.cluster.open()?;
    let consent = arguments.consent.consent();
    let locations = Layout::locations(&directory)?;
    let task = |member: &DesiredMember| shared::task_in_recovery(member, &excluded_members);
    let mut cluster = shared::connect_for_recovery(&arguments.cluster, &mut directory, locations, task)?;
    cluster.sites.iter_mut().for_each(Site::expect_restore);
    shared::prepare_new_members(&mut cluster, &mut directory)?;
    let world = cluster.world();
    // An outdated directory may name another archive, or none.
    if let Some(refusal) = world.refusal_of_outdated_directory() {
        return Err(anyhow!("{refusal}. Nothing was changed").into());
    }
    let voters: Vec<_> = cluster
        .sites
        .iter()
        .map(|site| &site.member)
        .filter(|member| member.role != Role::Replica && !excluded_members.contains(&member.name))
        .cloned()
        .collect();
    if voters.is_empty() {
        return Err(CommandError::syntax(
            "--without leaves no voter. If all hosts are lost, see docs/recovery/restore.md#restore-on-new-hosts",
        ));
    }
    let initial_cluster = initial_cluster(voters.iter());
    let requested_revision = arguments.new_revision;
    let running_timeline = running_timeline(&cluster);
    let previous_record = Record::read(directory.root())?;

    let (record, new_snapshot) = match previous_record {
        Some(record) if is_repeated(&record, &source) && record.is_superseded(&world) => {
            if consent != Consent::DryRun {
                Record::delete(directory.root())?;
            }
            return Err(anyhow!(SUPERSEDED_REFUSAL).into());
        }
        Some(record) if can_resume(&record, &world, &source, &initial_cluster, requested_revision) => {
            (record, None)
        }
        superseded_record => {
            let snapshot =
                source.fetch(&arguments.snapshot, &directory, &voters[0], running_timeline.as_deref())?;
            let revision = starting_revision(&cluster, &snapshot, requested_revision)?;
            let restore = Restore {
                source: source.name(),
                snapshot: snapshot.path.clone(),
                token: new_token()?,
                revision,
                members: initial_cluster,
                skips_hash_check: !snapshot.has_digest,
                awaits_passwords: snapshot.has_users,
            };
            (new_record(restore, superseded_record.as_ref()), Some(snapshot))
        }
    };
    let restore = record.restore.as_ref().expect("`can_resume` and `new_record` guarantee a restore");
    let warning = match &new_snapshot {
        Some(snapshot) => new_restore_warning(&cluster, snapshot, restore.revision),
        None => resumed_restore_warning(&record).to_owned(),
    };
    let goal = Goal {
        recovery: Some(Recovery::Restore { cluster_id: restore.cluster_id() }),
        excluded_members: excluded_members.clone(),
        ..Goal::default()
    };

    cluster.allows_weaker_auth = arguments.allow_weaker_auth;
    let auth_warnings = match &new_snapshot {
        Some(snapshot) => access::check(&snapshot.access, &cluster, cluster.allows_weaker_auth)
            .map_err(|cause| anyhow!("{cause}. Nothing was changed"))?,
        None => Vec::new(),
    };
    let has_only_empty_machines = !cluster.sites.iter().any(|site| site.was_installed);
    let mut run = Run::new(cluster, goal);
    run.set_recovery(record);
    run.warnings.push(warning);
    if let Some(snapshot) = &new_snapshot
        && let Some(archive) = Archive::of(&arguments.snapshot, &directory, &voters[0])?
    {
        let timeline = running_timeline.as_deref().or(snapshot.timeline.as_deref());
        run.warnings.extend(loss::summary(&archive, snapshot.revision, timeline));
    }
    run.warnings.extend(auth_warnings);
    if has_only_empty_machines {
        run.warnings.push(
            "No host has the cluster's settings, so the hosts get the settings in the cluster directory. If \
             this copy of the directory is outdated, repeat the later changes afterwards. Clients that were \
             revoked after the copy was made regain access."
                .to_owned(),
        );
    }
    run.warnings.extend(shared::exclusion_warning(&excluded_members));
    if let Some(snapshot) = new_snapshot {
        run.snapshot_bytes = snapshot.bytes;
        run.snapshot_copy = snapshot.copy;
    }
    run.carry_out(directory, consent)
}

/// Returns the timeline that the members write, if any of them runs and they agree.
fn running_timeline(cluster: &Cluster) -> Option<String> {
    let mut timelines =
        cluster.sites.iter().filter_map(|site| site.report()?.archive.as_ref()?.timeline.as_ref());
    let first = timelines.next()?;
    timelines.all(|other| other == first).then(|| first.clone())
}

/// Whether `record` is that of a restore from `source`.
fn is_repeated(record: &Record, source: &Source) -> bool {
    record.restore.as_ref().is_some_and(|restore| restore.source == source.name())
}

/// Whether this command can resume the interrupted restore that `record` describes.
fn can_resume(
    record: &Record,
    world: &World,
    source: &Source,
    initial_cluster: &str,
    requested_revision: Option<u64>,
) -> bool {
    let Some(restore) = &record.restore else {
        return false;
    };
    // A resumed restore reuses the recorded token. With other parameters, members with different data could
    // share a cluster id.
    let has_same_parameters = is_repeated(record, source)
        && restore.members == initial_cluster
        && requested_revision.is_none_or(|revision| revision == restore.revision);
    has_same_parameters && record.can_resume_restore(world)
}

/// Returns the record of a restore that starts from the beginning.
///
/// The superseded recovery may have left old data on some machines and new data on others. The new record
/// inherits that state.
fn new_record(restore: Restore, superseded_record: Option<&Record>) -> Record {
    Record {
        restore: Some(restore),
        has_changed_data: superseded_record.is_some_and(Record::may_have_mixed_data),
        ..Record::default()
    }
}

fn new_restore_warning(cluster: &Cluster, snapshot: &Snapshot, starting_revision: u64) -> String {
    let current_revision_clause = reported_revision(cluster)
        .map(|revision| format!(", and the members are at revision {revision}"))
        .unwrap_or_default();
    format!(
        "The snapshot has {} keys, at revision {}{current_revision_clause}. Every later write is LOST. \
         The cluster is down during the restore, and continues at revision {starting_revision}.",
        snapshot.keys, snapshot.revision
    )
}

fn resumed_restore_warning(record: &Record) -> &'static str {
    if record.has_switched { ALREADY_RESTORED_WARNING } else { RESUME_WARNING }
}

/// Returns the revision at which the restored cluster starts. Fails unless it exceeds those of the
/// snapshot and of the members.
fn starting_revision(
    cluster: &Cluster,
    snapshot: &Snapshot,
    requested_revision: Option<u64>,
) -> anyhow::Result<u64> {
    let revision = requested_revision.map_or_else(|| default_revision(cluster, snapshot.revision), Ok)?;
    // Clients would miss changes if the cluster used a revision a second time.
    if revision <= snapshot.revision {
        bail!("--new-revision must be above {}, the revision of the snapshot", snapshot.revision);
    }
    // Each machine would refuse it, but only after all members have stopped.
    if let Some(current_revision) =
        reported_revision(cluster).filter(|current_revision| revision <= *current_revision)
    {
        bail!(
            "--new-revision must be above {current_revision}, the revision of the members. Nothing was changed"
        );
    }
    Ok(revision)
}

/// Returns the highest revision that a member reports.
pub(super) fn reported_revision(cluster: &Cluster) -> Option<u64> {
    let observed_state = cluster.world();
    let member_reports = observed_state.hosts().filter_map(|host| host.view.as_ref());
    member_reports.map(|report| report.revision).max()
}

/// Returns a revision above all that clients have seen.
///
/// The revision is derived from the current time, and grows faster than a cluster's revision. It therefore
/// also exceeds the revisions that no member can report: those of lost members, and those of earlier
/// restores.
fn default_revision(cluster: &Cluster, snapshot_revision: u64) -> Result<u64, WrongClock> {
    let highest_known_revision = reported_revision(cluster).unwrap_or(0).max(snapshot_revision);
    checked_recovery_revision(unix_microseconds(), highest_known_revision)
}
