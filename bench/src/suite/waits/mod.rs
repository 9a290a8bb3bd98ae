//! `waits`: times every RPC and every operator's command on Kelson and on etcd, and fails where Kelson is
//! slower.
//!
//! [`rows`] is the table of what is timed, and [`verdict`] has the limit. This module runs the table: it
//! keeps a loaded cluster of each server, and measures each scenario on one and then on the other.
//!
//! Most rows use one member with 110 MB of compressible and random values, from 100 bytes to 1 MB. Rows share
//! their clusters, so a row that runs alone finds less history than in a whole run. Each server uses its own
//! tools for snapshots, and other commands are timed as their RPC.

mod background;
mod data;
mod measure;
mod proxy;
mod report;
mod rows;
mod scenario;
mod selection;
mod slow_link;
mod target;
mod verdict;

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use tokio::time::Instant;

use self::data::Dataset;
use self::measure::Measured;
use self::report::Report;
use self::scenario::Condition;
use self::selection::Case;
use self::target::{Fixture, Programs, Target};
use self::verdict::Times;
use crate::cluster::binary;
use crate::cluster::disk_io::DiskIo;
use crate::cluster::volume::spec::VolumeSpec;

/// Where Debian installs HAProxy. That directory is only on root's `PATH`.
const DEBIAN_HAPROXY: &str = "/usr/sbin/haproxy";

/// The settings of `waits`.
pub(crate) struct Plan {
    /// Kelson's binary; `None` for the one in this program's directory.
    pub(crate) kelson: Option<String>,
    /// etcd's binary; `None` for the one on `PATH`.
    pub(crate) etcd: Option<String>,
    /// Texts of which a row's label must contain one. An empty list selects all rows.
    pub(crate) only: Vec<String>,
    /// Whether to print the labels instead of measuring.
    pub(crate) lists: bool,
    /// The emulated volume that each member gets, if any.
    pub(crate) volume: Option<VolumeSpec>,
    /// The directory for the members' data.
    pub(crate) directory: PathBuf,
}

/// Measures the selected rows, and prints each as it completes.
///
/// # Errors
/// If a program is missing or a cluster cannot be loaded; and, after all rows have run, if one has failed.
pub(crate) async fn run(plan: &Plan) -> anyhow::Result<()> {
    let groups = rows::groups();
    let cases = selection::select(&groups, &plan.only)?;
    if plan.lists {
        selection::labels(&cases).for_each(|label| println!("{label}"));
        return Ok(());
    }
    let haproxy = binary::on_path("haproxy").unwrap_or_else(|_| DEBIAN_HAPROXY.into());
    let needs_proxy = cases.iter().any(|case| case.condition == Condition::Proxy);
    anyhow::ensure!(haproxy.is_file() || !needs_proxy, "no haproxy on PATH");
    std::fs::create_dir_all(&plan.directory)?;
    let mut runner = Runner {
        programs: [kelson_programs(plan)?, etcd_programs(plan)?],
        haproxy,
        volume: plan.volume,
        directory: plan.directory.clone(),
        targets: Vec::new(),
    };
    println!("Kelson: {}\netcd: {}\n", runner.programs[0].server, runner.programs[1].server);
    let (start, mut report) = (Instant::now(), Report::begin(plan.volume));
    for case in &cases {
        runner.run(case, &mut report).await?;
    }
    report.finish(start.elapsed())
}

fn kelson_programs(plan: &Plan) -> anyhow::Result<Programs> {
    let server = plan.kelson.clone().map_or_else(binary::sibling_server, Ok)?;
    Ok(Programs { online_tool: PathBuf::from(&server), offline_tool: PathBuf::from(&server), server })
}

