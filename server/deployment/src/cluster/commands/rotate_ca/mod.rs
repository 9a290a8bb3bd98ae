//! `kelson cluster rotate-ca`: takes the cluster through the stages of a [`Rotation`], and stops once for the
//! applications.
//!
//! `evidence.rs` asks the members whether the next stage may begin.
//!
//! With `--force` after a CA has expired, all stages up to the servers' new certificates are deployed
//! together, because the command cannot connect to any member. The removal of the old CAs stays separate,
//! because the command must trust the old server certificates until all are replaced.

mod evidence;

use anyhow::anyhow;
use clap::Args;

use super::shared::{self, ClusterFlags, ConsentFlags};
use crate::cluster::act::Cluster;
use crate::cluster::desired::{Layout, Scope};
use crate::cluster::notices;
use crate::cluster::run::{Consent, Run, tell};
use crate::cluster::world::{Goal, Intent, Restarts};
use crate::setup::directory::Directory;
use crate::setup::rotation::{Rotation, Stage};
use kelson_commands::common::output::CommandError;

/// Replace both CAs, and the keys of all members and clients.
///
/// Run this command twice. The first run makes the members accept two new CAs beside the old ones, issues new
/// keys to the peers and the clients, and lists the files that each application needs.
///
/// The second run checks that no client has used the old CA within the last day. It then issues new keys to
/// the servers, drops the old CAs, and restarts the members one at a time. The old keys are kept in
/// DIR/.rotations.
///
/// A member forgets its clients when it restarts, so the second run then waits until each client has
/// connected again. It cannot tell apart two programs with the same name and address.
#[derive(Args)]
pub struct RotateCa {
    /// Drop the old CAs even if clients may still use them, or if they have expired.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    consent: ConsentFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(super) fn run(arguments: &RotateCa) -> Result<(), CommandError> {
    let consent = arguments.consent.consent();
    let is_forced = arguments.force;
    shared::leave_to_kubeadm(
        &arguments.cluster.open()?,
        "It owns their certificates, which 'kubeadm certs renew' renews on each node",
    )?;
    let (mut directory, unfinished_rotation) = open(arguments, consent)?;
    let locations = Layout::locations(&directory)?;
    let mut cluster = shared::connect(&arguments.cluster, &mut directory, locations, |_| {
        (Intent::Keep, Scope::Certificates)
    })?;
    let (mut rotation, mut warnings) =
        plan_first_stage(&cluster, &mut directory, unfinished_rotation, is_forced)?;
    cluster.reload(&directory)?;
    warnings.extend(stage_overview(rotation.stage));
    let mut run = Run::new(cluster, goal(rotation.stage));
    run.has_further_stages = true;
    run.warnings = warnings;
    let Some(mut leftovers) = run.begin(directory, consent)? else {
        return Ok(());
    };
    while leftovers.is_empty() {
        // Only neighboring stages work together. A member that fell two behind would lose its peers.
        evidence::await_files(&run.cluster)?;
        let mut directory = arguments.cluster.open()?;
        rotation.advance(&mut directory)?;
        let is_end_of_run = matches!(rotation.stage, Stage::Applications | Stage::Done);
        if is_end_of_run {
            run.conclude(&[])?;
            // The stage is recorded last, so that no interruption keeps these lines from the user.
            let lines = next_steps(&rotation, &directory, &run.cluster.layout.quoted_path)?;
            lines.iter().try_for_each(|line| tell(line))?;
            return Ok(directory.commit()?);
        }
        tell(rotation.stage.describe())?;
        leftovers = run.apply_next_stage(directory, goal(rotation.stage))?;
    }
    run.conclude(&leftovers)
}

