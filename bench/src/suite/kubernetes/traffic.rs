//! [`Traffic`]: sends the periodic requests of nodes, pods and readers, each when it is due.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::api::Api;
use super::plan::Plan;
use super::record::{Kind, Record};

/// Most requests in flight for one stream of work. It covers 2 s of the fastest, so that a latency below that
/// builds no backlog in the generator.
const IN_FLIGHT_MAX: usize = 2048;

/// Seconds between a node's renewals of its lease, and between its status updates.
const RENEWAL_PERIOD: f64 = 10.0;
const STATUS_PERIOD: f64 = 300.0;

/// Gets per second, and as many probes of the revision.
const READS_PER_SECOND: f64 = 50.0;

/// The writes of a pod, in seconds after its creation. The updates are its binding, its statuses and its
/// deletion mark.
const POD_LIFE: [(f64, PodWrite); 8] = [
    (0.0, PodWrite::Create),
    (0.1, PodWrite::Update),
    (0.5, PodWrite::Update),
    (1.5, PodWrite::Update),
    (3.0, PodWrite::Update),
    (5.0, PodWrite::Update),
    (30.0, PodWrite::Update),
    (31.0, PodWrite::Delete),
];

/// The events of a pod, in seconds after its creation.
const POD_EVENTS: [f64; 5] = [0.1, 0.6, 1.6, 2.0, 3.1];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PodWrite {
    Create,
    Update,
    Delete,
}

/// What a stream of work does each time.
#[derive(Clone, Copy)]
enum Act {
    RenewLease,
    UpdateStatus,
    /// All writes of one pod.
    Pod,
    /// The event with this index in [`POD_EVENTS`].
    Event(usize),
    Get,
    Probe,
}

/// The load of a run.
pub struct Traffic {
    api: Arc<Api>,
    record: Arc<Record>,
    clock: Clock,
    pod_writes: tokio::sync::Semaphore,
}

/// The start of a run, and its end once that is known.
struct Clock {
    start: Instant,
    end: watch::Sender<Option<Instant>>,
}

/// Describes the load of `plan`.
pub fn describe(plan: &Plan) -> String {
    format!(
        "{} nodes, each renews its lease every {RENEWAL_PERIOD} s and updates its status every {STATUS_PERIOD} s; {} pods \
         stay, {}/s live for {} s with {} writes and {} events (gone after {:?}); {READS_PER_SECOND} gets and probes a \
         second each; {:?} values",
        plan.nodes,
        plan.pods,
        plan.pods_per_second,
        POD_LIFE[POD_LIFE.len() - 1].0,
        POD_LIFE.len(),
        POD_EVENTS.len(),
        plan.event_ttl,
        plan.values,
    )
}

impl Traffic {
    /// Returns the load of a run that begins at `start`, and goes on until [`Traffic::end_at`].
    pub fn new(api: Arc<Api>, record: Arc<Record>, start: Instant) -> Self {
        Self { api, record, clock: Clock::new(start), pod_writes: tokio::sync::Semaphore::new(IN_FLIGHT_MAX) }
    }

    /// Leaves out the requests that are due from `end` on.
    pub fn end_at(&self, end: Instant) {
        self.clock.end.send_replace(Some(end));
    }

    /// Returns the time in which requests were due.
    pub fn duration(&self) -> Duration {
        self.clock.end.borrow().unwrap_or_else(Instant::now) - self.clock.start
    }

    /// Waits until `due`. Returns `false`, without waiting further, once the run is known to end before that.
    pub async fn wait_until(&self, due: Instant) -> bool {
        self.clock.wait_until(due).await
    }

    /// Sends all requests, and waits for their results.
    pub async fn run(self: &Arc<Self>, plan: &Plan) -> anyhow::Result<()> {
        let (nodes, pods) = (plan.nodes as f64, plan.pods_per_second);
        let periodic = [
            (nodes / RENEWAL_PERIOD, 0.0, Act::RenewLease),
            (nodes / STATUS_PERIOD, 0.0, Act::UpdateStatus),
            (pods, 0.0, Act::Pod),
            (READS_PER_SECOND, 0.0, Act::Get),
            (READS_PER_SECOND, 0.0, Act::Probe),
        ];
        let events = POD_EVENTS.into_iter().enumerate();
        let streams =
            periodic.into_iter().chain(events.map(|(event, after)| (pods, after, Act::Event(event))));
        let streams = streams.map(|(rate, from, act)| Arc::clone(self).stream(rate, from, act));
        let mut streams: JoinSet<_> = streams.collect();
        while let Some(done) = streams.join_next().await {
            done??;
        }
        Ok(())
    }

