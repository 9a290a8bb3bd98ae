//! The puts that run during a scenario, on a thread of their own so that they and the timed client do not
//! delay each other.

use std::time::Duration;

use anyhow::Context;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::target::connect;
use crate::client::background::{Background, Stop};
use crate::client::timer::Timer;
use crate::workload::calls::{numbered_key, put};
use crate::workload::values;

/// The prefix of the keys that [`start_writes`] puts.
pub(super) const BUSY_PREFIX: &str = "/busy/";
const BUSY_KEYS: usize = 100;
const BUSY_VALUE_BYTES: usize = 1000;
/// The interval between two puts, for 200 a second.
const PUT_INTERVAL: Duration = Duration::from_millis(5);
/// The puts that are sent before [`start_writes`] returns, so that a scenario starts on a server that is
/// being written.
const LEADING_PUTS: usize = 10;

/// One acknowledged put of [`start_writes`].
pub(super) struct Write {
    /// When the put was scheduled. Its latency counts from then, so a stall delays every put that it
    /// overlaps.
    pub(super) due: Instant,
    pub(super) latency: Duration,
    pub(super) revision: i64,
}

/// Starts 200 puts a second to `endpoint`. The result has all of them, or the error of one that failed.
pub(super) async fn start_writes(endpoint: &str) -> Background<Vec<Write>> {
    let endpoint = endpoint.to_owned();
    let (report_running, running) = oneshot::channel();
    let writes = Background::start(async move |mut stop: Stop| {
        let channel = connect(&endpoint).await?;
        let (mut timer, mut calls, mut due) = (Timer::new()?, JoinSet::new(), Instant::now());
        let mut report_running = Some(report_running);
        for index in 0.. {
            tokio::select! {
                _ = &mut stop => break,
                slept = timer.sleep_until(due) => slept?,
            }
            let (channel, key) = (channel.clone(), numbered_key(BUSY_PREFIX, index % BUSY_KEYS));
            calls.spawn(async move {
                let revision = put(&channel, key, values::random(BUSY_VALUE_BYTES)).await?;
                let latency = due.elapsed();
                anyhow::Ok(Write { due, latency, revision })
            });
            due += PUT_INTERVAL;
            if let Some(report) = report_running.take_if(|_| index == LEADING_PUTS) {
                let _ = report.send(());
            }
        }
        let writes: anyhow::Result<_> = calls.join_all().await.into_iter().collect();
        writes.context("a concurrent put failed")
    });
    // If the thread has failed instead, `Background::stop` returns its error.
    let _ = running.await;
    writes
}
