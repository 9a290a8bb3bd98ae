//! The flags that the subcommands share, and the functions that build a [`Cluster`] from a cluster's
//! directory.

use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::Args;
use kelson_commands::common::values::{Sourced, given, items, nonempty, supplied};

use crate::cluster::act::Cluster;
use crate::cluster::deployments::{self, Claims};
use crate::cluster::desired::binary::{Binary, Recipients};
use crate::cluster::desired::destinations::{self, Destinations};
use crate::cluster::desired::record::Record;
use crate::cluster::desired::{self, Credentials, DesiredMember, Layout, MemberLocation, Scope};
use crate::cluster::observe::Site;
use crate::cluster::peer_access;
use crate::cluster::run::Consent;
use crate::cluster::world::Intent;
use crate::setup::backup_key::{self, ARCHIVE_KEY, RECIPIENT};
use crate::setup::cluster_env::ClusterEnv;
use crate::setup::directory::Directory;
use crate::setup::trust_log::{self, Change};
use crate::setup::{environment, members, renewal, scripts, settings};
use kelson_commands::common::connection::{self, warn_of_wrong_dates};

/// What takes the place of a new address for a static pod.
pub(super) const JOIN_WITH_KUBEADM: &str = "Run 'kubeadm join --control-plane' on the new node, and then 'kelson cluster \
     pull' and 'apply'";

/// The flags that decide whether a command changes anything.
#[derive(Args)]
pub(super) struct ConsentFlags {
    /// Do not ask for confirmation. Without this flag and without a terminal, nothing is changed.
    #[arg(long, short)]
    yes: bool,
    /// Only print the plan.
    #[arg(long)]
    dry_run: bool,
}

impl ConsentFlags {
    pub(super) fn consent(&self) -> Consent {
        match (self.dry_run, self.yes) {
            (true, _) => Consent::DryRun,
            (false, true) => Consent::Given,
            (false, false) => Consent::Ask,
        }
    }
}

/// The cluster directory, and the flags that [`connect`] reads.
#[derive(Args)]
pub(super) struct ClusterFlags {
    dir: String,
    /// Deploy a setting or a file although a later value has replaced it, as after `git revert`. Without this
    /// flag, the cluster directory counts as an outdated copy.
    #[arg(long)]
    allow_revert: bool,
    /// The kelson binary for a host that has none, or for all hosts in an upgrade; by default the running
    /// one.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    #[command(flatten)]
    login: LoginFlags,
}

impl ClusterFlags {
    pub(super) fn open(&self) -> anyhow::Result<Directory> {
        Directory::open(Path::new(&self.dir))
    }
}

/// The flags of a login with a password.
#[derive(Args)]
pub(super) struct LoginFlags {
    /// NAME or NAME:PASSWORD with the root role, for a cluster with password authentication.
    #[arg(long, env = "ETCDCTL_USER")]
    pub user: Option<Sourced<String>>,
    /// Password; --user is then only a name. It is never stored.
    #[arg(long, env = "ETCDCTL_PASSWORD")]
    pub password: Option<String>,
}

/// The flag that excludes members from a recovery.
#[derive(Args)]
pub(super) struct Without {
    /// Members to exclude, separated by commas: those whose hosts are lost and stay off, or whose data is
    /// corrupt. `kelson cluster replace` adds them back later.
    #[arg(long, value_name = "NAMES")]
    without: Vec<String>,
}

impl Without {
    pub(super) fn members(&self) -> Vec<String> {
        items(&self.without)
    }
}

/// Fails if kubeadm runs the members of `directory`. `advice` says how to do with kubeadm what the command
/// does.
pub(super) fn leave_to_kubeadm(directory: &Directory, advice: &str) -> anyhow::Result<()> {
    for member in directory.members()? {
        if settings::Unit::read(directory, &member)?.is_static_pod() {
            bail!("kubeadm manages these nodes. {advice}; see docs/kubernetes.md. Nothing was changed");
        }
    }
    Ok(())
}

