//! Finds the machine's member, its manager and its directories.

use std::path::{Path, PathBuf};

use anyhow::bail;
use kelson_migration::leave;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::etcd::Database;
use kelson_storage::etcd::wal::Follower;

use super::{Host, Runner};
use crate::host_migration::invocation::ServerInvocation;
use crate::host_migration::paths::{self, is_same};
use crate::host_migration::pod::Pod;
use crate::host_migration::process::Process;
use crate::host_migration::protocol::{Directories, Options, Server};
use crate::host_migration::service::{ORIGIN_FILE, Service, UNIT_FILE};
use crate::host_migration::system;
use crate::host_migration::unit::{KELSON, Unit, is_name_for_etcd};
use crate::host_migration::unit_settings::UnitSettings;
use crate::setup::settings::DEFAULT_DATA_DIR;

/// Returns etcd's unit: the one that the operator or an earlier migration has named, or else that of the only
/// etcd that runs.
fn find_unit(options: &Options) -> anyhow::Result<Unit> {
    let named = options.unit.as_deref().map(Unit::new).or_else(Unit::blocked_etcd);
    if let Some(unit) = named.or_else(|| system::read_line(UNIT_FILE).map(|name| Unit::new(&name))) {
        return Ok(unit);
    }
    let unit_of = |process: Process| {
        let unit = Unit::new(&process.service().filter(|name| is_name_for_etcd(name))?);
        (unit.process() == Some(process)).then_some(unit)
    };
    let mut units: Vec<_> =
        Process::all().filter(|process| process.name() == "etcd").filter_map(unit_of).collect();
    if units.len() > 1 {
        let names: Vec<_> = units.iter().map(|unit| unit.name.as_str()).collect();
        bail!(
            "it runs several members of etcd, in the units {}. Choose one with --unit",
            names.join(" and ")
        );
    }
    Ok(units.pop().unwrap_or_else(|| Unit::new("etcd")))
}

/// Returns `directory` by its path below `kelson_dir`, if its disk is mounted there too. Only by that path
/// can the data be renamed.
fn on_mount_of(directory: PathBuf, kelson_dir: &Path) -> PathBuf {
    let mut aliases = paths::entries(kelson_dir).into_iter();
    aliases.find(|alias| is_same(alias, &directory)).unwrap_or(directory)
}

/// Returns etcd's data directory and the member's settings, on a machine that no migration has left a record
/// on, and where etcd does not run. The flags say which unit is in charge.
fn without_record(
    unit: &Unit,
    is_kelson_in_charge: bool,
    is_etcd_in_charge: bool,
) -> anyhow::Result<(PathBuf, ServerInvocation)> {
    let kelson_settings = ServerInvocation::of_environment_file();
    let kelson_dir = kelson_settings.path("data-dir").unwrap_or_default();
    Ok(match UnitSettings::of(unit).complete() {
        Some(etcd_settings) if !is_kelson_in_charge && !paths::has_member(&kelson_dir) => {
            (etcd_settings.data_dir(), etcd_settings)
        }
        Some(etcd_settings) => (etcd_settings.data_dir(), kelson_settings),
        None if is_etcd_in_charge && kelson_settings.variables.is_empty() => bail!(
            "it does not run etcd as {}.service or as kubeadm's static pod. For another unit, pass --unit. \
             For a container, see docs/migration-by-hand.md",
            unit.name
        ),
        None => (kelson_dir, kelson_settings),
    })
}

/// Returns the directories with data that a leave has converted and that no etcd has used, unless the etcd
/// with `running` directories has a copy of that data. An interrupted run may have started etcd elsewhere.
fn unused_conversion(running: &Directories) -> Option<Directories> {
    let kelson_settings = ServerInvocation::of_environment_file();
    let data_dir =
        system::read_line(ORIGIN_FILE).map(PathBuf::from).or_else(|| kelson_settings.path("data-dir"))?;
    let wal_dir = kelson_settings.separate_wal_dir();
    let running_wal = running.wal_dir.clone().unwrap_or_else(|| running.data_dir.join("member/wal"));
    let (running_cluster, _) = Follower::ids(&running_wal).ok()?;
    let is_unused = leave::record_in(&data_dir)?.cluster_id != running_cluster
        && leave::kept_copy(&data_dir, wal_dir.as_deref()).is_ok_and(|kept| kept.is_some());
    is_unused.then_some(Directories { data_dir, wal_dir })
}

/// Fails if the etcd with `running` directories holds keys. Only the operator knows whether those or the
/// `converted` data count, because that etcd may have been restored from a snapshot and used for weeks.
fn check_is_empty(running: &Directories, converted: &Directories) -> anyhow::Result<()> {
    let database = Database::open(&ReadOnlyDisk::new(), &running.data_dir.join("member/snap/db"));
    if database.and_then(|database| database.newest()).is_ok_and(|(revision, _)| revision <= 1) {
        return Ok(());
    }
    let [running, converted] = [running, converted].map(|directories| directories.data_dir.display());
    bail!(
        "etcd runs on {running} and has keys there, but {converted} holds data that was converted for etcd and never used. If the \
         running etcd has the right data, move {converted}/member elsewhere. Otherwise stop etcd now, because it accepts writes into \
         the wrong data, and correct its settings. Then run the command again"
    )
}

fn are_same(one: &Directories, other: &Directories) -> bool {
    let is_one =
        |one: &Path, other: &Path| paths::resolve(one) == paths::resolve(other) || is_same(one, other);
    is_one(&one.data_dir, &other.data_dir)
        && match (&one.wal_dir, &other.wal_dir) {
            (Some(one), Some(other)) => is_one(one, other),
            (one, other) => one == other,
        }
}

