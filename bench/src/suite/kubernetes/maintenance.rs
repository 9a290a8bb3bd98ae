//! What an operator does to the store during a run: a snapshot, a restart of the leader, the replacement of a
//! follower, and the rotation of the encryption key.

use std::time::Duration;

use tokio::time::Instant;

use super::plan::Plan;
use crate::client::{connection, rpc};
use crate::cluster::Cluster;
use crate::workload::kv;

/// The pause before each step, and the time that the leader stays down, are this fraction of the run.
const PAUSES_PER_RUN: u32 = 30;

/// Runs the steps that `plan` has, one after the other, and prints when each began and ended.
pub async fn run(name: &str, cluster: &mut Cluster, plan: &Plan, start: Instant) -> anyhow::Result<()> {
    let pause = plan.time / PAUSES_PER_RUN;
    let steps = Steps { name, start, pause };
    if plan.backup {
        if !plan.maintenance {
            tokio::time::sleep((plan.time / 4).saturating_sub(pause)).await;
        }
        steps.run(back_up(cluster.endpoints())).await?;
    }
    if !plan.maintenance {
        return Ok(());
    }
    let restart = async {
        let leader = cluster.leader().await?;
        cluster.restart_gracefully(leader, pause).await?;
        Ok(format!("stopped the leader, m{leader}, for {pause:.0?}"))
    };
    steps.run(restart).await?;
    let replace = async {
        let follower = (cluster.leader().await? + 1) % plan.members;
        cluster.replace(follower).await?;
        Ok(format!("replaced the follower m{follower}"))
    };
    steps.run(replace).await?;
    if plan.extras.encryption {
        cluster.rotate_key()?;
        for member in 0..plan.members {
            let convert = async {
                cluster.restart_gracefully(member, Duration::ZERO).await?;
                cluster.wait_until_converted(member).await?;
                Ok(format!("rotated the key of m{member}"))
            };
            steps.run(convert).await?;
        }
    }
    Ok(())
}

struct Steps<'a> {
    name: &'a str,
    start: Instant,
    pause: Duration,
}

impl Steps<'_> {
    /// Pauses, runs `step`, and prints the description that it returns.
    async fn run(&self, step: impl Future<Output = anyhow::Result<String>>) -> anyhow::Result<()> {
        tokio::time::sleep(self.pause).await;
        let began = self.start.elapsed();
        let what = step.await?;
        println!("{}: {what}, from {began:.1?} to {:.1?}", self.name, self.start.elapsed());
        Ok(())
    }
}

/// Streams a snapshot from the first member, on a thread of its own.
async fn back_up(endpoints: Vec<String>) -> anyhow::Result<String> {
    let bytes =
        kv::beside(async move || rpc::backup(&connection::connect(&endpoints, 1).await?[0]).await).await?;
    Ok(format!("took a snapshot of {} MiB", bytes >> 20))
}