/// Observes the members of `directory` for a command that changes none of them. `binary` is `--binary`.
pub(super) fn observe(
    directory: &Directory,
    login: Option<(String, String)>,
    binary: Option<PathBuf>,
) -> anyhow::Result<Cluster> {
    let layout = Layout::read(directory, Layout::locations(directory)?)?;
    let credentials = Credentials::read(directory, &layout, login)?;
    let tasks = vec![(Intent::Skip, Scope::Nothing); layout.members.len()];
    Cluster::connect(
        directory.root().to_owned(),
        layout,
        tasks,
        credentials,
        Binary::new(binary, Recipients::WithoutBinary)?,
        Default::default(),
        Claims::default(),
    )
}

/// Returns the name and the password with which the commands log in, if the directory's cluster needs them.
/// It may ask for the password.
pub(super) fn login(flags: &LoginFlags, directory: &Directory) -> anyhow::Result<Option<(String, String)>> {
    let files = ClusterEnv::read(directory)?;
    // A variable that is meant for `kelson get` must not take the place of root's certificate.
    let needs_password =
        given(&flags.user).is_some() || files.user.is_some() || directory.is_missing(&files.certificate_file);
    match supplied(&flags.user).or(files.user.as_deref()) {
        Some(user) if needs_password => connection::credentials(user, nonempty(&flags.password)).map(Some),
        _ => Ok(None),
    }
}

/// As [`connect_for_recovery`] and [`prepare_new_members`], for every other command. Fails if an unfinished
/// `recover` is in its way.
pub(super) fn connect(
    flags: &ClusterFlags,
    directory: &mut Directory,
    locations: Vec<MemberLocation>,
    task: impl Fn(&DesiredMember) -> (Intent, Scope),
) -> anyhow::Result<Cluster> {
    let record = Record::read(directory.root())?;
    let mut cluster = connect_as(flags, directory, locations, task, false)?;
    prepare_new_members(&mut cluster, directory)?;
    cluster.derive(directory, keep_recipients)?;
    encrypt_new_backups(&mut cluster, directory)?;
    if let Some(record) = record {
        let world = cluster.world();
        record.check_no_hidden_survivor(&world)?;
        cluster.has_unfinished_restore = record.restore.is_some() && !record.is_superseded(&world);
    }
    Ok(cluster)
}

/// As [`connect_as`], for `recover` and `restore`.
pub(super) fn connect_for_recovery(
    flags: &ClusterFlags,
    directory: &mut Directory,
    locations: Vec<MemberLocation>,
    task: impl Fn(&DesiredMember) -> (Intent, Scope),
) -> anyhow::Result<Cluster> {
    connect_as(flags, directory, locations, task, true)
}