    /// Does `act` `rate` times a second, starting `from` seconds into the run.
    async fn stream(self: Arc<Self>, rate: f64, from: f64, act: Act) -> anyhow::Result<()> {
        // A pod's task mostly sleeps, so its writes are bounded instead.
        let tasks_max = if matches!(act, Act::Pod) { usize::MAX } else { IN_FLIGHT_MAX };
        let mut tasks = JoinSet::new();
        for number in 0.. {
            let due = self.clock.start + Duration::from_secs_f64(from + number as f64 / rate);
            if !self.wait_until(due).await {
                break;
            }
            if tasks.len() >= tasks_max {
                tasks.join_next().await.transpose()?;
            }
            while tasks.try_join_next().transpose()?.is_some() {}
            tasks.spawn(Arc::clone(&self).act(act, number, due));
        }
        while tasks.join_next().await.transpose()?.is_some() {}
        Ok(())
    }

    async fn act(self: Arc<Self>, act: Act, number: u64, due: Instant) {
        let api = &self.api;
        let (kind, result) = match act {
            Act::RenewLease => (Kind::Lease, api.renew_lease(number, due).await),
            Act::UpdateStatus => (Kind::Node, api.update_status(number, due).await),
            Act::Event(event) => (Kind::Event, api.create_event(number, event, due).await),
            Act::Get => (Kind::Get, api.get(number).await),
            Act::Probe => (Kind::Probe, api.probe().await.map(drop)),
            Act::Pod => {
                let cached = AtomicI64::new(0);
                let write = |write, due| self.write_pod(number, &cached, write, due);
                return self.clock.live(due, write).await;
            }
        };
        self.record.note(kind, due, result);
    }

    async fn write_pod(&self, number: u64, cached: &AtomicI64, write: PodWrite, due: Instant) {
        let _permit = self.pod_writes.acquire().await;
        let result = match write {
            PodWrite::Create => self.api.create_pod(number, cached, due).await,
            PodWrite::Update => self.api.update_pod(number, cached, due).await,
            PodWrite::Delete => self.api.delete_pod(number, cached).await,
        };
        self.record.note(Kind::Pod, due, result);
    }
}

impl Clock {
    fn new(start: Instant) -> Self {
        Self { start, end: watch::Sender::new(None) }
    }

    async fn wait_until(&self, due: Instant) -> bool {
        let mut end = self.end.subscribe();
        tokio::select! {
            biased;
            _ = end.wait_for(|end| end.is_some_and(|end| end <= due)) => false,
            () = tokio::time::sleep_until(due) => true,
        }
    }

    /// Runs the writes of a pod that is due at `created`. Each waits for the previous one: an update that
    /// overtook the creation would create the pod itself.
    async fn live<F: Future<Output = ()>>(&self, created: Instant, write: impl Fn(PodWrite, Instant) -> F) {
        for (after, step) in POD_LIFE {
            let due = created + Duration::from_secs_f64(after);
            if !self.wait_until(due).await {
                return;
            }
            write(step, due).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn updates_wait_for_a_slow_creation_and_keep_their_due_times() {
        let start = Instant::now();
        let clock = Clock::new(start);
        clock.end.send_replace(Some(start + Duration::from_secs(2)));
        let sent = Mutex::new(Vec::new());
        let write = async |write, due: Instant| {
            sent.lock().push((write, (due - start).as_millis(), start.elapsed().as_millis()));
            if write == PodWrite::Create {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        clock.live(start, write).await;
        let expected = [
            (PodWrite::Create, 0, 0),
            (PodWrite::Update, 100, 1000),
            (PodWrite::Update, 500, 1000),
            (PodWrite::Update, 1500, 1500),
        ];
        assert_eq!(*sent.lock(), expected);
    }
}
