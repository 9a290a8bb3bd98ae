//! `kelson cluster pull`: brings a directory up to date from the machines, or writes a new one.
//!
//! `survey.rs` finds and reads the machines, and `setup/pull/` merges their files. The members are asked too,
//! because only they know the present member list. Their response is optional, so the command works without a
//! quorum and without a valid certificate.

mod survey;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use kelson_commands::common::output::CommandError;
use kelson_commands::common::values::{Sourced, given, nonempty, supplied};
use kelson_shared::base::escape::shell_word;

use self::survey::Survey;
use super::shared::{self, ConsentFlags, LoginFlags};
use crate::cluster::desired::binary::{Binary, Recipients};
use crate::cluster::desired::checked_address;
use crate::cluster::forecast::Forecast;
use crate::cluster::run::{Consent, ask, tell};
use crate::cluster::world::{Suffrage, World};
use crate::cluster::{deployments, notices, plan};
use crate::setup::cluster_env::{self, ClusterEnv};
use crate::setup::digest::sha256_hex;
use crate::setup::directory::Directory;
use crate::setup::names::parse_login;
use crate::setup::pull::{self, Listing, Login, Update};
use crate::setup::secrets::CLUSTER_ID_FILE;
use crate::setup::syntax_error;

/// Update the cluster directory from the hosts, or write a new one.
///
/// Fetch the member list, the members' settings and certificates, the data keys and the revocations from the
/// hosts. One ADDRESS is enough to find the others. This also takes over a cluster that was set up by hand.
///
/// The command needs SSH access, but neither a quorum nor a valid certificate, and restarts nothing. The
/// files that it replaces are kept in DIR/.pulled. It cannot fetch the keys of the CAs or of the archive,
/// because no host has them.
#[derive(Args)]
pub struct Pull {
    dir: String,
    #[arg(value_name = "ADDRESS")]
    addresses: Vec<String>,
    /// The SSH user; by default the SSH_USER of the cluster directory, or else root. A user other than root
    /// needs sudo without a password.
    #[arg(long, value_name = "USER", value_parser = parse_login)]
    ssh_user: Option<String>,
    /// The kelson binary that examines a static pod on its node; by default the running one.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// CA bundle that verifies the members, for a directory that has none.
    #[arg(long, env = "ETCDCTL_CACERT", value_name = "PATH")]
    cacert: Option<Sourced<String>>,
    /// Client certificate of the root user, which is copied if the cluster directory has no valid one.
    #[arg(long, env = "ETCDCTL_CERT", value_name = "PATH")]
    cert: Option<Sourced<String>>,
    /// Key of that certificate.
    #[arg(long, env = "ETCDCTL_KEY", value_name = "PATH")]
    key: Option<Sourced<String>>,
    #[command(flatten)]
    login: LoginFlags,
    #[command(flatten)]
    consent: ConsentFlags,
}

pub(super) fn run(arguments: &Pull) -> Result<(), CommandError> {
    let consent = arguments.consent.consent();
    let root = Path::new(&arguments.dir);
    let addresses = arguments.addresses.iter().map(|operand| checked_address(operand));
    let addresses = addresses.collect::<Result<Vec<_>, _>>().map_err(syntax_error)?;
    let mut survey = {
        let directory = Directory::open_or_empty(root)?;
        if addresses.is_empty() && !directory.has(cluster_env::FILE) {
            return Err(CommandError::syntax(
                "a new directory needs the address of a host, as in: kelson cluster pull my-cluster 10.0.0.1",
            ));
        }
        let binary = Binary::new(arguments.binary.clone(), Recipients::WithoutBinary)?;
        Survey::of(&directory, &addresses, arguments.ssh_user.as_deref(), binary)?
    };
    let mut login = read_login(arguments, root)?;
    if let Some(own) = survey.kubeadm_login() {
        login.fall_back_on(own.bundle, own.key_pair);
    }

    // The first plan gives the certificates with which the members are asked for their list.
    let mut directory = Directory::open_or_empty(root)?;
    let mut update = pull::plan(&mut directory, &survey.installations(), None, &login)?;
    let observation = observe(arguments, &directory, &survey);
    if let Some(listing) = observation.as_ref().ok().and_then(listing_in) {
        survey.follow(&listing);
        drop(directory);
        directory = Directory::open_or_empty(root)?;
        update = pull::plan(&mut directory, &survey.installations(), Some(&listing), &login)?;
    }

    let quoted_path = shell_word(&arguments.dir);
    let mut lines = match &observation {
        Ok(world) => states(world, &directory)?,
        Err(cause) => vec![format!(
            "The members could not be queried. The other commands will fail in the same way: {cause:#}."
        )],
    };
    lines.extend(survey.notes());
    lines.extend(describe(&update, &survey));
    lines.extend(update.notes.iter().cloned().chain(notices::of_directory(&directory, &quoted_path, false)));
    lines.iter().try_for_each(|line| tell(line))?;
    let has_work = directory.has_changes() || !survey.unmarked_addresses().is_empty();
    match consent {
        _ if !has_work => return tell("The cluster directory is up to date."),
        Consent::DryRun => return tell("This was a dry run, and nothing was changed."),
        Consent::Ask => ask()?,
        Consent::Given => {}
    }
    // The machines get the id first. A directory with an id that no machine has would take them for another
    // cluster's.
    survey.leave_ids()?;
    directory.commit()?;
    deployments::mark(root);
    tell(&format!(
        "The cluster directory {quoted_path} is up to date. Back it up again, and load its cluster.env again."
    ))
}