/// Reads and validates the files of the members at `locations`, logs in to their machines, and observes them.
///
/// This also plans to update outdated scripts, `ETCD_INITIAL_CLUSTER` settings and expired certificates in
/// `directory`. Those updates are written only when the directory is committed.
///
/// `task` says what the command asks for each current member, and what its machine gets. A removed member
/// always has [`Intent::Leave`].
fn connect_as(
    flags: &ClusterFlags,
    directory: &mut Directory,
    locations: Vec<MemberLocation>,
    task: impl Fn(&DesiredMember) -> (Intent, Scope),
    is_recovery: bool,
) -> anyhow::Result<Cluster> {
    let claims = Claims {
        allows_revert: flags.allow_revert,
        is_recovery,
        is_marked: deployments::is_marked(directory.root()),
    };
    scripts::warn_of_unchecked(directory);
    // The peers must be collected before `plan_initial_cluster_update` drops former members from the
    // settings. Otherwise a member that was removed by hand would look unknown to the directory.
    let known_peers = desired::known_peers(directory, &locations)?;
    desired::warn_of_unreadable_keys(directory);
    let layout_before_update = Layout::read(directory, locations.clone())?;
    layout_before_update.plan_initial_cluster_update(directory)?;
    let renewed_file = renewal::renew_workstation(directory)?;
    // A layout holds copies of the members' files, so it is read again to include the updates.
    let layout = Layout::read(directory, locations)?;
    let credentials = Credentials::read(directory, &layout, login(&flags.login, directory)?)?;
    warn_of_wrong_dates(&credentials.access.tls);
    let tasks: Vec<_> = layout
        .locations
        .iter()
        .zip(&layout.members)
        .map(
            |(location, member)| {
                if location.is_removed { (Intent::Leave, Scope::Nothing) } else { task(member) }
            },
        )
        .collect();
    let is_upgrade = tasks.iter().any(|(_, scope)| *scope == Scope::Binary);
    let recipients = if is_upgrade { Recipients::All } else { Recipients::WithoutBinary };
    let binary = Binary::new(flags.binary.clone(), recipients)?;
    let mut cluster = Cluster::connect(
        directory.root().to_owned(),
        layout,
        tasks,
        credentials,
        binary,
        known_peers,
        claims,
    )?;
    peer_access::plan_list(&mut cluster, directory, false)?;
    cluster.repairs.extend(
        renewed_file.map(|file| format!("{file} has expired, and is renewed in the cluster directory.")),
    );
    if let Some(migration) = Record::read(directory.root())?.and_then(|record| record.migration) {
        migration.check_finished(&cluster.world())?;
    }
    Ok(cluster)
}

/// Plans what the directory lacks in order to install its members on empty machines, and to re-create
/// members. A restore from last year's copy would otherwise need a second command, which could not reach the
/// lost machines.
pub(super) fn prepare_new_members(cluster: &mut Cluster, directory: &mut Directory) -> anyhow::Result<()> {
    let world = cluster.world();
    let mut has_changed = false;
    for (site, machine) in cluster.sites.iter().zip(&world.machines) {
        let is_new = !site.was_installed || site.is_recreated();
        if !machine.intent.is_managed() || machine.host().is_none() || !is_new {
            continue;
        }
        if !site.was_installed {
            has_changed |= environment::inline_unit_settings(directory, &machine.name)?;
        }
        for path in renewal::complete_member(directory, &machine.name)? {
            cluster.repairs.push(format!(
                "{path} has expired or is missing, and is issued again in the cluster directory."
            ));
            has_changed = true;
        }
    }
    if has_changed {
        cluster.reload(directory)?;
        cluster.refresh();
    }
    Ok(())
}

/// Plans to give the directory the recipient that [`encrypt_new_backups`] has added in another checkout. A
/// pipeline commits nothing, so each of its later runs would otherwise try to remove that recipient.
fn keep_recipients(cluster: &Cluster, directory: &mut Directory) -> anyhow::Result<bool> {
    let mut has_changed = false;
    for site in cluster.sites.iter().filter(|site| site.intent == Intent::Keep && site.is_own()) {
        let settings = &site.wanted.flattened;
        if let Some(recipient) = site.facts.setting(RECIPIENT)
            && destinations::lacks_recipient(settings)
            && Destinations::of(settings) != Destinations::default()
        {
            environment::set(directory, &site.wanted.name, RECIPIENT, recipient)?;
            has_changed = true;
        }
    }
    Ok(has_changed)
}