/// Plans the stage with which this run begins. Returns the rotation at that stage, and warnings about clients
/// that may be locked out.
fn plan_first_stage(
    cluster: &Cluster,
    directory: &mut Directory,
    unfinished_rotation: Option<Rotation>,
    is_forced: bool,
) -> Result<(Rotation, Vec<String>), CommandError> {
    evidence::check_directory(cluster)?;
    // Once a rotation is planned, `kelson certs renew` is no longer available as the remedy.
    if let Some(refusal) =
        cluster.sites.iter().find_map(|site| site.contradiction(&cluster.layout.quoted_path))
    {
        return Err(anyhow!("{refusal}. Nothing was changed").into());
    }
    if unfinished_rotation.is_none() && !is_forced {
        Rotation::check_nothing_is_lost(directory)?;
    }
    let mut warnings = Vec::new();
    let rotation = match unfinished_rotation {
        None if Rotation::has_expired_ca(directory)? => {
            // No member accepts a connection, so a wait for reports between the stages would never end.
            warnings = check_without_reports("A CA", is_forced)?;
            Rotation::begin(directory, Stage::Servers)?
        }
        // Without the old CA's key, only the new CA can give the servers valid certificates.
        None if !Rotation::has_client_ca_key(directory) && Rotation::has_expired_server(directory)? => {
            warnings = check_without_reports("A certificate of the members", is_forced)?;
            Rotation::begin(directory, Stage::Servers)?
        }
        // The first stage only adds CAs, which is safe without reports and without some members. It gives the
        // directory a certificate, which the repair of those members needs.
        None if cluster.credentials.lockout.is_some() => Rotation::begin(directory, Stage::Bundles)?,
        None => {
            evidence::await_files(cluster)?;
            Rotation::begin(directory, Stage::Bundles)?
        }
        // The second run drops the old CA, which locks out each client that still depends on it.
        Some(mut rotation) if rotation.stage == Stage::Applications => {
            let has_expired_certificate =
                Rotation::has_expired_server(directory)? || Rotation::has_expired_ca(directory)?;
            warnings = match has_expired_certificate {
                true => check_without_reports("A certificate of the members", is_forced)?,
                false => check_clients(cluster, directory, &rotation, is_forced)?,
            };
            rotation.advance(directory)?;
            rotation
        }
        // An interrupted run is resumed at its recorded stage.
        Some(rotation) => rotation,
    };
    let lacks_root = cluster.credentials.lockout.is_some()
        && !rotation.new_clients(directory)?.iter().any(|stem| stem == "root");
    if lacks_root {
        rotation.issue_root(directory)?;
    }
    Ok((rotation, warnings))
}

/// Opens the directory, and returns its unfinished rotation. If an earlier run was killed between two files
/// of a stage, this writes the others first, because the commands' own key may not match its certificate.
fn open(arguments: &RotateCa, consent: Consent) -> Result<(Directory, Option<Rotation>), CommandError> {
    let mut directory = arguments.cluster.open()?;
    let Some(rotation) = Rotation::unfinished(&directory)? else {
        return Ok((directory, None));
    };
    // The new CA may be among the files that are missing. `plan` reports any other failure of these reads.
    let already_issued_clients = rotation.new_clients(&directory).unwrap_or_default();
    rotation.plan(&mut directory)?;
    if directory.has_changes() && consent != Consent::DryRun {
        let mut clients = rotation.new_clients(&directory)?;
        clients.retain(|stem| !already_issued_clients.contains(stem));
        directory.commit()?;
        for stem in clients {
            tell(&format!("Issued a new {stem}.crt and {stem}.key."))?;
        }
        directory = arguments.cluster.open()?;
        let rotation = Rotation::unfinished(&directory)?;
        return Ok((directory, rotation));
    }
    Ok((directory, Some(rotation)))
}

