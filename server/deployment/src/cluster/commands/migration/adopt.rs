//! `kelson cluster adopt`: moves a running etcd cluster to Kelson, and writes its directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use clap::Args;
use kelson_commands::common::output::CommandError;
use kelson_migration::shadow_dir::BESIDE_MEMBER;

use super::additions::{AdditionFlags, Additions};
use super::{MigrationFlags, MigrationInputs, is_stacked, kubeadm, parse_image, shown_flag};
use crate::cluster::desired::{DesiredMember, Layout};
use crate::cluster::migration::checks::{self, Report};
use crate::cluster::migration::decide::Step;
use crate::cluster::migration::fleet::Fleet;
use crate::cluster::migration::outage::Outage;
use crate::cluster::migration::run::{Beginning, Ending, Migration};
use crate::cluster::plan;
use crate::cluster::run::tell;
use crate::host_migration::environment_file;
use crate::host_migration::protocol::{Findings, Manager, Preparation, Server, State};
use crate::setup::directory::{Directory, MEMBER_SETTINGS};
use crate::setup::names::MemberAddress;
use crate::setup::pull::{self, Installation, Listing};
use crate::setup::secrets::{CLUSTER_ID_FILE, new_token};
use crate::setup::settings::{ETCD_UNIT_FILE, ETCD_USER_FILE, Unit};
use crate::setup::trust_log;

/// Migrate a running etcd cluster to Kelson, and write its directory.
///
/// Check the hosts of all members, save a snapshot, and replace etcd with Kelson on all hosts at once.
/// Clients see a short outage. If Kelson does not become healthy, the cluster is rolled back to etcd.
///
/// etcd must run under systemd, or as kubeadm's static pod. Kelson keeps etcd's user, files and paths, except
/// with Debian's etcd package (see --in-place). DIR is a new directory. The credentials must be those of
/// etcd's root user.
///
/// The hosts keep those credentials only while the command runs. The automatic rollback begins if a member
/// exits, if the data of a majority differs from etcd's, or after 15 s plus three election timeouts without
/// progress.
///
/// With kubeadm, kube-apiserver is stopped too, because the kubelet would otherwise wait more than 30 s for
/// it. A kubelet that uses a kube-apiserver on another host adds about 35 s to the outage. kubectl can show
/// the old image for some minutes, so check with `crictl ps`.
#[derive(Args)]
#[command(override_usage = "kelson cluster adopt DIR ADDRESS... [flags]")]
pub struct Adopt {
    /// Kelson's image, for static pods.
    #[arg(long, value_parser = parse_image)]
    image: Option<String>,
    #[command(flatten)]
    additions: AdditionFlags,
    /// Keep etcd's user and paths even with Debian's etcd package. Purging that package deletes them.
    #[arg(long)]
    in_place: bool,
    #[command(flatten)]
    migration: MigrationFlags,
}

const MIB: u64 = 1 << 20;
/// The size of etcd's database above which shadows convert it beforehand.
const SHADOW_THRESHOLD_BYTES: u64 = 100 * MIB;
/// The free space that a member needs besides the copies of its data.
const SPARE_BYTES: u64 = 256 * MIB;

pub(crate) fn run(arguments: &Adopt) -> Result<(), CommandError> {
    let image = arguments.image.clone();
    let mut own_flags = Vec::from_iter(shown_flag("--image", image.as_deref()));
    own_flags.extend(arguments.additions.shown().chain(arguments.in_place.then(|| "--in-place".to_owned())));
    let mut inputs = MigrationInputs::read(&arguments.migration, Server::Kelson, own_flags)?;
    inputs.access.options.is_in_place = arguments.in_place;
    let additions = Additions::read(&arguments.additions)?;
    let follows_members = false;
    let (mut fleet, machines_mark) = inputs.connect(follows_members)?;
    if !fleet.world().is_ready_to_migrate(inputs.unfinished_migration().is_some()) {
        match resume(&inputs, fleet, image.as_deref(), &additions)? {
            Some(returned) => fleet = returned,
            None => return Ok(()),
        }
        inputs.record = None;
    }
    begin(&inputs, fleet, machines_mark, image, &additions)
}

