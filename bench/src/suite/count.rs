//! `kelson-bench count`: counts the work of single requests, and fails if it has grown.
//!
//! Timings vary too much to show a loss of a few percent, and counts do not. Three members run under callgrind. One
//! client sends requests at a fixed, slow rate, so the work that timers cause is the same for each request on any
//! machine that keeps up.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::watch_client::WatchClient;
use kelson_proto::etcdserverpb::watch_request::RequestUnion;
use kelson_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tonic::Streaming;

use crate::client::connection::{self, Channel};
use crate::cluster::Cluster;
use crate::cluster::callgrind::Counts;
use crate::cluster::setup::Setup;
use crate::cluster::usage::wake_ups_of;
use crate::workload::{txn, values};

/// Requests of each kind that are counted, and the time from one to the next.
const REQUESTS: u32 = 400;
const PERIOD: Duration = Duration::from_millis(50);

/// Requests of each kind before the counting, during which callgrind translates their code.
const WARM_UP_REQUESTS: u32 = KEYS;

/// The time after the last request in which its background work ends, such as a checkpoint.
const SETTLING: Duration = Duration::from_secs(6);

/// Keys that the requests go to.
const KEYS: u32 = 100;

/// Streams that each watch all keys while events are counted. With several, events outweigh the puts that cause them.
const WATCHERS: u32 = 20;

/// Bytes of the value of a put, and of a Kubernetes node's lease.
const VALUE_BYTES: usize = 256;
const NODE_LEASE_BYTES: usize = 800;

/// The factor above a recorded figure at which the check fails.
const TOLERANCE: f64 = 1.05;

/// The same for wake-ups, which also depend on the disk and on the scheduler.
const WAKE_UP_TOLERANCE: f64 = 1.5;
/// The increase that never fails. A watch event's few allocations and system calls are the difference of two much larger
/// counts, and vary by more than the tolerance; a real loss adds a whole one.
const SLACK: f64 = 0.5;

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The binary.
    pub server: String,
    /// The file with the recorded figures.
    pub recorded: PathBuf,
    /// Whether that file is replaced instead of checked.
    pub records: bool,
    /// Where the cluster keeps its data, and callgrind's profiles stay.
    pub directory: PathBuf,
}

/// The content of the file: the counts for one request of each kind, by architecture.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Recorded(BTreeMap<String, Figures>);

type Figures = BTreeMap<String, Counts>;

/// Counts, prints a table, and checks or records the figures.
pub async fn run(plan: &Plan) -> anyhow::Result<()> {
    let path = plan.recorded.display();
    let mut recorded: Recorded = match std::fs::read(&plan.recorded) {
        Err(error) if plan.records && error.kind() == std::io::ErrorKind::NotFound => Recorded::default(),
        text => serde_json::from_slice(&text.with_context(|| path.to_string())?)
            .with_context(|| path.to_string())?,
    };
    let architecture = std::env::consts::ARCH;
    let before = recorded.0.remove(architecture).unwrap_or_default();
    anyhow::ensure!(
        plan.records || !before.is_empty(),
        "{path} has no figures for {architecture}; add them with --record true"
    );
    let figures = measure(plan).await?;
    let grown = report(&figures, &before);
    if plan.records {
        recorded.0.insert(architecture.to_owned(), figures);
        return Ok(std::fs::write(
            &plan.recorded,
            serde_json::to_string_pretty(&recorded)? + "\n",
        )?);
    }
    anyhow::ensure!(
        grown.is_empty(),
        "too far above the figure in {path}: {}. If the cost is intended, run with --record true",
        grown.join(", ")
    );
    Ok(())
}

