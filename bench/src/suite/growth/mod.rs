//! `kelson-bench growth`: how a single member scales with its number of keys or revisions. At each size it
//! measures `limit=1` reads and counts over the whole key range, puts, memory and restart time. The puts
//! alternate with those to a member that stays at the smallest size, because the machine's speed changes
//! between sizes.

mod curves;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use kelson_proto::etcdserverpb::RangeRequest;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use serde::Serialize;
use tokio::time::Instant;

pub use self::curves::{Curve, Growth, Point};
use crate::client::connection::{self, Channel};
use crate::client::rpc;
use crate::cluster::server::Server;
use crate::stats::latency::Summary;
use crate::stats::ratio::{Ratio, median};
use crate::workload::kv::{self, Length, Load, Series, Work};
use crate::workload::list::{self, ListMode};

/// Sizes that servers grow to, by default.
pub const SIZES: [u64; 4] = [10_000, 100_000, 1_000_000, 5_000_000];
/// Keys whose history grows, by default.
pub const HISTORY_KEYS: u64 = 10_000;
/// Bytes of the values of servers that grow, by default.
pub const VALUE_BYTES: usize = 256;

/// Reads measured for each figure, after as many to warm up.
const READS: usize = 300;
/// Lists in pages for their figure.
const LISTS: u32 = 3;
/// Longest time one figure may take; what was measured by then counts.
const FIGURE_TIME_MAX: Duration = Duration::from_secs(3);

/// How many revisions old the past is that is read.
const PAST: u64 = 100_000;

/// Puts come at this rate for so long, so that their p99 and CPU can be held against each other whatever else
/// a server has to do. At twice the rate a host that limits its machines may begin to stop them
/// (`calibration/host_stalls.rs`): p99 was 0.7 or 14 ms then, of the same member.
const PUTS_PER_SECOND: f64 = 1000.0;
const PUTS_TIME: Duration = Duration::from_secs(2);
/// So many such times at each size, by default. In each a moment in which the disk stands still decides what
/// p99 is: two members of one size differed by a factor of two with five of them, and where both were young
/// with eleven, too.
pub const PAIRS: usize = 11;
/// Time for a member that has just been filled to write the database and to get its log's next files ready.
const SETTLES: Duration = Duration::from_secs(5);
const PUT_CLIENTS: usize = 64;
const PUT_CONNECTIONS: usize = 8;

/// What becomes more from point to point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Growing {
    /// Keys, of which a hundred thousand at most are written a second time.
    Keys,
    /// Revisions of so many keys. Nothing is compacted.
    Revisions {
        /// How many keys.
        keys: u64,
    },
}

impl Growing {
    /// What is counted, in the plural.
    pub fn unit(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Revisions { .. } => "revisions",
        }
    }
}

/// A server that stays at the first size.
struct First {
    server: Server,
    keys: u64,
}

impl First {
    async fn start(
        binary: &str,
        growing: Growing,
        sizes: &[u64],
        value_bytes: usize,
    ) -> anyhow::Result<Self> {
        let size = *sizes.first().context("no sizes")?;
        let server = Server::start_one(binary).await?;
        grow(&server, growing, size, value_bytes).await?;
        let keys = match growing {
            Growing::Keys => {
                // As [`measure_point`] does to the one that grows: puts are quicker once some have gone
                // through a log.
                let channels = connection::connect(&[server.endpoint()], PUT_CONNECTIONS).await?;
                kv::rewrite(&channels, size.min(PAST), value_bytes, PAST).await?;
                size
            }
            Growing::Revisions { keys } => keys,
        };
        Ok(Self { server, keys })
    }
}

/// Which servers grow, and how far.
pub struct Plan {
    /// Paths of their binaries.
    pub servers: Vec<String>,
    pub growing: Growing,
    /// From the least on.
    pub sizes: Vec<u64>,
    pub value_bytes: usize,
    /// How often the first server's puts are measured at each size, in turns with a member that stays at the
    /// first one.
    pub pairs: usize,
    /// The same of the other servers.
    pub others_pairs: usize,
    /// The first server, which is judged, gets all sizes; the others begin none that they would not be done
    /// with by then.
    pub others_end: Option<Instant>,
    /// For the plots.
    pub directory: PathBuf,
}

