//! [`LightClient`]: puts, gets and watches one key during a step, and records the longest wait of each kind.
//!
//! It has its own thread and connection. A failed request is repeated, and its wait lasts until it succeeds.
//! Its watch stays open during SIGTERM, so a stop includes any time that the server waits for open streams.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use kelson_proto::mvccpb::Event;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::data::RETRY_PAUSE;
use crate::client::background::{Background, Stop};
use crate::client::connection::{self, Channel};
use crate::workload::calls::{get_request, kv, put};
use crate::workload::watchers::{Watchers, watch_with_previous};

const KEY: &str = "/light";
/// The pause between two puts, and between two gets. A stall is underestimated by at most this much.
const PAUSE: Duration = Duration::from_millis(50);
/// The acknowledged puts that may await their events. Beyond that, puts pause.
const AWAITED_EVENTS_MAX: usize = 65_536;

/// The longest waits of one step.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Waits {
    pub(super) put: Duration,
    pub(super) get: Duration,
    /// From the acknowledgement of a put to its event.
    pub(super) event: Duration,
    /// The attempts of all three kinds that failed.
    pub(super) errors: u64,
}

/// A running light client. Dropping it abandons its requests.
pub(super) struct LightClient {
    shared: Arc<Shared>,
    thread: Option<Background<()>>,
}

#[derive(Default)]
struct Shared {
    is_finishing: AtomicBool,
    puts: Mutex<Record>,
    gets: Mutex<Record>,
    events: Mutex<Record>,
}

/// The waits of one kind of request.
#[derive(Clone, Copy, Default)]
struct Record {
    longest_finished: Duration,
    waiting_since: Option<Instant>,
    errors: u64,
}

impl Record {
    fn longest(self) -> Duration {
        let current = self.waiting_since.map(|since| since.elapsed());
        self.longest_finished.max(current.unwrap_or_default())
    }
}

impl LightClient {
    /// Connects to `endpoint`, and returns once the watcher exists.
    pub(super) async fn start(endpoint: String) -> anyhow::Result<Self> {
        let shared = Arc::new(Shared::default());
        let (for_thread, (report_ready, ready)) = (Arc::clone(&shared), oneshot::channel());
        let thread = Background::start(async move |stop: Stop| {
            tokio::select! {
                result = for_thread.run(endpoint, report_ready) => result,
                _ = stop => Ok(()),
            }
        });
        let mut client = Self { shared, thread: Some(thread) };
        if ready.await.is_err() {
            client.finish().await?;
        }
        Ok(client)
    }

    /// Waits for one more put and get, and for the events of all puts.
    pub(super) async fn finish(&mut self) -> anyhow::Result<()> {
        self.shared.is_finishing.store(true, Ordering::Relaxed);
        let thread = self.thread.take().context("the light client has ended")?;
        thread.join().await.context("the light client failed")
    }

    /// Returns the longest waits so far, including those that have not ended.
    pub(super) fn waits(&self) -> Waits {
        let records =
            [&self.shared.puts, &self.shared.gets, &self.shared.events].map(|record| *record.lock());
        let [put, get, event] = records.map(Record::longest);
        let errors = records.iter().map(|record| record.errors).sum();
        Waits { put, get, event, errors }
    }
}

impl Shared {
    async fn run(&self, endpoint: String, ready: oneshot::Sender<()>) -> anyhow::Result<()> {
        let channel = &connection::connect(&[endpoint], 1).await?[0];
        let mut received = put(channel, KEY, "value").await?;
        let mut stream = Some(watch_after(channel, received).await?);
        let _ = ready.send(());

        let (acknowledged, mut awaited) = mpsc::channel(AWAITED_EVENTS_MAX);
        let puts = self.repeat(async move || {
            let revision =
                wait_for(&self.puts, Instant::now(), async || put(channel, KEY, "value").await).await;
            // The receiver outlives this loop.
            let _ = acknowledged.send((revision, Instant::now())).await;
        });
        let gets = self.repeat(async || {
            let get = async || Ok(kv(channel).range(get_request(KEY)).await?);
            wait_for(&self.gets, Instant::now(), get).await;
        });
        let events = async {
            while let Some((revision, since)) = awaited.recv().await {
                let receive = async || {
                    // After an error the stream is not put back, so the next attempt opens a new one.
                    let mut watcher = match stream.take() {
                        Some(watcher) => watcher,
                        None => watch_after(channel, received).await?,
                    };
                    while received < revision {
                        if let Some(event) = watcher.next().await?.events.pop() {
                            received =
                                Event::decode(event)?.kv.context("an event without a key")?.mod_revision;
                        }
                    }
                    stream = Some(watcher);
                    Ok(())
                };
                wait_for(&self.events, since, receive).await;
            }
        };
        tokio::join!(puts, gets, events);
        Ok(())
    }

    /// Repeats `request` until the client is finishing, and then once more.
    async fn repeat(&self, request: impl AsyncFn()) {
        while !self.is_finishing.load(Ordering::Relaxed) {
            request().await;
            tokio::time::sleep(PAUSE).await;
        }
        request().await;
    }
}

/// Watches the key after `revision`, with previous values as kube-apiserver does.
async fn watch_after(channel: &Channel, revision: i64) -> anyhow::Result<Watchers> {
    Watchers::open(channel, [watch_with_previous(KEY, revision + 1)]).await
}

/// Repeats `attempt` until it succeeds, and adds the time from `since` to `record`.
async fn wait_for<T>(
    record: &Mutex<Record>,
    since: Instant,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> T {
    record.lock().waiting_since = Some(since);
    loop {
        if let Ok(output) = attempt().await {
            let mut record = record.lock();
            record.longest_finished = record.longest();
            record.waiting_since = None;
            return output;
        }
        record.lock().errors += 1;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_spans_failed_attempts_and_counts_before_it_ends() {
        let record = Mutex::default();
        let mut results = [None, None, Some(()), Some(())].into_iter();
        for _ in 0..2 {
            wait_for(&record, Instant::now(), async || results.next().unwrap().context("refused")).await;
        }
        tokio::time::sleep(10 * RETRY_PAUSE).await;
        assert_eq!(record.lock().longest(), 2 * RETRY_PAUSE);
        assert_eq!(record.lock().errors, 2);

        let endless = wait_for::<()>(&record, Instant::now(), async || std::future::pending().await);
        tokio::time::timeout(5 * RETRY_PAUSE, endless).await.unwrap_err();
        assert_eq!(record.lock().longest(), 5 * RETRY_PAUSE);
    }
}
