//! Scenarios on 150 MB of history: how long watchers take to catch up, and how much they delay other clients.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use kelson_proto::etcdserverpb::WatchCreateRequest;
use kelson_proto::mvccpb::Event;
use prost::Message;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::watch::{FIRST_REVISION, replay, resume_quiet};
use crate::client::background::{Background, Stop};
use crate::stats::latency::Summary;
use crate::suite::waits::background::{BUSY_PREFIX, start_writes};
use crate::suite::waits::data::{CHURN, watch_keys};
use crate::suite::waits::scenario::Condition::Writes;
use crate::suite::waits::scenario::{DIRECT, IDLE, Scenario};
use crate::suite::waits::target::{QUIET_PREFIX, Target, connect};
use crate::workload::calls::timed;
use crate::workload::watchers::{Watchers, watch_prefix};

const CONNECTIONS: usize = 10;
const WATCHERS_PER_CONNECTION: usize = 10;
/// The keys of [`CHURN`] for each watcher, if the watchers divide them.
const KEYS_PER_WATCHER: usize = CHURN.keys / (CONNECTIONS * WATCHERS_PER_CONNECTION);
/// The least time over which a p99 is taken. It has 600 puts.
const SAMPLE_TIME: Duration = Duration::from_secs(3);

/// The revisions that the lagging watcher is behind, which have 20 MB.
const LAG_REVISIONS: i64 = 4000;
/// The interval at which other watchers resume from the first revision.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(200);
/// The time for which other watchers have been resuming when the lagging one starts.
const ARRIVALS_LEAD: Duration = Duration::from_secs(1);
/// The time after which the lagging watcher counts as starved.
const LAG_TIMEOUT: Duration = Duration::from_secs(10);

#[rustfmt::skip] // One line for each scenario.
pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::one("a watcher reads 6000 past revisions of 5 KB", IDLE, async |t| replay(t, CHURN, CHURN.versions - 2, false).await),
        Scenario::one("100 watchers catch up on their own keys of 150 MB", DIRECT, async |t| Ok(timed(catch_up_on_own_keys(&t.endpoint)).await?.0)),
        Scenario::one("a lagging watcher while others resume", &[Writes], lagging_watcher),
    ]
}

#[rustfmt::skip] // One line for each row.
pub(super) fn delays() -> Vec<Scenario> {
    let own_keys = [
        "p99 of puts while 100 watchers catch up on their own keys",
        "p99 of a synced watcher while 100 watchers catch up on their own keys",
    ];
    let all_keys = [
        "p99 of puts while 100 watchers catch up on all keys",
        "p99 of a synced watcher while 100 watchers catch up on all keys",
    ];
    vec![
        Scenario::steps(own_keys, IDLE, async |t| delays_during(t, keep_catching_up_on_own_keys).await),
        Scenario::steps(all_keys, IDLE, async |t| delays_during(t, read_all_keys).await),
    ]
}

/// Opens 100 watchers on several connections. `request` returns the watcher with a given number.
async fn open_watchers(
    endpoint: &str,
    request: impl Fn(usize) -> WatchCreateRequest,
) -> anyhow::Result<Vec<Watchers>> {
    let mut channels = Vec::new();
    for _ in 0..CONNECTIONS {
        channels.push(connect(endpoint).await?);
    }
    let (mut requests, mut streams) = ((0..).map(request), Vec::new());
    for channel in &channels {
        streams.push(Watchers::open(channel, requests.by_ref().take(WATCHERS_PER_CONNECTION)).await?);
    }
    Ok(streams)
}

/// Returns when 100 watchers, which divide the keys of [`CHURN`], have each read their whole history.
async fn catch_up_on_own_keys(endpoint: &str) -> anyhow::Result<()> {
    let own_keys = |number| number * KEYS_PER_WATCHER..(number + 1) * KEYS_PER_WATCHER;
    let mut readers = JoinSet::new();
    for mut stream in
        open_watchers(endpoint, |number| watch_keys(CHURN, own_keys(number), FIRST_REVISION)).await?
    {
        readers.spawn(async move { stream.receive(KEYS_PER_WATCHER * CHURN.versions).await.map(drop) });
    }
    readers.join_all().await.into_iter().collect()
}