/// Continues an interrupted migration or rollback. Returns the machines if that has led back to etcd, so that
/// the migration can begin again.
fn resume(
    inputs: &MigrationInputs,
    mut fleet: Fleet,
    image: Option<&str>,
    additions: &Additions,
) -> Result<Option<Fleet>, CommandError> {
    let world = fleet.world();
    let has_record = inputs.unfinished_migration().is_some();
    let has_majority = world.is_majority(&world.matching(|_| true));
    let serving = world.serving(Server::Kelson);
    // A member that serves has a quorum, so the machines that are out of reach are not lost.
    let has_unseen_quorum = !has_majority && !serving.is_empty();
    let is_complete = !has_record && (world.other_than(&serving).is_empty() || has_unseen_quorum);
    let mut lines = checks::states(&fleet);
    if is_complete {
        lines.push("The cluster already runs Kelson.".to_owned());
        lines.push("To migrate another etcd on these hosts, name its unit with --unit.".to_owned());
        if !additions.is_empty() {
            let directory = &inputs.quoted_root;
            lines.push(format!(
                "This run has changed no setting. For that, use 'kelson init {directory} --archive-url URL' and \
                 'kelson cluster apply {directory} --set NAME=VALUE'."
            ));
        }
        lines.push(directory_advice(inputs));
        return lines.iter().try_for_each(|line| tell(line)).map(|()| None);
    }
    // Such a run could only fail, and its record would then keep `recover` from working.
    if !has_record && !has_majority {
        let mut findings = Findings::default();
        for machine in &world.machines {
            if let Err(cause) = &machine.state {
                findings.problem(format!("{}: {cause}.", machine.name));
            }
        }
        findings.problem(
            "A migration needs a majority of the hosts. If they are lost, see \
             docs/migration-by-hand.md#a-host-is-lost.",
        );
        return inputs.agree(&lines, &findings).map(|_| None);
    }
    lines.extend(plan::numbered(&[
        "Start Kelson where an earlier run left it stopped, and wait until it is healthy.".to_owned(),
        "If Kelson does not become healthy, roll back to etcd first.".to_owned(),
    ]));
    if !inputs.agree(&lines, &Findings::default())? {
        return Ok(None);
    }
    fleet.lock()?;
    let mut migration = inputs.migration(fleet, Server::Kelson, inputs.unfinished_migration());
    match migration.carry_out()? {
        Ending::Serves(others) if others.is_empty() && migration.memory.goal == Server::Etcd => {
            tell("etcd is healthy again, so the migration starts over.")?;
            tell("")?;
            Ok(Some(migration.fleet))
        }
        ending => finish(inputs, &migration, ending, image, additions).map(|()| None),
    }
}

