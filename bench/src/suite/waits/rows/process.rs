//! Scenarios that start and stop processes. A start ends with the first linearizable read, which is tried
//! every 10 ms.

use std::time::Duration;

use super::read::{gets, list};
use super::watch::{FIRST_REVISION, resume_quiet};
use crate::suite::waits::data::{CONFIG, NAMES, PODS, SECRETS};
use crate::suite::waits::scenario::{IDLE, Scenario};
use crate::suite::waits::target::{Target, connect};
use crate::workload::calls::{check_count, fill, put, timed};
use crate::workload::watchers::{Watchers, watch_prefix};

/// The prefix of the keys that are written just before a member ends.
const PREFIX: &str = "/before-restart/";

#[rustfmt::skip] // One line for each scenario.
pub(super) fn on_large_member() -> Vec<Scenario> {
    vec![
        Scenario::steps(["a graceful stop", "a restart until the first read", "the first lists after a restart"], IDLE, restart_and_list),
        Scenario::steps(["the first put after a restart", "the first 500 gets after a restart", "the first watcher resumes after a restart"], IDLE, first_requests),
        Scenario::one("a restart after kill -9 until the first read", IDLE, crash),
    ]
}

#[rustfmt::skip] // One line for each scenario.
pub(super) fn on_small_member() -> Vec<Scenario> {
    vec![
        Scenario::steps(["a graceful stop", "a restart until the first read"], IDLE, restart),
        Scenario::one("a graceful stop with an open watch", IDLE, stop_with_watcher),
        Scenario::one("a start on an empty directory", IDLE, async |t| bootstrap(t, 1).await),
        Scenario::one("the bootstrap of three members", IDLE, async |t| bootstrap(t, 3).await),
    ]
}

/// Times a graceful stop just after some writes, and the next start.
async fn restart(target: &mut Target) -> anyhow::Result<[Duration; 2]> {
    const KEYS: usize = 100;
    fill(&target.channel, PREFIX, KEYS, 1000, 0).await?;
    let (stop, ()) = timed(target.cluster.stop_member(0)).await?;
    let (start, ()) = timed(target.cluster.restart(0)).await?;
    target.channel = connect(&target.endpoint).await?;
    check_count(&target.channel, PREFIX, KEYS).await?;
    Ok([stop, start])
}

async fn restart_and_list(target: &mut Target) -> anyhow::Result<[Duration; 3]> {
    let [stop, start] = restart(target).await?;
    let lists = list(target, PODS).await? + list(target, SECRETS).await? + list(target, NAMES).await?;
    Ok([stop, start, lists])
}

async fn first_requests(target: &mut Target) -> anyhow::Result<[Duration; 3]> {
    restart(target).await?;
    let (write, _) = timed(put(&target.channel, "/after-restart", "value")).await?;
    let reads = gets(target, PODS, 500, false).await?;
    Ok([write, reads, resume_quiet(target, 1, FIRST_REVISION).await?])
}

/// Times the recovery of a member that was killed just after 5 MB of writes.
async fn crash(target: &mut Target) -> anyhow::Result<Duration> {
    const KEYS: usize = 5000;
    const CRASH_PREFIX: &str = "/before-crash/";
    fill(&target.channel, CRASH_PREFIX, KEYS, 1000, 0).await?;
    let time = target.cluster.crash_and_recover(0).await?;
    target.channel = connect(&target.endpoint).await?;
    check_count(&target.channel, CRASH_PREFIX, KEYS).await?;
    Ok(time)
}

async fn stop_with_watcher(target: &mut Target) -> anyhow::Result<Duration> {
    let _watcher =
        Watchers::create(&connect(&target.endpoint).await?, [watch_prefix(CONFIG.prefix, 0)]).await?;
    Ok(restart(target).await?[0])
}

async fn bootstrap(target: &Target, members: usize) -> anyhow::Result<Duration> {
    let (time, cluster) = target.cluster.bootstrap_another(members).await?;
    let endpoints = cluster.endpoints();
    put(&connect(&endpoints[0]).await?, PREFIX, "value").await?;
    check_count(&connect(&endpoints[members - 1]).await?, PREFIX, 1).await?;
    Ok(time)
}