/// Prints `figures` beside the `recorded` ones, and returns the names of those that exceed the tolerance.
fn report(figures: &Figures, recorded: &Figures) -> Vec<String> {
    let columns = |counts: Counts| {
        [
            ("instructions", counts.instructions, TOLERANCE),
            ("allocations", counts.allocations, TOLERANCE),
            ("system calls", counts.system_calls, TOLERANCE),
            ("wake-ups", counts.wake_ups, WAKE_UP_TOLERANCE),
        ]
    };
    let mut grown = Vec::new();
    println!("| request | instructions | allocations | system calls | wake-ups |\n|---|--:|--:|--:|--:|");
    for (request, counts) in figures {
        print!("| {request} |");
        let recorded = recorded.get(request).copied().unwrap_or_default();
        for ((what, count, tolerance), (_, before, _)) in columns(*counts).into_iter().zip(columns(recorded))
        {
            if count == 0.0 {
                print!(" |");
                continue;
            }
            let change = (before > 0.0).then(|| format!(" ({:+.1}%)", (count / before - 1.0) * 100.0));
            print!(" {count}{} |", change.unwrap_or_default());
            if count > (before * tolerance).max(before + SLACK) {
                grown.push(format!("{what} per {request}"));
            }
        }
        println!();
    }
    grown
}

/// Starts three members. Returns them with the index of the leader, and a connection to it.
async fn start(plan: &Plan, callgrind: bool) -> anyhow::Result<(Cluster, usize, Channel)> {
    std::fs::create_dir_all(&plan.directory)?;
    let setup = Setup {
        callgrind,
        // The default depends on the number of cores.
        workers: Some(0),
        ..Setup::of(3)
    };
    let cluster = Cluster::start_with(&plan.server, setup, &plan.directory).await?;
    let leader = cluster.leader().await?;
    let channel = connection::connect(&cluster.endpoints()[leader..=leader], 1)
        .await?
        .swap_remove(0);
    Ok((cluster, leader, channel))
}

async fn put(channel: &Channel, number: u32) -> anyhow::Result<()> {
    let request = PutRequest {
        key: key("key", number),
        value: values::random(VALUE_BYTES).into(),
        ..PutRequest::default()
    };
    Ok(KvClient::new(channel.clone()).put(request).await.map(drop)?)
}

/// Returns the wake-ups of each member during [`REQUESTS`] puts without callgrind, beginning with the leader.
async fn wake_ups(plan: &Plan) -> anyhow::Result<Vec<f64>> {
    let (cluster, leader, channel) = start(plan, false).await?;
    let mut members = cluster.processes()?;
    members.swap(0, leader);
    // A thread takes its count with it, so those of the start must have ended.
    tokio::time::sleep(2 * SETTLING).await;
    let before: Vec<_> = members.iter().map(wake_ups_of).collect();
    let mut pace = tokio::time::interval(PERIOD);
    for number in 0..REQUESTS {
        pace.tick().await;
        put(&channel, number).await?;
    }
    let since = |(member, before): (_, anyhow::Result<u64>)| {
        Ok(u32::try_from(wake_ups_of(member)?.saturating_sub(before?))?.into())
    };
    members.iter().zip(before).map(since).collect()
}

async fn measure(plan: &Plan) -> anyhow::Result<Figures> {
    let wake_ups = wake_ups(plan).await?;
    let (cluster, leader, channel) = start(plan, true).await?;
    let kv = || KvClient::new(channel.clone());
    let put = async |number| put(&channel, number).await;
    let get = async |number| {
        let request = RangeRequest {
            key: key("key", number),
            ..RangeRequest::default()
        };
        let found = kv().range(request).await?.into_inner().count;
        anyhow::ensure!(found == 1, "a key is missing");
        Ok(())
    };
    let mut revisions = [0; KEYS as usize];
    let renew = async |number| {
        let revision = &mut revisions[(number % KEYS) as usize];
        let value = values::random(NODE_LEASE_BYTES).into();
        let reply = kv()
            .txn(txn::put_if_unchanged(&key("node", number), *revision, value))
            .await?;
        let succeeded;
        (succeeded, *revision) = txn::outcome(reply.get_ref())?;
        anyhow::ensure!(succeeded, "a renewal met a conflict");
        Ok(())
    };
    let mut puts = count(&cluster, "put", put).await?;
    let gets = count(&cluster, "get", get).await?;
    let renewals = count(&cluster, "renewal", renew).await?;
    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        watchers.push(watch(&channel).await?);
    }
    let watched_put = async |number| {
        put(number).await?;
        for watcher in &mut watchers {
            let events = watcher.message().await?.map_or(0, |reply| reply.events.len());
            anyhow::ensure!(events == 1, "a put caused {events} events");
        }
        Ok(())
    };
    let watched = count(&cluster, "watched-put", watched_put).await?;
    let event = each(&watched, &puts, REQUESTS * WATCHERS);
    puts.swap(0, leader);
    for (counts, wake_ups) in puts.iter_mut().zip(wake_ups) {
        counts.wake_ups = wake_ups;
    }
    Ok(Figures::from([
        ("put".to_owned(), each(&puts, &[], REQUESTS)),
        ("put on the leader".to_owned(), each(&puts[..1], &[], REQUESTS)),
        (
            "put on a follower".to_owned(),
            each(&puts[1..], &[], 2 * REQUESTS),
        ),
        ("get".to_owned(), each(&gets, &[], REQUESTS)),
        ("renewal".to_owned(), each(&renewals, &[], REQUESTS)),
        ("watch event".to_owned(), event),
    ]))
}

