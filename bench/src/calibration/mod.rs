//! Measures the limits of the machine, which the results of a comparison must be read against.
//!
//! * [`disk`]: fdatasync latency with one writer, with three, and during three simulated checkpoints; the
//!   cost of a read from the page cache.
//! * [`host_stalls`]: how long the hypervisor stops the whole machine.
//! * [`large_values`]: the disk's throughput for large values.
//! * [`null_cluster`]: latency and peak throughput of the load generators against a null server, and read
//!   latency from three null servers that call each other before they respond.

pub mod disk;
pub mod host_stalls;
mod large_values;
pub mod null_cluster;

use std::fmt;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;

use self::disk::{WRITE_BYTES, beside_checkpoints, syncs};
use self::host_stalls::HostStalls;
use self::null_cluster::{BesideRow, NullCluster, ToolRow, lone_load};
use crate::stats::latency::Summary;
use crate::workload::kv::{self, Work};

/// Time for each measurement.
const TIME: Duration = Duration::from_secs(2);
/// Writers that sync at once, as members of a cluster on one machine do.
const WRITERS: usize = 3;

/// Bytes of the values that are called large.
const LARGE_VALUE_BYTES: u64 = 16 * 1024;

/// The measured limits of the machine. Times are in microseconds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Calibration {
    /// Half of the syncs of one writer took no longer.
    pub sync_p50: u64,
    /// Of a hundred, 99.
    pub sync_p99: u64,
    /// With three writers, each to its own file.
    pub shared_sync_p50: u64,
    /// Of a hundred, 99.
    pub shared_sync_p99: u64,
    /// While 3 MiB of scattered blocks are written and synced each second in each of three other files: half
    /// of them.
    pub busy_sync_p50: u64,
    /// Of a hundred, 99.
    pub busy_sync_p99: u64,
    /// Of a thousand, 999.
    pub busy_sync_p999: u64,
    /// How long the machine stands still, whatever runs on it.
    pub stops: HostStalls,
    /// Values of 16 KiB that three members can write in a second, each into a log and a database.
    pub large_values: f64,
    /// A scattered block of a file that the system has in memory, until it is in a buffer.
    pub page_read: f64,
    /// Half of the requests of one client to a server that does nothing took no longer.
    pub lone_p50: u64,
    /// The same from a server that asks another one first.
    pub lone_asked_p50: u64,
    /// Puts a second that a server answers which does nothing, 1000 clients on 10 connections.
    pub ceiling: f64,
    /// Requests a second that etcd's tool gets out of it, by the rows that take the tool.
    pub tool_ceilings: Vec<(&'static str, f64)>,
    /// Of a hundred reads from three such servers, each of which asks another one first, 99 took no longer,
    /// by the rows in which something else goes on beside them.
    pub beside_p99s: Vec<(&'static str, u64)>,
}

impl fmt::Display for Calibration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            sync_p50,
            sync_p99,
            shared_sync_p50,
            shared_sync_p99,
            busy_sync_p50,
            busy_sync_p99,
            busy_sync_p999,
            stops,
            large_values,
            page_read,
            lone_p50,
            lone_asked_p50,
            ceiling,
            tool_ceilings,
            beside_p99s,
        } = self;
        write!(
            f,
            "fdatasync of {WRITE_BYTES} B: p50 {sync_p50} us, p99 {sync_p99} us; with {WRITERS} writers p50 \
             {shared_sync_p50} us, p99 {shared_sync_p99} us; during 3 MiB/s of random writes to each of {WRITERS} files \
             p50 {busy_sync_p50} us, p99 {busy_sync_p99} us, p99.9 {busy_sync_p999} us. Host stalls: {stops}. Disk limit for \
             {WRITERS} members, each writing a WAL and a database: {large_values:.0} values/s of {LARGE_VALUE_BYTES} B. Random \
             read from the page cache: {page_read:.1} us. Null server: p50 {lone_p50} us for one client, or \
             {lone_asked_p50} us with a peer round trip; {ceiling:.0} puts/s with this generator"
        )?;
        for (row, ceiling) in tool_ceilings {
            write!(f, "; {row}: {ceiling:.0}/s")?;
        }
        for (row, p99) in beside_p99s {
            write!(f, "; {row}, with peer round trips: p99 {p99} us")?;
        }
        Ok(())
    }
}

impl Calibration {
    /// Measures, with files in `directory`.
    pub async fn measure(
        directory: &Path,
        tool_rows: &[ToolRow<'_>],
        beside_rows: &[BesideRow<'_>],
    ) -> anyhow::Result<Self> {
        let alone = syncs(directory, 1, TIME, Duration::ZERO).await?;
        let shared = syncs(directory, WRITERS, TIME, Duration::ZERO).await?;
        let beside = beside_checkpoints(directory).await?;
        let stops = host_stalls::measure(directory.join("calibration-stops")).await?;
        let large_values = large_values::values_per_second(directory, LARGE_VALUE_BYTES).await?;
        let null_server = NullCluster::start().await?;
        let (lone, ceiling) = null_server.loaded().await?;
        let mut tool_ceilings = Vec::new();
        for row in tool_rows {
            tool_ceilings.push((row.name, null_server.loaded_by_tool(row).await?));
        }
        let micros = |summary: &Summary, share| summary.quantile(share).as_micros() as u64;
        drop(null_server);
        let three = NullCluster::three().await?;
        let asked = kv::run(&three.channels[..1], &lone_load(Work::Get { serializable: false })).await?;
        let mut beside_p99s = Vec::new();
        for row in beside_rows {
            let summary = three.loaded_beside(row).await?;
            beside_p99s.push((row.name, micros(&summary, 0.99)));
        }
        Ok(Self {
            sync_p50: micros(&alone, 0.5),
            sync_p99: micros(&alone, 0.99),
            shared_sync_p50: micros(&shared, 0.5),
            shared_sync_p99: micros(&shared, 0.99),
            busy_sync_p50: micros(&beside.syncs, 0.5),
            busy_sync_p99: micros(&beside.syncs, 0.99),
            busy_sync_p999: micros(&beside.syncs, 0.999),
            stops,
            large_values,
            page_read: beside.page_read,
            lone_p50: micros(&lone, 0.5),
            lone_asked_p50: micros(&asked, 0.5),
            ceiling: ceiling.rate(),
            tool_ceilings,
            beside_p99s,
        })
    }
}

#[expect(clippy::disallowed_methods, reason = "on a thread of its own, at a rate")]
fn sleep(time: Duration) {
    std::thread::sleep(time);
}