async fn keep_catching_up_on_own_keys(endpoint: String) -> anyhow::Result<()> {
    let start = Instant::now();
    while start.elapsed() < SAMPLE_TIME {
        catch_up_on_own_keys(&endpoint).await?;
    }
    Ok(())
}

/// Reads the whole of [`CHURN`] with each of 100 watchers, for [`SAMPLE_TIME`] and until each stream has had
/// an event. All 15 GB would take minutes.
async fn read_all_keys(endpoint: String) -> anyhow::Result<()> {
    let streams = open_watchers(&endpoint, |_| watch_prefix(CHURN.prefix, FIRST_REVISION)).await?;
    let (end, mut readers) = (Instant::now() + SAMPLE_TIME, JoinSet::new());
    for mut stream in streams {
        readers.spawn(async move {
            while stream.next().await?.events.is_empty() {}
            while Instant::now() < end {
                if let Ok(response) = tokio::time::timeout_at(end, stream.next()).await {
                    response?;
                }
            }
            anyhow::Ok(())
        });
    }
    readers.join_all().await.into_iter().collect()
}

/// Returns the p99 of 200 puts a second while `load` runs, and the p99 of the time from a put to its event.
async fn delays_during(
    target: &Target,
    load: impl AsyncFnOnce(String) -> anyhow::Result<()> + Send + 'static,
) -> anyhow::Result<[Duration; 2]> {
    let mut synced = Watchers::create(&target.channel, [watch_prefix(BUSY_PREFIX, 0)]).await?;
    let endpoint = target.endpoint.clone();
    let mut run = std::pin::pin!(async {
        let writes = start_writes(&target.endpoint).await;
        let load = Background::start(async move |stop: Stop| {
            tokio::select! {
                result = load(endpoint) => result,
                _ = stop => Ok(()),
            }
        });
        load.join().await?;
        writes.stop().await
    });
    let mut arrivals = HashMap::new();
    let writes = loop {
        tokio::select! {
            writes = &mut run => break writes?,
            recorded = record_arrivals(&mut synced, &mut arrivals) => recorded?,
        }
    };
    while arrivals.len() < writes.len() {
        record_arrivals(&mut synced, &mut arrivals).await?;
    }
    let (mut puts, mut events) = (Summary::default(), Summary::default());
    for write in writes {
        puts.took(write.latency);
        events.took(*arrivals.get(&write.revision).context("a put has no event")? - write.due);
    }
    Ok([puts.quantile(0.99), events.quantile(0.99)])
}

/// Receives one response, and records its time of arrival for the revision of each event. The future is
/// cancel safe.
async fn record_arrivals(watcher: &mut Watchers, arrivals: &mut HashMap<i64, Instant>) -> anyhow::Result<()> {
    let (events, now) = (watcher.next().await?.events, Instant::now());
    for event in events {
        let revision = Event::decode(event)?.kv.unwrap_or_default().mod_revision;
        ensure!(arrivals.insert(revision, now).is_none(), "revision {revision} has arrived twice");
    }
    Ok(())
}

/// Times a watcher that is a little behind, while others keep resuming from the first revision as after an
/// outage.
async fn lagging_watcher(target: &mut Target) -> anyhow::Result<Duration> {
    let endpoint = target.endpoint.clone();
    let others = Background::start(async move |mut stop: Stop| {
        let (channel, mut streams) = (connect(&endpoint).await?, Vec::new());
        loop {
            streams.push(Watchers::open(&channel, [watch_prefix(QUIET_PREFIX, FIRST_REVISION)]).await?);
            if tokio::time::timeout(ARRIVAL_INTERVAL, &mut stop).await.is_ok() {
                return Ok(());
            }
        }
    });
    tokio::time::sleep(ARRIVALS_LEAD).await;
    let resume = resume_quiet(target, 1, target.quiet_revision - LAG_REVISIONS);
    let time = tokio::time::timeout(LAG_TIMEOUT, resume).await;
    others.stop().await?;
    time.with_context(|| format!("no event within {LAG_TIMEOUT:?}"))?
}
