//! [`Cold`]: the steps of `large` that Kubernetes waits for after the member's machine has rebooted.
//!
//! They share a member with recorded Kubernetes [`Objects`]. Each step stops that member, empties its page
//! cache, and measures the start together with one kind of request. The start is included because a server
//! can read its file either before or after it begins to serve.
//!
//! With a volume, the cache is emptied by mounting the volume again. The steps need `xz`, and read
//! `bench/data` relative to the working directory.
//!
//! * `cold-list` lists the four resources at once, in pages of 10,000.
//! * `cold-page` lists one namespace's pods, in pages of 500.
//! * `cold-watch` watches the pods with `prev_kv` from before their updates, until it has those events.
//! * `cold-snapshot` receives a snapshot, and discards it.
//! * `cold-compact` physically compacts the rows that the updates replaced.

use anyhow::{Context, ensure};
use rustix::process::Signal;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Plan;
use super::light_client::LightClient;
use super::meter::Role;
use super::objects::{Objects, PODS, PODS_OF_NAMESPACE, RESOURCES, count_with_prefix};
use super::report::Row;
use super::steps::{self, AfterReboot, Step};
use super::target::Target;
use crate::client::rpc;
use crate::cluster::memory_limit::MemoryLimit;
use crate::workload::calls::{kv, list_request, timed};
use crate::workload::list;
use crate::workload::values::Values;
use crate::workload::watchers::{Watchers, watch_with_previous};

/// The puts of one transaction of the load, which must stay below `--max-request-bytes`.
const PUTS_PER_TXN: usize = 16;
/// The page size of kubectl and of client-go's pager.
const CLIENT_PAGE_KEYS: i64 = 500;

/// The objects of the cold steps, and what has been done to their member.
pub(super) struct Cold {
    objects: Objects,
    /// The cgroup, until the member is loaded. The load itself has no memory limit.
    memory_limit: Option<MemoryLimit>,
    /// The revision before the objects' updates; `None` before the load.
    before_updates: Option<i64>,
}

impl Cold {
    /// Reads the objects and creates the cgroup, so that a run fails early if either is impossible.
    pub(super) async fn new(plan: &Plan) -> anyhow::Result<Self> {
        Ok(Self {
            objects: Objects::read(&plan.cold.objects, plan.cold.bytes).await?,
            memory_limit: plan.cold.memory_bytes.map(MemoryLimit::create).transpose()?,
            before_updates: None,
        })
    }

    /// Prepares and measures one step.
    pub(super) async fn measure(
        &mut self,
        plan: &Plan,
        target: &mut Target,
        request: AfterReboot,
    ) -> anyhow::Result<Row> {
        let before_updates = match self.before_updates {
            Some(revision) => revision,
            None => self.load(plan, target).await?,
        };
        let meter = target.meter.clone();
        let expected = self.expected_count(request);
        meter.supervise("stopping", target.member().end(Signal::TERM)).await?;
        target.member().empty_caches()?;

        meter.clear();
        let (step, index_bytes) = (Step::Cold(request), target.data.index_bytes());
        let (counter, mut client) = (target.member().count_volume_io()?, None);
        let start = Instant::now();
        let work = async {
            target.start_again().await?;
            let (start_time, endpoint) = (start.elapsed(), target.member().endpoint());
            // The requests must not wait for the light client's first put, which can be slow.
            let connect = async {
                client = Some(timed(LightClient::start(endpoint)).await?);
                Ok(())
            };
            let ((), note) = tokio::try_join!(connect, send(target, request, before_updates, expected))?;
            Ok(format!("start {start_time:.1?}; {note}"))
        };
        let mut outcome = meter.supervise("measuring", work).await;
        let (time, member, volume) = (start.elapsed(), meter.cost(Role::Member), counter.read()?);

        let mut waits = None;
        if let Some((first_put, mut client)) = client {
            if outcome.is_ok() {
                outcome = meter.supervise("finishing", client.finish()).await.and(outcome);
            }
            let waits = waits.insert(client.waits());
            waits.put = waits.put.max(first_put);
        }
        Ok(Row {
            step,
            time,
            member,
            volume,
            joiner: None,
            formula_bytes: index_bytes + step.buffer_bytes(),
            waits,
            outcome: target.member().check_running().and(outcome),
        })
    }