/// Finds etcd, and its tools in the same directory or else on `PATH`.
fn etcd_programs(plan: &Plan) -> anyhow::Result<Programs> {
    let server = match &plan.etcd {
        Some(server) => server.clone(),
        None => binary::on_path("etcd")?.to_string_lossy().into_owned(),
    };
    let tool = |name| {
        let sibling = Some(Path::new(&server).with_file_name(name)).filter(|path| path.is_file());
        let found = sibling.map_or_else(|| binary::on_path(name), Ok);
        found.with_context(|| format!("no {name} in the directory of {server}"))
    };
    Ok(Programs { online_tool: tool("etcdctl")?, offline_tool: tool("etcdutl")?, server })
}

/// One try of a case: the times or the error of Kelson, and then of etcd.
struct Try([anyhow::Result<Measured>; 2]);

impl Try {
    fn each(&self, step: usize) -> [Option<Duration>; 2] {
        self.0.each_ref().map(|measured| Some(measured.as_ref().ok()?.times[step]))
    }

    fn volumes(&self) -> [Option<DiskIo>; 2] {
        self.0.each_ref().map(|measured| measured.as_ref().ok()?.volumes)
    }

    fn times(&self, step: usize) -> Option<Times> {
        let [kelson, etcd] = self.each(step);
        Some(Times { kelson: kelson?, etcd: etcd? })
    }

    fn error(&self) -> Option<String> {
        let mut servers = ["Kelson", "etcd"].into_iter().zip(&self.0);
        servers.find_map(|(name, times)| Some(format!("{name}: {:#}", times.as_ref().err()?)))
    }
}

struct Runner {
    /// Kelson's programs, and then etcd's.
    programs: [Programs; 2],
    haproxy: PathBuf,
    volume: Option<VolumeSpec>,
    directory: PathBuf,
    /// A cluster for each of `programs`, or none before the first case and after an error.
    targets: Vec<Target>,
}

impl Runner {
    /// Measures `case`, a second time if one of its rows misses the limit, and reports its rows.
    ///
    /// An error gets no second try, because a wrong response is not noise.
    async fn run(&mut self, case: &Case<'_>, report: &mut Report) -> anyhow::Result<()> {
        let first = self.try_once(case).await?;
        let factor_max = case.scenario.factor_max;
        let misses = |step: usize| first.times(step).is_some_and(|times| times.misses(factor_max));
        let mut second = None;
        if case.rows.iter().any(|(step, _)| misses(*step)) {
            second = Some(self.try_once(case).await?);
        }
        let last = second.as_ref().unwrap_or(&first);
        for (step, label) in &case.rows {
            if let Some(error) = last.error() {
                report.add_error(label, last.each(*step), &error);
                continue;
            }
            let first = first.times(*step).expect("a try with an error is the last one");
            let (verdict, times) =
                verdict::decide(first, second.as_ref().and_then(|second| second.times(*step)), factor_max);
            report.add(label, verdict, times, last.volumes());
        }
        Ok(())
    }

    async fn try_once(&mut self, case: &Case<'_>) -> anyhow::Result<Try> {
        if self.targets.first().is_none_or(|target| target.fixture != case.fixture) {
            self.load(case.fixture).await?;
        }
        let result = Try([self.measure(0, case).await, self.measure(1, case).await]);
        if result.error().is_some() {
            self.targets.clear();
        }
        Ok(result)
    }

    async fn measure(&mut self, server: usize, case: &Case<'_>) -> anyhow::Result<Measured> {
        measure::settle(&self.targets).await;
        measure::measure(&mut self.targets[server], case.scenario, case.condition, &self.haproxy).await
    }

    /// Replaces both clusters with new ones that have `fixture`.
    async fn load(&mut self, fixture: Fixture) -> anyhow::Result<()> {
        self.targets.clear();
        let data = Rc::new(Dataset::generate(fixture.tables()));
        for programs in &self.programs {
            let target =
                Target::start(programs, fixture, Rc::clone(&data), self.volume, &self.directory).await;
            self.targets.push(target.with_context(|| format!("cannot load {}", programs.server))?);
        }
        for target in &self.targets {
            target.cluster.wait_until_idle().await?;
        }
        Ok(())
    }
}