/// Fills each server to each size, prints one table and draws it.
pub async fn compare(plan: &Plan) -> anyhow::Result<Growth> {
    anyhow::ensure!(!plan.servers.is_empty(), "--server is missing");
    anyhow::ensure!(plan.pairs > 0, "--pairs must be 1 at least");
    anyhow::ensure!(!plan.sizes.contains(&0), "--sizes must be 1 at least");
    std::fs::create_dir_all(&plan.directory)?;
    let mut growth = Growth { growing: plan.growing, value_bytes: plan.value_bytes, curves: Vec::new() };
    for (place, binary) in plan.servers.iter().enumerate() {
        let role = if place == 0 { Role::Judged } else { Role::Other };
        growth.curves.push(follow(binary, role, plan).await?);
    }
    println!("\n{growth}");
    growth.draw(&plan.directory)?;
    println!("the plots are in {}", plan.directory.display());
    Ok(growth)
}

/// Why a server is measured.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The server under test.
    Judged,
    /// It is held against that one.
    Other,
}

/// One server, from size to size.
async fn follow(binary: &str, role: Role, plan: &Plan) -> anyhow::Result<Curve> {
    let (name, unit) = (binary.rsplit('/').next().unwrap_or(binary), plan.growing.unit());
    let mut server = Server::start_one(binary).await?;
    let mut curve =
        Curve { server: name.to_owned(), empty_bytes: server.resident_bytes()?, points: Vec::new() };
    let first = First::start(binary, plan.growing, &plan.sizes, plan.value_bytes).await?;
    // Of what takes longer with each key or revision.
    let mut seconds_each = 0.0;
    for &size in &plan.sizes {
        let expected = Duration::from_secs_f64(seconds_each * size as f64);
        if role == Role::Other && plan.others_end.is_some_and(|end| Instant::now() + expected > end) {
            println!("{name}: no time for {size} {unit}, which take {expected:.0?} or so");
            break;
        }
        let filled = grow(&server, plan.growing, size, plan.value_bytes).await?;
        println!("{name}: {size} {unit} after {filled:.0?} more");
        let point = measure_point(&mut server, role, &first, plan, size).await?;
        seconds_each = (filled.as_secs_f64() + point.after_kill_s + point.after_stop_s) / size as f64;
        curve.points.push(point);
    }
    Ok(curve)
}

/// Makes the server as large as `size` says. Returns the time that this took.
async fn grow(server: &Server, growing: Growing, size: u64, value_bytes: usize) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    let channels = connection::connect(&[server.endpoint()], PUT_CONNECTIONS).await?;
    match growing {
        Growing::Keys => {
            kv::fill(&channels, size, value_bytes).await?;
        }
        Growing::Revisions { keys } => {
            let now = rpc::revision(&channels[0]).await?;
            let missing = size.saturating_sub(now.unsigned_abs());
            kv::rewrite(&channels, keys, value_bytes, missing).await?;
        }
    }
    Ok(begun.elapsed())
}