    /// Replaces the member by one with the objects, and updates a tenth of them. Returns the revision before
    /// the updates.
    async fn load(&mut self, plan: &Plan, target: &mut Target) -> anyhow::Result<i64> {
        target.replace_member(plan, Values::Random).await?;
        target.data.keys = self.objects.count;
        let meter = target.meter.clone();
        let before_updates = meter.supervise("loading", self.put(target, self.objects.all())).await?;
        target.prepared_revision =
            meter.supervise("updating", self.put(target, self.objects.updated())).await?;
        meter.settle(plan.settle).await;
        target.member().set_memory_limit(self.memory_limit.take());
        Ok(*self.before_updates.insert(before_updates))
    }

    /// Puts the objects with `numbers`, and returns the revision afterwards.
    async fn put(&self, target: &mut Target, numbers: impl Iterator<Item = u64>) -> anyhow::Result<i64> {
        let puts = numbers.map(|number| self.objects.put_request(number));
        target.data.send(&target.channel, puts, PUTS_PER_TXN, &target.meter.bar).await?;
        rpc::revision(&target.channel).await
    }

    /// Returns the objects or events that `request` must receive.
    fn expected_count(&self, request: AfterReboot) -> u64 {
        match request {
            AfterReboot::List => self.objects.count,
            AfterReboot::Page => count_with_prefix(self.objects.all(), PODS_OF_NAMESPACE),
            AfterReboot::Watch => count_with_prefix(self.objects.updated(), PODS),
            AfterReboot::Snapshot | AfterReboot::Compact => 0,
        }
    }
}

/// Sends `request` to the member that has just started, and returns the note for its row.
async fn send(
    target: &mut Target,
    request: AfterReboot,
    before_updates: i64,
    expected: u64,
) -> anyhow::Result<String> {
    match request {
        AfterReboot::List => list_at_once(target, &RESOURCES, list::PAGE, expected).await,
        AfterReboot::Page => list_at_once(target, &[PODS_OF_NAMESPACE], CLIENT_PAGE_KEYS, expected).await,
        AfterReboot::Watch => resume_watch(target, before_updates, expected).await,
        AfterReboot::Snapshot => steps::snapshot(target).await,
        AfterReboot::Compact => Ok(format!("{} rows", steps::compact(target, true).await?)),
    }
}

/// Lists all of `prefixes` concurrently. Each has a connection of its own, as in kube-apiserver.
async fn list_at_once(
    target: &mut Target,
    prefixes: &[&'static str],
    page_keys: i64,
    expected: u64,
) -> anyhow::Result<String> {
    let mut lists = JoinSet::new();
    for &prefix in prefixes {
        let mut client = kv(&target.member().connect().await?);
        lists.spawn(async move { list::paged(&mut client, &list_request(prefix), page_keys).await });
    }
    let mut found = 0;
    while let Some(listed) = lists.join_next().await {
        found += listed??;
    }
    ensure!(found == expected, "the lists have {found} objects instead of {expected}");
    Ok(format!("{found} objects"))
}

/// Watches the pods after `revision`, until `expected` events have arrived. There can be more, because the
/// load repeats a transaction that timed out.
async fn resume_watch(target: &Target, revision: i64, expected: u64) -> anyhow::Result<String> {
    let mut watcher = Watchers::open(&target.channel, [watch_with_previous(PODS, revision + 1)]).await?;
    let bar = &target.meter.bar;
    bar.set_length(expected);
    let mut events = 0;
    while events < expected {
        let response = watcher.next().await.with_context(|| format!("after {events} events"))?;
        events += response.events.len() as u64;
        bar.set_position(events);
    }
    Ok(format!("{events} events"))
}
