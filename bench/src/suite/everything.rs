//! `kelson-bench everything`: runs the comparison, the latency sweep, and the growth suite for both keys and
//! revisions. The long rows that have their own baseline run only on the server under test.

use std::time::Duration;

use tokio::time::Instant;

use crate::suite::compare;
use crate::suite::growth::{self, Growing};
use crate::suite::sweep;

/// Time for each rate of latency against load.
const SWEEP_SECONDS: u64 = 5;
/// How often server B's puts are measured at each size. They are only a reference, so a few pairs suffice.
const B_GROWTH_PAIRS: usize = 3;

/// Measures everything of `plan.a` and `plan.b`. Server B's history grows only as far as `time` has room for
/// it.
pub async fn measure(plan: &compare::Plan, time: Duration) -> anyhow::Result<()> {
    let end = Instant::now() + time;
    let (servers, directory) = ([plan.a.clone(), plan.b.clone()], &plan.directory);
    let mut report = compare::compare(plan).await?;
    sweep::compare(&servers, &sweep::RATES, SWEEP_SECONDS, 1, directory).await?;
    let history = Growing::Revisions { keys: growth::HISTORY_KEYS };
    // B's history matters least, so it comes last and gets the time that is left.
    for (growing, others_end) in [(Growing::Keys, None), (history, Some(end))] {
        let growth = growth::Plan {
            servers: servers.to_vec(),
            growing,
            sizes: growth::SIZES.to_vec(),
            value_bytes: growth::VALUE_BYTES,
            pairs: growth::PAIRS,
            others_pairs: B_GROWTH_PAIRS,
            others_end,
            directory: directory.clone(),
        };
        report.growth.push(growth::compare(&growth).await?);
        report.save(directory)?;
    }
    println!("report.md and report.json are in {}", directory.display());
    report.all_measured()
}