/// Checks a cluster that etcd is in charge of, and moves it. `machines_mark` is its `cluster.id`.
fn begin(
    inputs: &MigrationInputs,
    mut fleet: Fleet,
    machines_mark: Option<Vec<u8>>,
    image: Option<String>,
    additions: &Additions,
) -> Result<(), CommandError> {
    if inputs.has_directory
        && inputs.unfinished_migration().is_none()
        && (machines_mark.is_none() || inputs.cluster_mark.is_none())
    {
        let cause = format!(
            "{} is the directory of another cluster. Choose a new directory. Nothing was changed",
            inputs.quoted_root
        );
        return Err(CommandError::Failed(cause));
    }
    let mut report = checks::before_migration(&mut fleet);
    match (fleet.has_static_pods(), &image) {
        (true, None) => report.findings.problem(
            "Static pods need Kelson's image. Pass it with --image; see docs/kubernetes.md#kubeadm.",
        ),
        (false, Some(_)) => {
            report.findings.problem("--image is only for static pods, but systemd runs these members.")
        }
        (true, Some(image)) => report.findings.warnings.extend(kubeadm::warning(image)),
        (false, None) => {}
    }
    if !additions.is_empty() {
        let mut surveys = report.surveys.values();
        report.findings.problems.extend(surveys.find_map(|survey| survey.settings_obstacle.clone()));
    }
    let mark = match machines_mark.or(inputs.cluster_mark.clone()) {
        Some(mark) => String::from_utf8_lossy(&mark).into_owned(),
        None => format!("{}\n", new_token()?),
    };
    let preparation = Preparation {
        cluster_mark: mark,
        image: image.clone(),
        has_shadow: has_shadows(&fleet, &mut report),
    };
    let mut directory = Directory::open_or_empty(&inputs.root)?;
    let mut members = BTreeMap::new();
    if report.findings.problems.is_empty() {
        let planned = plan_directory(&mut directory, inputs, &mut fleet, &report, &preparation)
            .and_then(|names| members_with(additions, &mut directory, &names));
        match planned {
            Ok(planned) => members = planned,
            Err(cause) => report
                .findings
                .problem(format!("Cannot write a cluster directory for this cluster: {cause:#}.")),
        }
        report.findings.problems.extend(additions.problems(&mut fleet, &members));
    }
    let snapshot = snapshot_path(inputs);
    let mut lines = checks::states(&fleet);
    if report.findings.problems.is_empty() {
        lines.extend(describe(inputs, &fleet, &mut report, &preparation, &snapshot));
        lines.extend(
            members
                .iter()
                .take(1)
                .flat_map(|(index, member)| additions.describe(member, &report.surveys[index].settings)),
        );
    }
    if !inputs.agree(&lines, &report.findings)? {
        return Ok(());
    }
    fleet.lock()?;
    // The agent writes the settings of a member under systemd, so that needs only the additions.
    members.retain(|_, member| member.is_static_pod() || !additions.is_empty());
    let no_record = None;
    let mut migration = inputs.migration(fleet, Server::Kelson, no_record);
    migration.beginning = Some(Beginning {
        directory: Some(directory),
        snapshot,
        preparation,
        members,
        settings: report.surveys.into_iter().map(|(index, survey)| (index, survey.settings)).collect(),
    });
    let ending = migration.carry_out()?;
    finish(inputs, &migration, ending, image.as_deref(), additions)
}

/// Whether the data is large enough for shadows, and every machine has the space for one.
fn has_shadows(fleet: &Fleet, report: &mut Report) -> bool {
    let bytes = fleet.database_bytes();
    let has_space = report
        .surveys
        .values()
        .all(|survey| survey.free_bytes.is_none_or(|free_bytes| free_bytes >= 2 * bytes + SPARE_BYTES));
    if bytes > SHADOW_THRESHOLD_BYTES && !has_space {
        let text = "With free space of twice the database's size on every host, the data would be converted \
             while etcd keeps serving.";
        report.findings.notes.push(text.to_owned());
    }
    bytes > SHADOW_THRESHOLD_BYTES && has_space
}

/// Plans `additions` in `directory`, and returns the members `names` with them.
fn members_with(
    additions: &Additions,
    directory: &mut Directory,
    names: &BTreeMap<usize, String>,
) -> anyhow::Result<BTreeMap<usize, DesiredMember>> {
    additions.plan(directory)?;
    let layout = Layout::read(directory, Layout::locations(directory)?)?;
    let member = |name: &String| layout.members.iter().find(|member| member.name == *name).cloned();
    Ok(names.iter().filter_map(|(index, name)| Some((*index, member(name)?))).collect())
}

