//! Runs a scenario on one server: sets up its condition, repeats it, and takes the median of each time.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use tokio::time::Instant;

use super::background::start_writes;
use super::proxy::Proxy;
use super::scenario::{Condition, Scenario};
use super::slow_link;
use super::target::{Target, connect};
use crate::cluster::disk_io::DiskIo;

/// A scenario is repeated until it has run this often or for [`REPEAT_TIME`].
const REPEATS_MAX: usize = 5;
/// A longer time steadies the rows of 50 to 500 ms, but is spent twice for each scenario and condition.
const REPEAT_TIME: Duration = Duration::from_millis(300);
/// The limit on all repeats of a scenario, so that a server that never responds fails only its row.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Servers have settled when they use at most [`SETTLED_CPU_MAX`] in this window.
const SETTLE_WINDOW: Duration = Duration::from_millis(50);
/// One tick of the kernel's CPU accounting.
const SETTLED_CPU_MAX: Duration = Duration::from_millis(10);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a scenario on one server.
pub(super) struct Measured {
    /// The median of each of the scenario's times.
    pub(super) times: Vec<Duration>,
    /// What the cluster's volumes did in one repeat of the whole scenario, on average.
    pub(super) volumes: Option<DiskIo>,
}

/// Waits briefly until `targets` have done the work that the last scenario left, since they share the cores.
pub(super) async fn settle(targets: &[Target]) {
    // A member that has ended has no CPU time. Its next scenario reports the error.
    let usages = || targets.iter().filter_map(|target| target.cluster.usage().ok());
    let cpu = || usages().map(|usage| usage.cpu).sum::<Duration>();
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    while Instant::now() < deadline {
        let before = cpu();
        tokio::time::sleep(SETTLE_WINDOW).await;
        if cpu().saturating_sub(before) <= SETTLED_CPU_MAX {
            break;
        }
    }
}

/// Measures `scenario` under `condition`.
///
/// # Errors
/// If a response is wrong, a request fails, or [`TIMEOUT`] passes. `target` is then in an unknown state.
pub(super) async fn measure(
    target: &mut Target,
    scenario: &Scenario,
    condition: Condition,
    haproxy: &Path,
) -> anyhow::Result<Measured> {
    let volumes = target.cluster.count_volume_io()?;
    let measured = tokio::time::timeout(TIMEOUT, under_condition(target, scenario, condition, haproxy));
    let runs = measured.await.with_context(|| format!("no result within {TIMEOUT:?}"))??;
    let median_of = |step| {
        let mut times: Vec<Duration> = runs.iter().map(|times| times[step]).collect();
        times.sort_unstable();
        // Of two middle times the lower one counts, because noise only adds time.
        times[(times.len() - 1) / 2]
    };
    Ok(Measured {
        times: (0..scenario.names.len()).map(median_of).collect(),
        volumes: volumes.read()?.map(|io| io.per_run(runs.len() as u64)),
    })
}

async fn under_condition(
    target: &mut Target,
    scenario: &Scenario,
    condition: Condition,
    haproxy: &Path,
) -> anyhow::Result<Vec<Vec<Duration>>> {
    let leader = target.cluster.endpoints().swap_remove(target.cluster.leader().await?);
    match condition {
        Condition::Idle => repeat(target, scenario, &leader).await,
        Condition::Writes => {
            let writes = start_writes(&leader).await;
            let runs = repeat(target, scenario, &leader).await?;
            writes.stop().await?;
            Ok(runs)
        }
        Condition::Proxy => {
            let proxy = Proxy::start(haproxy, &leader).await?;
            repeat(target, scenario, &proxy.endpoint).await
        }
        Condition::SlowLink => {
            let (endpoint, relay) = slow_link::start(leader)?;
            let runs = repeat(target, scenario, &endpoint).await?;
            relay.stop().await?;
            Ok(runs)
        }
    }
}

async fn repeat(
    target: &mut Target,
    scenario: &Scenario,
    endpoint: &str,
) -> anyhow::Result<Vec<Vec<Duration>>> {
    target.channel = connect(endpoint).await?;
    endpoint.clone_into(&mut target.endpoint);
    let (start, mut runs) = (Instant::now(), Vec::new());
    while runs.len() < REPEATS_MAX && (runs.is_empty() || start.elapsed() < REPEAT_TIME) {
        runs.push(scenario.run(target).await?);
    }
    Ok(runs)
}
