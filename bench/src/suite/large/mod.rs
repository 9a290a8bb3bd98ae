//! `large`: loads one member with many keys, and measures the operations whose cost can grow with the data.
//!
//! [`steps`] defines the operations. This module runs each one on a cold page cache, while [`meter`] samples
//! the member's process and [`light_client`] records how long other requests wait. A failed step does not end
//! the run. The steps of [`recovery`] follow, on a new member that is stopped for each of them. Those of
//! [`cold`] come last, on a third member.
//!
//! `--dir` needs space for two copies of the database and its WAL, and for `export` about four times the size
//! of the values.
//!
//! The caches within the member stay warm. The peak of memory and the light client's waits include the time
//! in which the member settles after a step. The peak also includes memory that was kept from earlier steps,
//! and the mapped pages of etcd's database. A member that uses the CPU counts as making progress, so one in a
//! busy loop never times out.

mod cold;
mod data;
mod light_client;
mod meter;
mod objects;
mod recovery;
mod report;
mod steps;
mod target;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use tokio::time::Instant;

use self::cold::Cold;
pub(crate) use self::data::{KEYS_MIN, VALUE_BYTES_MAX};
use self::light_client::LightClient;
use self::meter::{Meter, Role};
use self::recovery::Recovery;
use self::report::Row;
pub(crate) use self::steps::Step;
use self::target::Target;
use crate::cluster::cleanup::StopSignals;
use crate::cluster::volume::VolumeCounter;
use crate::cluster::volume::spec::VolumeSpec;

/// The settings of `large`.
pub(crate) struct Plan {
    /// The binary of Kelson or etcd.
    pub(crate) server: String,
    /// The number of keys to load, at least [`KEYS_MIN`].
    pub(crate) keys: u64,
    /// The size of each value, at most [`VALUE_BYTES_MAX`].
    pub(crate) value_bytes: usize,
    /// The selected steps. The load runs even if it is not among them, unless all have a member of their own.
    pub(crate) steps: Vec<Step>,
    /// The time without progress after which a step fails.
    pub(crate) stall: Duration,
    /// The longest wait for the member to become idle, before and after a step.
    pub(crate) settle: Duration,
    /// The settings that apply only to the cold steps.
    pub(crate) cold: ColdPlan,
    /// The emulated volume that each member gets, if any.
    pub(crate) volume: Option<VolumeSpec>,
    /// The directory for the members' data and logs.
    pub(crate) directory: PathBuf,
}

/// The settings of the steps after a reboot.
pub(crate) struct ColdPlan {
    /// The total size of the objects.
    pub(crate) bytes: u64,
    /// The recorded history that has the objects, compressed with xz.
    pub(crate) objects: PathBuf,
    /// The limit on the member's memory and page cache.
    pub(crate) memory_bytes: Option<u64>,
}

impl Plan {
    pub(crate) fn has_cold_steps(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Cold(_)))
    }
}

/// Runs `plan`, and prints a Markdown table. The members' data is deleted at the end, also after SIGINT or
/// SIGTERM.
pub(crate) async fn run(plan: &Plan) -> anyhow::Result<()> {
    let signals = StopSignals::catch()?;
    let style = ProgressStyle::with_template("{prefix} {msg:20} {wide_bar} {percent:>3}%  {elapsed}")?;
    let bar = ProgressBar::no_length().with_style(style).with_finish(ProgressFinish::AndClear);
    let mut target = Target::start(plan, Meter::new(bar, plan.stall)).await?;
    let mut output = std::io::stdout();
    let result = signals.run(run_steps(plan, &mut target, &mut output)).await;
    result.and(target.delete().await)
}