/// Fails if a client may still depend on the old CA, unless `is_forced`. Returns the warnings about such
/// clients.
fn check_clients(
    cluster: &Cluster,
    directory: &Directory,
    rotation: &Rotation,
    is_forced: bool,
) -> Result<Vec<String>, CommandError> {
    cluster.connect_on_all_routes();
    let reports = evidence::await_files(cluster)?;
    let mut lines = evidence::former_clients(&reports, rotation.is_former_issuer(directory)?);
    lines.extend(evidence::unlisted_clients(
        &reports,
        &rotation.client_names(directory)?,
        rotation.age(directory)?,
    ));
    if lines.is_empty() || is_forced {
        let caveat = notices::incomplete_clients_caveat(&reports.iter().collect::<Vec<_>>());
        return Ok(lines.into_iter().chain(caveat).collect());
    }
    lines.iter().try_for_each(|line| tell(line))?;
    let cause = "the old CAs were not dropped. Give each application its new files, restart it, and run the \
         command again. If a client's files are missing from the cluster directory, first copy its old .crt \
         file there. An address that is no longer in use stays listed for a day. If none of the listed clients is \
         in use any more, or to lock them out, add --force";
    Err(anyhow!(cause).into())
}

/// Fails unless `is_forced`, because `expired` has expired and the members cannot be asked. Returns the
/// warning about that.
///
/// A machine that is lost does not stop this. Its member is locked out either way, and it can be replaced
/// only once the others have valid certificates.
fn check_without_reports(expired: &str, is_forced: bool) -> anyhow::Result<Vec<String>> {
    let warning = format!(
        "{expired} has expired, so the members cannot report their clients. An application is locked out \
         until it has its new certificate, its new key and client-ca.crt from the cluster directory."
    );
    match is_forced {
        true => Ok(vec![warning]),
        false => Err(anyhow!("nothing was changed. {warning} To replace the CAs in one run, add --force")),
    }
}

/// Returns what the run asks for at `stage`. The last stage restarts all members, because a member that
/// cannot load its new bundle keeps the old CAs.
fn goal(stage: Stage) -> Goal {
    Goal {
        restarts: match stage {
            Stage::Removal => Restarts::All,
            _ => Restarts::StoppedOrChanged,
        },
        ..Goal::default()
    }
}

/// Returns the lines that announce the stages of a run, beginning with `stage`.
fn stage_overview(stage: Stage) -> Vec<String> {
    let mut lines = vec![format!("This replaces the CAs. {}", stage.describe())];
    match stage {
        Stage::Bundles => lines.push(format!("This run then continues. {}", Stage::Identities.describe())),
        Stage::Servers => lines.extend([
            format!("This run then continues. {}", Stage::Removal.describe()),
            "An application that has not loaded the new client-ca.crt will not trust the members.".to_owned(),
        ]),
        _ => {}
    }
    lines
}

/// Returns what the user has to do after a run. `quoted_path` is the directory as a word of a command line.
fn next_steps(rotation: &Rotation, directory: &Directory, quoted_path: &str) -> anyhow::Result<Vec<String>> {
    let mut lines = vec![String::new()];
    if rotation.stage == Stage::Applications {
        lines.push("The members accept the old and the new CAs. Give each application all three files, and restart it:".to_owned());
        let clients = rotation.new_clients(directory)?;
        lines.push(String::new());
        lines.extend(clients.iter().map(|stem| format!("  {stem}.crt  {stem}.key  client-ca.crt")));
        lines.extend([String::new(), format!("Then finish with 'kelson cluster rotate-ca {quoted_path}'.")]);
        return Ok(lines);
    }
    lines.extend([
        "The CAs are replaced, and no member accepts the keys of the old ones. Give each application client-ca.crt once more, so that it \
         stops trusting the old CA."
            .to_owned(),
        format!("The old keys are in {}.", directory.show(&rotation.former())),
    ]);
    let mixed_bundles = Rotation::bundles_with_other_cas(directory)?;
    lines.extend(
        (!mixed_bundles.is_empty())
            .then(|| format!("These bundles still contain other CAs: {}.", mixed_bundles.join(", "))),
    );
    Ok(lines)
}