/// Returns each member's work for [`REQUESTS`] calls of `request`, which gets their numbers. `name` is that of the profiles.
async fn count(
    cluster: &Cluster,
    name: &str,
    mut request: impl AsyncFnMut(u32) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<Counts>> {
    for number in 0..WARM_UP_REQUESTS {
        request(number).await?;
    }
    tokio::time::sleep(SETTLING).await;
    cluster.take_counts(name).await?;
    let start = Instant::now();
    for number in 0..REQUESTS {
        tokio::time::sleep_until(start + PERIOD * number).await;
        request(number).await?;
    }
    let end = start + PERIOD * REQUESTS;
    anyhow::ensure!(
        Instant::now() < end + SETTLING / 4,
        "the members fell behind one request per {PERIOD:?}; the machine is too busy to count"
    );
    tokio::time::sleep_until(end + SETTLING).await;
    cluster.take_counts(name).await
}

/// Returns the share of each of `requests` in what `total` has more than `base`, to two decimals.
fn each(total: &[Counts], base: &[Counts], requests: u32) -> Counts {
    let [total, base] = [total, base].map(|members| members.iter().copied().sum::<Counts>());
    let share = |total: f64, base: f64| ((total - base) / f64::from(requests) * 100.0).round() / 100.0;
    Counts {
        instructions: share(total.instructions, base.instructions).round(),
        allocations: share(total.allocations, base.allocations),
        system_calls: share(total.system_calls, base.system_calls),
        wake_ups: share(total.wake_ups, base.wake_ups),
    }
}

fn key(prefix: &str, number: u32) -> Bytes {
    format!("{prefix}/{:012}", number % KEYS).into()
}

/// Opens a stream that watches the keys of the puts.
async fn watch(channel: &Channel) -> anyhow::Result<Streaming<WatchResponse>> {
    let create = WatchCreateRequest {
        key: "key/".into(),
        range_end: "key0".into(),
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut replies = WatchClient::new(channel.clone())
        .watch(requests)
        .await?
        .into_inner();
    let created = replies.message().await?.is_some_and(|reply| reply.created);
    anyhow::ensure!(created, "a watch was not created");
    Ok(replies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_above_the_tolerance_or_without_a_record_fails() {
        let put = |instructions, allocations, system_calls| {
            let counts = Counts {
                instructions,
                allocations,
                system_calls,
                wake_ups: 20.0,
            };
            Figures::from([("put".to_owned(), counts)])
        };
        let recorded = put(1000.0, 100.0, 10.0);
        assert_eq!(report(&put(1049.0, 50.0, 10.0), &recorded), [""; 0]);
        assert_eq!(
            report(&put(1051.0, 100.0, 11.0), &recorded),
            ["instructions per put", "system calls per put"]
        );
        assert_eq!(report(&put(1.0, 3.8, 0.2), &put(1.0, 3.4, 0.1)), [""; 0]);
        assert_eq!(report(&recorded, &Figures::new()).len(), 4);
    }
}
