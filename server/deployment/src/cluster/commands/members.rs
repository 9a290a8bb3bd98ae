//! `kelson cluster add`, `remove` and `replace`. Each changes the directory only if an earlier run has not
//! done so.

use anyhow::{Context, anyhow};
use clap::Args;

use super::shared::{self, ClusterFlags, ConsentFlags};
use crate::cluster::act::Cluster;
use crate::cluster::desired::{self, Layout, MemberLocation, Scope};
use crate::cluster::preflight;
use crate::cluster::run::Run;
use crate::cluster::world::{Goal, Intent};
use crate::setup::directory::Directory;
use crate::setup::names::MemberAddress;
use crate::setup::server_names::{ServerNames, TlsSan};
use crate::setup::syntax_error;
use crate::setup::trust_log::{self, Change, Log};
use crate::setup::{environment, members};
use kelson_commands::common::output::CommandError;

/// Add a member on a new host.
///
/// Issue the certificates of a new member, copy the settings of the first member, install the new member, and
/// wait until it has caught up. For a member that is already in the cluster directory, NAME is enough.
#[derive(Args)]
pub struct Add {
    /// Add a witness, which votes but serves no clients.
    #[arg(long)]
    witness: bool,
    /// Add a read replica, which is a permanent non-voting member.
    #[arg(long)]
    replica: bool,
    #[command(flatten)]
    server_names: TlsSan,
    #[command(flatten)]
    consent: ConsentFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
    #[arg(value_name = "NAME=ADDRESS")]
    member: String,
}

/// Remove the member from the cluster and from the other members' settings.
///
/// If its host is reachable, stop its service, and move its data to member.old.N. Its keys and settings move
/// to DIR/.removed.
#[derive(Args)]
pub struct Remove {
    #[command(flatten)]
    consent: ConsentFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
    name: String,
}

/// Replace a member that has lost its disk or its host.
///
/// Remove the member from the cluster, move any remaining data to member.old.N, and add the member again: on
/// the same host, or on the host at ADDRESS. A member that is healthy at that address is not replaced. The
/// other members must have a quorum.
///
/// The new member gets its settings and certificates from DIR, and expired certificates are renewed. A new
/// data or WAL directory takes effect. With ADDRESS, this also moves a healthy member, and revokes the old
/// host's peer certificate.
#[derive(Args)]
pub struct Replace {
    #[command(flatten)]
    consent: ConsentFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
    #[arg(value_name = "NAME[=ADDRESS]")]
    member: String,
}

pub(super) fn add(arguments: &Add) -> Result<(), CommandError> {
    let mut directory = arguments.cluster.open()?;
    let (name, member) = named_member(&arguments.member)?;
    match (peer_urls(&directory, name)?, member) {
        (Some(urls), Some(member)) if !member.is_at(&urls) => {
            return Err(anyhow!(
                "{name} already exists at {}. Choose another name, or use 'kelson cluster replace'",
                urls.join(",")
            )
            .into());
        }
        // An interrupted run or `certs member` has written the files. New keys would replace those in use.
        (Some(_), _) => {}
        (None, Some(member)) => {
            shared::leave_to_kubeadm(&directory, shared::JOIN_WITH_KUBEADM)?;
            // A new member's settings are derived from the first member's, and could fail in a less clear
            // way.
            let layout = Layout::read(&directory, Layout::locations(&directory)?)?;
            for other in &layout.members {
                preflight::check_dialable(other, &[], &member.peer_url(), &layout.quoted_path)?;
            }
            create(arguments, &mut directory, &member)?;
        }
        (None, None) => {
            return Err(CommandError::syntax("a new member needs NAME=ADDRESS, such as m4=10.0.0.4"));
        }
    }
    let locations = Layout::locations(&directory)?;
    let cluster =
        connect(&arguments.cluster, &mut directory, locations, name, (Intent::Join, Scope::Everything))?;
    Run::new(cluster, Goal::default()).carry_out(directory, arguments.consent.consent())
}

fn create(arguments: &Add, directory: &mut Directory, member: &MemberAddress) -> Result<(), CommandError> {
    let name = &member.name;
    if directory.has(&environment::path_of(name)) {
        return Err(anyhow!(
            "{} exists, but cluster.env does not list it; move it out of the cluster directory",
            directory.show(name)
        )
        .into());
    }
    let server_names = ServerNames::of(&arguments.server_names, std::slice::from_ref(name))?;
    members::add(directory, member, &server_names.for_member(name))?;
    if arguments.witness {
        environment::set(directory, name, "ETCD_WITNESS", "true")?;
        environment::set(directory, name, "ETCD_ADVERTISE_CLIENT_URLS", "")?;
    }
    if arguments.replica {
        environment::set(directory, name, "ETCD_REPLICA", "true")?;
    }
    Ok(())
}