async fn measure_point(
    server: &mut Server,
    role: Role,
    first: &First,
    plan: &Plan,
    size: u64,
) -> anyhow::Result<Point> {
    let value_bytes = plan.value_bytes;
    let channels = connection::connect(&[server.endpoint()], PUT_CONNECTIONS).await?;
    let channel = &channels[0];
    let (keys, then) = match plan.growing {
        Growing::Keys => {
            let then = rpc::revision(channel).await?;
            kv::rewrite(&channels, size.min(PAST), value_bytes, PAST).await?;
            (size, then)
        }
        // The first keys are there from the start.
        Growing::Revisions { keys } => {
            let now = rpc::revision(channel).await?;
            (keys, (now - PAST.cast_signed()).max(2))
        }
    };
    let limited = |revision| RangeRequest { limit: 1, revision, ..whole_prefix() };
    let counted = |revision| RangeRequest { count_only: true, revision, ..whole_prefix() };
    let (limited_past, counted_past) =
        (measure(channel, limited(then)).await?, measure(channel, counted(then)).await?);
    let (limited, counted) = (measure(channel, limited(0)).await?, measure(channel, counted(0)).await?);
    let (paged_us_each, pairs_wanted) = match role {
        Role::Judged => {
            let lists = list::list(channel, ListMode::Paged, LISTS, FIGURE_TIME_MAX).await?;
            (Some(micros(lists.quantile(0.5)) / keys as f64), plan.pairs)
        }
        // etcd counts all remaining keys for each page: half a minute for a million, and it grows with their
        // square.
        Role::Other => (None, plan.others_pairs),
    };
    let puts = Load {
        work: Work::Put,
        clients: PUT_CLIENTS,
        keys,
        value_bytes,
        rate: Some(PUTS_PER_SECOND),
        length: Length::Time(PUTS_TIME),
    };
    let first_puts = Load { keys: first.keys, ..puts.clone() };
    let first_channels = connection::connect(&[first.server.endpoint()], PUT_CONNECTIONS).await?;
    tokio::time::sleep(SETTLES).await;
    let (series, first_series) = (Series::default(), Series::default());
    let mut pairs = Vec::new();
    for pair in 0..pairs_wanted {
        // What a load leaves to do is done in the next one's time.
        let (here, there);
        if pair.is_multiple_of(2) {
            here = put(server, &channels, &puts, &series).await?;
            there = put(&first.server, &first_channels, &first_puts, &first_series).await?;
        } else {
            there = put(&first.server, &first_channels, &first_puts, &first_series).await?;
            here = put(server, &channels, &puts, &series).await?;
        }
        pairs.push((here, there));
    }
    let [put_p99_us, put_cpu_us] =
        [0, 1].map(|figure| median(pairs.iter().map(|(here, _)| micros(here[figure]))));
    let [put_p99_over_first, put_cpu_over_first] = [0, 1].map(|figure| {
        let ratios = pairs.iter();
        Ratio::of(ratios.map(|(here, first)| here[figure].div_duration_f64(first[figure])))
    });
    // Both ends come straight after puts, and the kill first: a stop in order leaves what makes the next
    // starts quick.
    put(server, &channels, &puts, &series).await?;
    let at_work = server.usage()?;
    let after_kill = server.restart().await?;
    let channels = connection::connect(&[server.endpoint()], PUT_CONNECTIONS).await?;
    put(server, &channels, &puts, &series).await?;
    let after_stop = server.stop_and_start().await?;
    Ok(Point {
        size,
        limited_us: micros(limited.quantile(0.5)),
        limited_past_us: micros(limited_past.quantile(0.5)),
        counted_us: micros(counted.quantile(0.5)),
        counted_past_us: micros(counted_past.quantile(0.5)),
        paged_us_each,
        pairs: pairs.len(),
        put_p99_us,
        put_cpu_us,
        put_p99_over_first,
        put_cpu_over_first,
        resident_bytes: at_work.resident_bytes,
        peak_resident_bytes: at_work.peak_resident_bytes,
        started_resident_bytes: server.resident_bytes()?,
        after_stop_s: after_stop.as_secs_f64(),
        after_kill_s: after_kill.as_secs_f64(),
    })
}

fn micros(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

/// Of puts: their p99, and the server's CPU for each.
type Figures = [Duration; 2];

/// Puts for a while.
async fn put(server: &Server, channels: &[Channel], puts: &Load, series: &Series) -> anyhow::Result<Figures> {
    let before = server.usage()?.cpu;
    let puts = series.run(channels, puts).await?;
    anyhow::ensure!(puts.errors == 0 && puts.count() > 0, "{puts}");
    let cpu = server.usage()?.cpu.saturating_sub(before);
    Ok([puts.quantile(0.99), cpu.div_f64(puts.count() as f64)])
}

fn whole_prefix() -> RangeRequest {
    RangeRequest { key: "bench/".into(), range_end: "bench0".into(), ..RangeRequest::default() }
}

async fn measure(channel: &Channel, request: RangeRequest) -> anyhow::Result<Summary> {
    let mut client = KvClient::new(channel.clone());
    let started = Instant::now();
    let mut latencies = Vec::new();
    for _ in 0..2 * READS {
        let sent = Instant::now();
        client.range(request.clone()).await?;
        latencies.push(sent.elapsed());
        if started.elapsed() > FIGURE_TIME_MAX {
            break;
        }
    }
    let mut summary = Summary::default();
    let warm = latencies.len() / 2;
    latencies.drain(warm..).for_each(|latency| summary.took(latency));
    summary.elapsed = started.elapsed();
    Ok(summary)
}