impl Host {
    /// Finds the member. The error says why the machine has none that can be moved.
    pub(crate) fn find(options: Options) -> anyhow::Result<Self> {
        let unit = find_unit(&options)?;
        let has_unit = options.unit.is_some() || unit.is_blocked() || unit.process().is_some();
        let pod = if has_unit { None } else { Pod::find() };
        match pod {
            Some(pod) => pod.check_volumes().map(|()| Self::of_pod(pod, options)),
            None => Self::of_unit(unit, options),
        }
    }

    fn of_pod(pod: Pod, options: Options) -> Self {
        Self {
            options,
            in_charge: pod.in_charge(),
            running: pod.process(),
            has_exited: false,
            settings: pod.settings.clone(),
            data_dir: pod.settings.data_dir(),
            wal_dir: pod.settings.separate_wal_dir(),
            foreign_directories: None,
            runner: Runner::Pod(pod),
        }
    }

    fn of_unit(unit: Unit, options: Options) -> anyhow::Result<Self> {
        let kelson_unit = Unit::new(KELSON);
        // A unit that is starting and has no process waits for its next attempt. The state is read first,
        // because a start that begins between the two questions must not look like that.
        let [etcd_is_between_attempts, kelson_is_between_attempts] = [&unit, &kelson_unit]
            .map(|unit| ["activating", "failed"].contains(&&*unit.property("ActiveState")));
        let (etcd, kelson) = (unit.process(), kelson_unit.process());
        let is_kelson_in_charge = kelson.is_some() || (!kelson_unit.is_blocked() && kelson_unit.is_enabled());
        let is_etcd_in_charge = !is_kelson_in_charge && !unit.is_blocked();
        let etcds_settings = etcd.filter(|process| process.open_data_dir().is_some()).map(|process| {
            let mut settings = ServerInvocation::of_process(process);
            settings.drop_what_etcd_ignores();
            settings
        });
        let name = &unit.name;
        if let Some(moved) =
            Unit::blocked_etcd().filter(|moved| moved.name != *name && etcds_settings.is_some())
        {
            bail!(
                "{}.service was already migrated to Kelson on this host. A host has only one kelson.service, \
                 so {name}.service cannot be migrated too",
                moved.name
            );
        }
        let running_directories = etcds_settings.as_ref().filter(|_| is_etcd_in_charge).map(|settings| {
            Directories { data_dir: settings.data_dir(), wal_dir: settings.separate_wal_dir() }
        });
        let mut expected_directories = options.etcd_directories.clone();
        if let (None, Some(running)) = (&expected_directories, &running_directories)
            && let Some(converted) = unused_conversion(running)
        {
            check_is_empty(running, &converted)?;
            expected_directories = Some(converted);
        }
        let foreign_directories = running_directories.filter(|running| {
            expected_directories.as_ref().is_some_and(|expected| !are_same(running, expected))
        });
        let (etcd_dir, settings) = match (etcds_settings, system::read_line(ORIGIN_FILE)) {
            (Some(settings), _) if is_etcd_in_charge => (settings.data_dir(), settings),
            (_, Some(origin)) => (origin.into(), ServerInvocation::of_environment_file()),
            _ if is_etcd_in_charge && etcd.is_some() && !kelson_unit.is_blocked() => bail!(
                "the main process of {name}.service is not etcd. The unit may start etcd in a container, or \
                 through a script without exec. This command cannot migrate such an etcd; see \
                 docs/migration-by-hand.md"
            ),
            _ => without_record(&unit, is_kelson_in_charge, is_etcd_in_charge)?,
        };
        let directories = expected_directories
            .unwrap_or_else(|| Directories { data_dir: etcd_dir, wal_dir: settings.separate_wal_dir() });
        let mut service = Service::new(unit, &directories.data_dir, directories.wal_dir.as_deref());
        service.etcd_dir = on_mount_of(service.etcd_dir, &paths::resolve(Path::new(DEFAULT_DATA_DIR)));
        let is_etcd_running = is_etcd_in_charge && etcd.is_some();
        let data_dir = if is_etcd_running { &service.etcd_dir } else { service.data_dir() }.to_owned();
        let has_kelsons_data = data_dir.join("member/identity").exists();
        if is_etcd_running
            && has_kelsons_data
            && etcd.is_some_and(|process| {
                process.name() == KELSON || process.program().is_some_and(|path| path.ends_with(KELSON))
            })
        {
            bail!(
                "{}.service already runs Kelson. 'kelson-move from-etcd' switches the member to Kelson's own unit",
                service.etcd.name
            );
        }
        let in_charge = match (is_kelson_in_charge, is_etcd_in_charge && !has_kelsons_data) {
            (true, _) => Some(Server::Kelson),
            (false, true) => Some(Server::Etcd),
            (false, false) => None,
        };
        Ok(Self {
            options,
            in_charge,
            running: kelson
                .map(|process| (Server::Kelson, process))
                .or(etcd.map(|process| (Server::Etcd, process))),
            has_exited: match in_charge {
                Some(Server::Kelson) => kelson_is_between_attempts && kelson.is_none(),
                Some(Server::Etcd) => etcd_is_between_attempts && etcd.is_none(),
                None => false,
            },
            settings,
            data_dir,
            wal_dir: service.wal_dir.clone(),
            foreign_directories,
            runner: Runner::Service(service),
        })
    }
}