/// Plans the directory that `kelson cluster pull` would write after the migration. Returns the name of each
/// machine's member, by the machine's index.
fn plan_directory(
    directory: &mut Directory,
    inputs: &MigrationInputs,
    fleet: &mut Fleet,
    report: &Report,
    preparation: &Preparation,
) -> anyhow::Result<BTreeMap<usize, String>> {
    let has_static_pods = fleet.has_static_pods();
    let own_login = &inputs.access.options.login;
    let mut login = pull::Login {
        ssh_user: Some(inputs.access.ssh_user.clone()),
        bundle: own_login.bundle.clone(),
        key_pair: own_login.key_pair.clone(),
        user: own_login.password.as_ref().map(|(name, _)| name.clone()),
    };
    let mut names = BTreeMap::new();
    let mut installations = Vec::new();
    let mut listing = Listing { is_current: true, ..Listing::default() };
    for (index, survey) in &report.surveys {
        let site = &mut fleet.sites[*index];
        let mut settings = survey.settings.clone();
        if let (true, Some(data_dir)) =
            (preparation.has_shadow && !has_static_pods, survey.settings.get("ETCD_DATA_DIR"))
        {
            settings.insert("ETCD_SHADOW_DIR".to_owned(), format!("{data_dir}/{BESIDE_MEMBER}"));
        }
        // The settings of a static pod stay in its manifest.
        let mut unit = Unit::default();
        if has_static_pods {
            unit = Unit::of_static_pod(Vec::new(), std::mem::take(&mut settings));
            let own = site.agent()?.remote.kubeadm_login()?;
            login.fall_back_on(own.bundle, own.key_pair);
        }
        // An earlier time under Kelson may have left a log.
        let mut files = site.agent()?.remote.own_files(&[trust_log::FILE.to_owned()])?;
        files.insert(MEMBER_SETTINGS.to_owned(), environment_file(&settings).into());
        files.insert(CLUSTER_ID_FILE.to_owned(), preparation.cluster_mark.clone().into());
        if let Ok(State { manager: Manager::Unit(unit), .. }) = &site.state {
            files.insert(ETCD_UNIT_FILE.to_owned(), format!("{unit}\n").into());
            files.insert(ETCD_USER_FILE.to_owned(), survey.user_drop_in.clone().into());
        }
        let cluster_id = site
            .state
            .as_ref()
            .ok()
            .and_then(|state| state.data)
            .map(|data| format!("{:x}", data.cluster_id));
        let installation = Installation::new(site.address.clone(), cluster_id, files, &unit);
        // The name becomes that of a subdirectory.
        MemberAddress::parse(&format!("{}=localhost", installation.name()))?;
        if listing.members.iter().any(|(name, _)| name == installation.name()) {
            bail!("two members have the name {}", installation.name());
        }
        listing.members.extend([(installation.name().to_owned(), installation.peer_url())]);
        names.insert(*index, installation.name().to_owned());
        installations.push(installation);
    }
    pull::plan(directory, &installations, Some(&listing), &login)?;
    Ok(names)
}

/// Returns a path in the directory at which no earlier move has left its snapshot.
fn snapshot_path(inputs: &MigrationInputs) -> PathBuf {
    let names = (1_u64..).map(|number| match number {
        1 => "before-kelson.db".to_owned(),
        _ => format!("before-kelson.{number}.db"),
    });
    names
        .map(|name| inputs.root.join(name))
        .find(|path| !path.exists())
        .expect("a directory has finitely many entries")
}