/// Writes each step's row as soon as it is measured. Returns an error that names the failed steps, if there
/// are any.
async fn run_steps(plan: &Plan, target: &mut Target, output: &mut impl Write) -> anyhow::Result<()> {
    let bar = target.meter.bar.clone();
    let needs_load = plan.steps.iter().any(|step| !matches!(step, Step::Recovery(_) | Step::Cold(_)));
    let is_selected = |step: &Step| (*step == Step::Load && needs_load) || plan.steps.contains(step);
    let steps: Vec<Step> = Step::all().filter(is_selected).collect();
    let mut cold = None;
    if plan.has_cold_steps() {
        cold = Some(Cold::new(plan).await?);
    }
    bar.suspend(|| writeln!(output, "{}", report::heading(plan)))?;
    let (mut failed, mut recovery) = (Vec::new(), Recovery::default());
    for (number, &step) in steps.iter().enumerate() {
        bar.set_prefix(format!("{}/{} {}:", number + 1, steps.len(), step.name()));
        let row = match step {
            Step::Recovery(outage) => recovery.measure(plan, target, outage).await,
            Step::Cold(request) => {
                let cold = cold.as_mut().expect("the plan has a cold step");
                cold.measure(plan, target, request).await.map(Some)
            }
            _ => measure(plan, target, step).await.map(Some),
        };
        let text = match &row {
            Ok(Some(row)) => report::measured(plan, row),
            Ok(None) => report::skipped(plan, step),
            Err(error) => report::unmeasured(plan, step, error),
        };
        bar.suspend(|| writeln!(output, "{text}"))?;
        target.delete_joiner().await?;
        if !row.is_ok_and(|row| row.is_none_or(|row| row.outcome.is_ok())) {
            anyhow::ensure!(step != Step::Load, "the load failed, and every other step needs its keys");
            failed.push(step.name());
        }
    }
    anyhow::ensure!(failed.is_empty(), "failed steps: {}", failed.join(", "));
    Ok(())
}

/// Prepares and runs `step`. A failure of the preparation is an error, and one of the step itself is part of
/// the row.
async fn measure(plan: &Plan, target: &mut Target, step: Step) -> anyhow::Result<Row> {
    let meter = target.meter.clone();
    target.recover().await?;
    meter.supervise("preparing", step.prepare(target)).await?;
    // A restart is meant to find the member with recent writes that it has not checkpointed.
    if !matches!(step, Step::Restart | Step::Crash) {
        meter.settle(plan.settle).await;
    }
    target.empty_page_cache().await?;
    let start_client = LightClient::start(target.member().endpoint());
    let mut client = meter.supervise("connecting", start_client).await?;

    let index_bytes = target.data.index_bytes();
    meter.reset(target.member().process()?)?;
    let counter = target.member().count_volume_io()?;
    let start = Instant::now();
    let mut outcome = meter.supervise("measuring", step.run(target)).await;
    let time = start.elapsed();
    let (mut member, mut joiner) = (meter.cost(Role::Member), meter.cost(Role::Joiner));
    let volume = counter.read()?;
    let joiner_volume = target.joiner_volume.as_ref().map_or(Ok(None), VolumeCounter::read)?;

    // Work that a step leaves behind, such as writing tombstones, can also delay clients and take memory.
    if outcome.is_ok() {
        meter.settle(plan.settle).await;
        outcome = meter.supervise("finishing", client.finish()).await.and(outcome);
    }
    member.peak_bytes = meter.cost(Role::Member).peak_bytes;
    joiner.peak_bytes = meter.cost(Role::Joiner).peak_bytes;
    let waits = client.waits();
    if outcome.is_ok() {
        outcome = meter.supervise("counting keys", steps::check_keys(target)).await.and(outcome);
    }
    Ok(Row {
        step,
        time,
        member,
        volume,
        joiner: (step == Step::Join).then_some((joiner, joiner_volume)),
        formula_bytes: index_bytes.max(target.data.index_bytes()) + step.buffer_bytes(),
        waits: Some(waits),
        outcome: target.member().check_running().and(outcome),
    })
}

#[cfg(test)]
mod tests;