pub(super) fn remove(arguments: &Remove) -> Result<(), CommandError> {
    let mut directory = arguments.cluster.open()?;
    let name = &arguments.name;
    let original_locations = Layout::locations(&directory)?;
    let location = original_locations.iter().find(|location| location.path == *name);
    match location {
        Some(_) if original_locations.len() == 1 => {
            return Err(anyhow!("{name} is the only member. Add another member first").into());
        }
        Some(_) => members::remove(&mut directory, name)?,
        None => {}
    }
    let former_location = shared::last_removed(&directory, name, &original_locations);
    let was_in_directory = former_location.is_some();
    let model = directory.members()?.into_iter().next().unwrap_or_default();
    // The command also names a member that only another copy of the directory has had.
    if !was_in_directory && Log::read(&directory, &model)?.last_place_of(name) != Some(None) {
        trust_log::record(&mut directory, Change::Member { name, peer_url: None })?;
    }
    let locations = shared::with_former_machines(&directory, former_location.into_iter().collect())?;
    let cluster =
        shared::connect(&arguments.cluster, &mut directory, locations, |_| (Intent::Keep, Scope::Members))?;
    let world = cluster.world();
    // A node that is lost, or that kubeadm has reset, leaves only its member and its files to remove.
    if world.machines.iter().any(|machine| machine.intent == Intent::Leave && machine.host().is_some()) {
        let advice = format!("First run 'kubeadm reset' on the node of {name}, and then this command again");
        shared::leave_to_kubeadm(&directory, &advice)?;
    }
    let views = world.hosts().filter_map(|host| host.view.as_ref());
    let is_in_cluster = views.flat_map(|view| &view.members).any(|entry| entry.label() == name);
    // Without this check, a mistyped name would look like a removal that has succeeded.
    if !was_in_directory && !is_in_cluster {
        return Err(anyhow!("neither the cluster directory nor a running member knows {name:?}").into());
    }
    let goal = Goal { excluded_members: vec![name.clone()], ..Goal::default() };
    Run::new(cluster, goal).carry_out(directory, arguments.consent.consent())
}

pub(super) fn replace(arguments: &Replace) -> Result<(), CommandError> {
    let mut directory = arguments.cluster.open()?;
    let (name, member) = named_member(&arguments.member)?;
    let urls = peer_urls(&directory, name)?.with_context(|| {
        format!(
            "the cluster directory has no member {name:?}. If it was added from another copy of the \
             directory, first run 'kelson cluster pull'"
        )
    })?;
    let original_locations = Layout::locations(&directory)?;
    let cluster = match member {
        None => connect(
            &arguments.cluster,
            &mut directory,
            original_locations,
            name,
            (Intent::Replace, Scope::Members),
        )?,
        Some(member) => {
            if !member.is_at(&urls) {
                let advice =
                    format!("Remove {name} with 'kelson cluster remove'. {}", shared::JOIN_WITH_KUBEADM);
                shared::leave_to_kubeadm(&directory, &advice)?;
                members::relocate(&mut directory, std::slice::from_ref(&member))?;
            }
            connect_for_move(&arguments.cluster, &mut directory, name, &original_locations)?
        }
    };
    Run::new(cluster, Goal::default()).carry_out(directory, arguments.consent.consent())
}

/// Observes the machines for a move of the member `name`, together with its former machine. An interrupted
/// run may have recorded the move without clearing that one.
fn connect_for_move(
    flags: &ClusterFlags,
    directory: &mut Directory,
    name: &str,
    original_locations: &[MemberLocation],
) -> anyhow::Result<Cluster> {
    let mut former_locations: Vec<_> =
        shared::last_removed(directory, name, original_locations).into_iter().collect();
    // A member that keeps its address also keeps the settings on its machine.
    let scope = if former_locations.is_empty() { Scope::Members } else { Scope::Everything };
    let locations = shared::with_former_machines(directory, former_locations.clone())?;
    let cluster = connect(flags, directory, locations, name, (Intent::Replace, scope))?;

    // After a move that has failed, the cluster still lists the member at an earlier address.
    let world = cluster.world();
    let is_unobserved = |url: &String| !world.machines.iter().any(|machine| machine.peer_urls.contains(url));
    let listed_urls: Vec<_> =
        world.serving_views().flat_map(|view| &view.members).flat_map(|entry| &entry.peer_urls).collect();
    let former_count = former_locations.len();
    for path in members::removed(directory, name) {
        let location = MemberLocation::removed(path, None);
        let former = Layout::read(directory, vec![location.clone()])?.members.remove(0);
        if former.peer_urls.iter().any(|url| listed_urls.contains(&url) && is_unobserved(url)) {
            former_locations.push(location);
        }
    }
    if former_locations.len() == former_count {
        return Ok(cluster);
    }
    drop(cluster);
    let locations = shared::with_former_machines(directory, former_locations)?;
    connect(flags, directory, locations, name, (Intent::Replace, scope))
}

/// Observes the machines for a command that has the `task` for the member `name`. The others only learn of
/// it.
fn connect(
    flags: &ClusterFlags,
    directory: &mut Directory,
    locations: Vec<MemberLocation>,
    name: &str,
    task: (Intent, Scope),
) -> anyhow::Result<Cluster> {
    let task = |member: &desired::DesiredMember| {
        if member.name == name { task } else { (Intent::Keep, Scope::Members) }
    };
    shared::connect(flags, directory, locations, task)
}

/// Reads the second operand, which is `NAME` or `NAME=ADDRESS`.
fn named_member(operand: &str) -> Result<(&str, Option<MemberAddress>), CommandError> {
    Ok(match operand.split_once('=') {
        Some((name, _)) => (name, Some(MemberAddress::parse(operand).map_err(syntax_error)?)),
        None => (operand, None),
    })
}

/// Returns the peer URLs of the member `name`, if the directory has it.
fn peer_urls(directory: &Directory, name: &str) -> anyhow::Result<Option<Vec<String>>> {
    let layout = Layout::read(directory, Layout::locations(directory)?)?;
    Ok(layout.members.into_iter().find(|member| member.name == name).map(|member| member.peer_urls))
}