/// Plans a recipient for each encrypted member whose backups the run turns on, or sends to another place.
fn encrypt_new_backups(cluster: &mut Cluster, directory: &mut Directory) -> anyhow::Result<()> {
    let begins_plaintext = |site: &&Site| {
        let settings = &site.wanted.flattened;
        site.intent == Intent::Keep
            && site.scope == Scope::Everything
            && site.remote.is_ok()
            && (site.was_installed || site.wanted.bootstraps)
            && destinations::lacks_recipient(settings)
            && Destinations::of(settings).has_place_beyond(site.former_destinations())
    };
    if !cluster.sites.iter().any(|site| begins_plaintext(&site)) {
        return Ok(());
    }
    let had_key = directory.has(ARCHIVE_KEY);
    let recipient = backup_key::recipient(directory)?;
    // A pipeline would discard the new key with its checkout, and no backup could be restored.
    if !had_key && directory.has(ARCHIVE_KEY) {
        bail!(
            "the backups of an encrypted member are encrypted too, but {ARCHIVE_KEY} is missing. Run 'age-keygen -o \
             {}', and keep that file with the cluster directory. For unencrypted backups, set \
             ETCD_ALLOW_PLAINTEXT_BACKUPS=true. Nothing was changed",
            directory.show(ARCHIVE_KEY)
        );
    }
    // Also for the members that are unreachable now, because they share the archive.
    for member in cluster.sites.iter().filter(|site| site.intent != Intent::Leave).map(|site| &site.wanted) {
        if destinations::lacks_recipient(&member.flattened)
            && Destinations::of(&member.flattened) != Destinations::default()
        {
            environment::set(directory, &member.name, RECIPIENT, &recipient)?;
        }
    }
    trust_log::record(directory, Change::Set { variable: RECIPIENT })?;
    cluster.repairs.push(format!(
        "The backups will be encrypted like the data. Without {ARCHIVE_KEY} none can be restored, so keep a copy of it in a safe \
         place."
    ));
    cluster.reload(directory)
}

/// Returns the task of `member` in a recovery. All members but `excluded_members` are to join the recovered
/// cluster.
pub(super) fn task_in_recovery(member: &DesiredMember, excluded_members: &[String]) -> (Intent, Scope) {
    match excluded_members.contains(&member.name) {
        true => (Intent::Skip, Scope::Nothing),
        false => (Intent::Join, Scope::Members),
    }
}

/// Returns the warning about the members that a recovery leaves out, if there are any.
pub(super) fn exclusion_warning(excluded_members: &[String]) -> Option<String> {
    let names = excluded_members.join(", ");
    (!excluded_members.is_empty()).then(|| {
        format!(
            "Excluded: {names}. Never start an excluded member on its old data, because it could form a \
             second cluster. Add each one back with 'kelson cluster replace', or remove it with 'kelson \
             cluster remove'."
        )
    })
}

/// Returns the locations of the directory's members, followed by the `former_locations` of removed members
/// that are worth asking.
pub(super) fn with_former_machines(
    directory: &Directory,
    former_locations: Vec<MemberLocation>,
) -> anyhow::Result<Vec<MemberLocation>> {
    let mut locations = Layout::locations(directory)?;
    for mut location in former_locations {
        let others = Layout::read(directory, locations.clone())?.members;
        // A member that has kept its machine has only its former peer URL to ask.
        location.address.take_if(|address| others.iter().any(|other| other.address == *address));
        let former = Layout::read(directory, vec![location.clone()])?.members.remove(0);
        // If a present member has taken over the machine, clearing it would set that member's data aside.
        if !others.iter().any(|other| other.peer_urls == former.peer_urls || other.address == former.address)
        {
            locations.push(location);
        }
    }
    Ok(locations)
}

/// Returns the location of the member `name` that was removed last, if there is one. `original_locations` are
/// those from before this run, and give its address for ssh if this run has removed it.
pub(super) fn last_removed(
    directory: &Directory,
    name: &str,
    original_locations: &[MemberLocation],
) -> Option<MemberLocation> {
    let path = members::removed(directory, name).pop()?;
    let is_removed_by_this_run = directory.is_planned(&environment::path_of(&path));
    let original = original_locations.iter().find(|location| location.path == name && is_removed_by_this_run);
    Some(MemberLocation::removed(path, original.and_then(|location| location.address.clone())))
}
