//! Scenarios of Watch on the large member: synced watchers, and watchers that resume from a past revision.

use std::time::Duration;

use anyhow::{Context, ensure};
use kelson_proto::etcdserverpb::watch_create_request::FilterType;
use kelson_proto::etcdserverpb::watch_request::RequestUnion;
use kelson_proto::etcdserverpb::{
    DeleteRangeRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest,
};

use crate::client::connection::Channel;
use crate::suite::waits::data::{MANIFESTS, NAMES, NODES, PODS, Table, watch_keys};
use crate::suite::waits::scenario::Condition::SlowLink;
use crate::suite::waits::scenario::{ALL, DIRECT, IDLE, LOCAL, Scenario};
use crate::suite::waits::target::{QUIET_PREFIX, Target};
use crate::workload::calls::{fill, kv, prefix_end, put, revision_of, timed};
use crate::workload::values;
use crate::workload::watchers::{Watchers, watch_prefix};

/// The prefix of the keys that these scenarios write for their synced watchers.
const PREFIX: &str = "/watched/";
/// The revision of the first write to a new cluster.
pub(super) const FIRST_REVISION: i64 = 2;

#[rustfmt::skip] // One line for each scenario.
pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::one("a watcher on a quiet prefix resumes over 110 MB", ALL, async |t| resume_quiet(t, 1, FIRST_REVISION).await),
        Scenario::one("a watcher resumes one revision behind", DIRECT, async |t| resume_quiet(t, 1, t.quiet_revision).await),
        Scenario::one("100 watchers on a quiet prefix resume", DIRECT, async |t| resume_quiet(t, 100, FIRST_REVISION).await),
        Scenario::one("a watcher reads 24 MB of past events", LOCAL, async |t| replay(t, NODES, 0, false).await),
        Scenario::one("a watcher reads 24 MB of past events with prev_kv", DIRECT, async |t| replay(t, NODES, 0, true).await),
        Scenario::one("a watcher reads 4 MB of past events", &[SlowLink], async |t| replay(t, NODES, NODES.versions - 1, false).await),
        Scenario::one("a watcher reads 40 MB of compressible past events", IDLE, async |t| replay(t, PODS, 0, false).await),
        Scenario::one("a watcher reads 50000 small past events", IDLE, async |t| replay(t, NAMES, 0, false).await),
        Scenario::one("a watcher reads 12 past events of 1 MB", IDLE, async |t| replay(t, MANIFESTS, 0, false).await),
        Scenario::one("100 watchers resume on their own keys of 24 MB", DIRECT, async |t| resume_each(t, 100).await),
        Scenario::one("2000 watchers resume on one key each", IDLE, async |t| resume_each(t, NODES.keys).await),
        Scenario::one("100 watchers resume on the same 1 MB", DIRECT, resume_together),
        Scenario::steps(["create", "a put until its event", "a progress request", "cancel"], ALL, async |t| lifecycle(&t.channel, &t.channel).await),
        Scenario::steps(["create 2000 watchers", "a put until 2000 watchers have it"], IDLE, async |t| fan_out(t, 2000, 256).await),
        Scenario::one("a put of 1 MB until 50 watchers have it", IDLE, async |t| Ok(fan_out(t, 50, 1_000_000).await?[1])),
        Scenario::steps(["a delete of 5000 keys until its events with prev_kv", "a watcher without puts resumes over that delete"], IDLE, large_delete),
    ]
}

/// Times `watchers` of the quiet prefix, from `start_revision` until each has the only event.
pub(super) async fn resume_quiet(
    target: &Target,
    watchers: usize,
    start_revision: i64,
) -> anyhow::Result<Duration> {
    let requests = vec![watch_prefix(QUIET_PREFIX, start_revision); watchers];
    let (time, event) =
        timed(async { Watchers::open(&target.channel, requests).await?.receive(1).await }).await?;
    let revision = event.kv.unwrap_or_default().mod_revision;
    ensure!(revision == target.quiet_revision, "an event of revision {revision}");
    Ok(time)
}

/// Times a watcher that reads all versions of `table` after `version`.
pub(super) async fn replay(
    target: &Target,
    table: Table,
    version: usize,
    prev_kv: bool,
) -> anyhow::Result<Duration> {
    let request = WatchCreateRequest {
        prev_kv,
        ..watch_prefix(table.prefix, target.revision_after(table, version) + 1)
    };
    let events = table.keys * (table.versions - version);
    let (time, last) =
        timed(async { Watchers::open(&target.channel, [request]).await?.receive(events).await }).await?;
    ensure!(last.prev_kv.is_some() == prev_kv, "prev_kv is wrong");
    let kv = last.kv.context("an event without a key")?;
    let is_newest = kv.mod_revision == target.revision_after(table, table.versions);
    let has_value = target.data.values(table, table.versions).contains(&kv.value);
    ensure!(is_newest && has_value, "the last event is wrong");
    Ok(time)
}