/// Reads the files that the flags and the `ETCDCTL_*` variables name.
fn read_login(arguments: &Pull, root: &Path) -> Result<Login, CommandError> {
    let read = |flag| match supplied(flag).map(|path| (std::fs::read(path), path)) {
        // The shell may still have the variables of the directory that is lost.
        Some((Err(_), _)) if given(flag).is_none() => Ok(None),
        Some((contents, path)) => contents.map(Some).with_context(|| format!("cannot read {path}")),
        None => Ok(None),
    };
    let directory = Directory::open_or_empty(root)?;
    let has_certificate =
        directory.has(cluster_env::FILE) && directory.has(&ClusterEnv::read(&directory)?.certificate_file);
    // As in the other commands, a variable does not take the place of the directory's certificate.
    let user = if has_certificate { given(&arguments.login.user) } else { supplied(&arguments.login.user) };
    let name = |user: &str| match nonempty(&arguments.login.password) {
        Some(_) => user.to_owned(),
        None => user.split(':').next().unwrap_or_default().to_owned(),
    };
    Ok(Login {
        ssh_user: arguments.ssh_user.clone(),
        bundle: read(&arguments.cacert)?,
        key_pair: read(&arguments.cert)?.zip(read(&arguments.key)?),
        user: user.map(name),
    })
}

/// Observes the cluster as the other commands will with the planned `directory`.
fn observe(arguments: &Pull, directory: &Directory, survey: &Survey) -> anyhow::Result<World> {
    let login = shared::login(&arguments.login, directory)?;
    let mut cluster = shared::observe(directory, login, arguments.binary.clone())?;
    // The machines may not have the directory's id yet, and the survey has found out whose they are.
    let unmarked_addresses = survey.unmarked_addresses();
    for site in &mut cluster.sites {
        if let Some(id) = site.wanted.files.get(CLUSTER_ID_FILE)
            && unmarked_addresses.contains(&site.wanted.address.as_str())
        {
            site.facts.digests.insert(CLUSTER_ID_FILE.to_owned(), sha256_hex(id));
        }
    }
    Ok(cluster.world())
}

/// Returns the newest member list in `world`.
fn listing_in(world: &World) -> Option<Listing> {
    let serving_view = world.serving_views().max_by_key(|view| view.applied_index);
    let entries = serving_view.or(world.newest_view())?.members.iter().filter(|entry| !entry.name.is_empty());
    Some(Listing {
        members: entries
            .clone()
            .filter_map(|entry| Some((entry.name.clone(), entry.peer_urls.iter().min()?.clone())))
            .collect(),
        replicas: entries
            .filter(|entry| entry.suffrage == Suffrage::Learner)
            .map(|entry| entry.name.clone())
            .collect(),
        is_current: serving_view.is_some(),
    })
}

/// Returns the state of each machine in `world` whose member `directory` is to have.
fn states(world: &World, directory: &Directory) -> anyhow::Result<Vec<String>> {
    let members = directory.members()?;
    let mut world = world.clone();
    world.machines.retain(|machine| members.contains(&machine.name));
    Ok(plan::text(&world, &Forecast::default()))
}

/// Returns the plan, with one step for each subdirectory.
fn describe(update: &Update, survey: &Survey) -> Vec<String> {
    let mut files_by_place = BTreeMap::<_, Vec<_>>::new();
    for path in &update.changed_paths {
        let (place, file) = path.split_once('/').unwrap_or(("the cluster directory", path));
        files_by_place.entry(place).or_default().push(file);
    }
    let mut steps: Vec<_> = files_by_place
        .iter()
        .map(|(place, files)| format!("Update the local files of {place}: {}.", files.join(", ")))
        .collect();
    if update.replaces_files {
        steps.push(format!("Keep the files that are replaced in {}.", update.backup));
    }
    let unmarked_addresses = survey.unmarked_addresses();
    if !unmarked_addresses.is_empty() {
        steps.push(format!(
            "Write a random id to /etc/kelson/{CLUSTER_ID_FILE} on {}.",
            unmarked_addresses.join(", ")
        ));
    }
    plan::numbered(&steps)
}