/// Returns the plan, and adds its warnings to `report`.
fn describe(
    inputs: &MigrationInputs,
    fleet: &Fleet,
    report: &mut Report,
    preparation: &Preparation,
    snapshot: &std::path::Path,
) -> Vec<String> {
    let world = fleet.world();
    let binary = &inputs.access.binary;
    let mut steps =
        vec![format!("Write the cluster directory, and save a snapshot as {}.", snapshot.display())];
    for changes_user in [false, true] {
        let surveys = report.surveys.iter().filter(|(_, survey)| survey.changes_user == changes_user);
        let names = world.names(&surveys.map(|(index, _)| *index).collect::<Vec<_>>());
        let program = format!("Kelson {}", binary.version.as_deref().unwrap_or_default());
        let program = program.trim_end();
        steps.extend((!names.is_empty()).then(|| match (&preparation.image, changes_user) {
            (Some(image), _) => format!("Pull {image} on {names}."),
            (None, false) => {
                format!("Install {program} on {names}, with etcd's user, settings and paths.")
            }
            (None, true) => format!(
                "Install {program} on {names}. The data goes to /var/lib/kelson, because \
                 purging Debian's etcd package deletes /var/lib/etcd."
            ),
        }));
    }
    steps.extend(
        preparation
            .has_shadow
            .then(|| "Convert a copy of the data on each host, while etcd keeps serving.".to_owned()),
    );
    steps.push("Repeat the checks. Then stop etcd and start Kelson, on all hosts at once.".to_owned());
    steps.push(
        "Compare the hashes with etcd's. If they differ, or if Kelson does not become healthy, roll back to etcd.".to_owned(),
    );
    let mut lines = plan::numbered(&steps);
    lines.extend(
        Outage::estimate(fleet, Server::Kelson, preparation.has_shadow).announce(&mut report.findings),
    );
    if preparation.image.is_none() {
        lines.push("Afterwards, a playbook for etcd no longer changes the settings, and must not change the members. Use 'kelson cluster' for both.".to_owned());
        report.findings.warnings.extend(binary.build_warning());
    }
    lines
}

/// Says how the migration has ended, and what comes next.
fn finish(
    inputs: &MigrationInputs,
    migration: &Migration,
    ending: Ending,
    image: Option<&str>,
    additions: &Additions,
) -> Result<(), CommandError> {
    let has_migrated = matches!(ending, Ending::Serves(_)) && migration.memory.goal == Server::Kelson;
    if has_migrated && migration.memory.has_tried(Step::Compare) {
        tell(match migration.has_equal_hash {
            true => "    The hashes are equal.",
            false => {
                "    No hash could be compared, because of a compaction or an interruption. The members \
                 compared their data with each other."
            }
        })?;
    }
    let result = inputs.conclude(migration, ending, Server::Kelson);
    if has_migrated {
        let mut lines = vec![directory_advice(inputs)];
        if migration.fleet.has_static_pods() {
            lines.extend(kubeadm::advice(image.unwrap_or_default(), is_stacked(&migration.fleet)));
        }
        lines.push(format!("To roll back to etcd, run 'kelson cluster leave {}'.", inputs.quoted_root));
        lines.iter().try_for_each(|line| tell(line))?;
    }
    result?;
    Ok(additions.verify(inputs).map_err(|cause| {
        anyhow!(
            "the migration is complete, but {cause:#}. Correct the cause, and run 'kelson cluster apply {}'",
            inputs.quoted_root
        )
    })?)
}

/// Returns what the operator should do about the directory of a cluster that runs Kelson.
fn directory_advice(inputs: &MigrationInputs) -> String {
    let directory = &inputs.quoted_root;
    match inputs.root.is_dir() {
        true => format!(
            "Copy {directory} to a safe place. It contains the snapshot, and credentials for all of the data.{}",
            lacking_files(&inputs.root).unwrap_or_default()
        ),
        false => format!(
            "To write the cluster directory, run 'kelson cluster pull {directory} {}'.",
            inputs.addresses[0]
        ),
    }
}

/// Returns a sentence about the files that the members need and the cluster directory at `root` lacks.
fn lacking_files(root: &Path) -> Option<String> {
    let directory = Directory::open(root).ok()?;
    let members = Layout::read(&directory, Layout::locations(&directory).ok()?).ok()?.members;
    let paths = members
        .iter()
        .flat_map(|member| member.needed_files.iter().filter(|path| member.file_at(path).is_none()));
    let mut paths: BTreeSet<_> = paths.cloned().collect();
    if let Some(certificate) = members
        .iter()
        .find(|member| member.is_static_pod())
        .and_then(|pod| pod.flattened.get("ETCD_CERT_FILE"))
    {
        paths = kubeadm::files_to_keep(certificate, paths);
    }
    let paths = Vec::from_iter(paths);
    (!paths.is_empty()).then(|| {
        format!(" Also keep a copy of the hosts' certificates and keys, which the directory lacks and a restore needs: {}.", paths.join(", "))
    })
}