/// Times `watchers` that divide the keys of [`NODES`] between them, and read their whole history.
async fn resume_each(target: &Target, watchers: usize) -> anyhow::Result<Duration> {
    let (keys, start) = (NODES.keys / watchers, target.revision_after(NODES, 0) + 1);
    let requests = (0..watchers).map(|number| watch_keys(NODES, number * keys..(number + 1) * keys, start));
    let events = keys * NODES.versions;
    Ok(timed(async { Watchers::open(&target.channel, requests).await?.receive(events).await }).await?.0)
}

async fn resume_together(target: &mut Target) -> anyhow::Result<Duration> {
    const KEYS: usize = 500;
    let start = target.revision_after(NODES, NODES.versions - 1) + 1;
    let requests = vec![watch_keys(NODES, 0..KEYS, start); 100];
    Ok(timed(async { Watchers::open(&target.channel, requests).await?.receive(KEYS).await }).await?.0)
}

/// Times the creation of a watcher on `watching`, the event of a put on `writing`, a progress request and the
/// cancellation.
pub(super) async fn lifecycle(watching: &Channel, writing: &Channel) -> anyhow::Result<[Duration; 4]> {
    const WATCH_ID: i64 = 7;
    let request = WatchCreateRequest { watch_id: WATCH_ID, ..watch_prefix(PREFIX, 0) };
    let (create, mut watcher) = timed(Watchers::create(watching, [request])).await?;
    let (event, (revision, received)) =
        timed(async { tokio::try_join!(put(writing, PREFIX, "value"), watcher.receive(1)) }).await?;
    ensure!(received.kv.unwrap_or_default().mod_revision == revision, "the event is wrong");
    let (progress, response) =
        timed(watcher.call(RequestUnion::ProgressRequest(WatchProgressRequest {}))).await?;
    ensure!(revision_of(response.header)? >= revision, "the progress is behind the event");
    let request = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: WATCH_ID });
    let (cancel, response) = timed(watcher.call(request)).await?;
    ensure!(response.canceled, "the watcher was not canceled");
    Ok([create, event, progress, cancel])
}

/// Times `count` puts, each of which begins when the event of the one before has arrived.
pub(super) async fn successive_events(
    watching: &Channel,
    writing: &Channel,
    count: usize,
) -> anyhow::Result<Duration> {
    let mut watcher = Watchers::create(watching, [watch_prefix(PREFIX, 0)]).await?;
    let puts = async {
        for _ in 0..count {
            let (revision, event) = tokio::try_join!(put(writing, PREFIX, "value"), watcher.receive(1))?;
            ensure!(event.kv.unwrap_or_default().mod_revision == revision, "the event is wrong");
        }
        Ok(())
    };
    Ok(timed(puts).await?.0)
}

/// Times the creation of `count` watchers of one key, and then a put until all have its event.
async fn fan_out(target: &Target, count: usize, value_bytes: usize) -> anyhow::Result<[Duration; 2]> {
    let requests = vec![watch_prefix(PREFIX, 0); count];
    let (create, mut watchers) = timed(Watchers::create(&target.channel, requests)).await?;
    let write = put(&target.channel, PREFIX, values::random(value_bytes));
    let (deliver, (_, last)) = timed(async { tokio::try_join!(write, watchers.receive(1)) }).await?;
    ensure!(last.kv.unwrap_or_default().value.len() == value_bytes, "the event is wrong");
    Ok([create, deliver])
}

async fn large_delete(target: &mut Target) -> anyhow::Result<[Duration; 2]> {
    const KEYS: usize = 5000;
    const DELETED_PREFIX: &str = "/watched-until-deleted/";
    let filled = fill(&target.channel, DELETED_PREFIX, KEYS, 200, 0).await?;
    let deletes_from = |revision| WatchCreateRequest {
        prev_kv: true,
        filters: vec![FilterType::Noput.into()],
        ..watch_prefix(DELETED_PREFIX, revision)
    };
    let mut watcher = Watchers::create(&target.channel, [deletes_from(0)]).await?;
    let delete = DeleteRangeRequest {
        key: DELETED_PREFIX.into(),
        range_end: prefix_end(DELETED_PREFIX),
        prev_kv: false,
    };
    let (synced, first) = timed(async {
        kv(&target.channel).delete_range(delete).await?;
        watcher.receive(KEYS).await
    })
    .await?;
    let resume = async { Watchers::open(&target.channel, [deletes_from(filled)]).await?.receive(KEYS).await };
    let (resumed, second) = timed(resume).await?;
    ensure!(first.prev_kv.is_some() && first == second, "the events are wrong");
    Ok([synced, resumed])
}
