//! `kelson-bench soak`: sustains puts at a fixed fraction of a server's peak throughput for long enough to
//! expose growth, leaks and stalls.
//!
//! Latency, memory and file size are reported for each 10 s slice. Afterwards, [`age`] compares the aged
//! members with fresh ones.
//!
//! The peak is the highest rate that the server holds through two compactions, searched downwards from its
//! throughput in a closed loop. Latency, memory, file size and CPU time should drift by at most 10% after the
//! first 5 minutes.

mod age;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

use crate::calibration::disk;
use crate::client::connection::{self, Channel};
use crate::client::rpc;
use crate::cluster::Cluster;
use crate::cluster::checkpoints::{self, Span};
use crate::cluster::usage::{MachineTime, own_cpu};
use crate::stats::latency::{PART, Summary};
use crate::stats::plot::{Axis, Line, Plot, Scale, Times};
use crate::stats::ratio::median;
use crate::workload::kv::{self, Length, Load, Series, Work};

const MEMBERS: usize = 3;
const CONNECTIONS: usize = 10;
/// Concurrent clients, as in the `P1 put` row of `compare`. A scheduled put is sent only if a client is free.
/// With 256 clients at 26,000 puts/s, a put may take at most 10 ms; once a compaction makes it take longer,
/// the members receive less than the scheduled rate and puts fall seconds behind.
const CLIENTS: usize = 1000;
const KEYS: u64 = 1_000_000;
/// Latencies are summed up over so long.
const SLICE: Duration = Duration::from_secs(10);
/// Between two syncs that show what the disk is up to: few, so that they are not what it is up to.
const SYNC_PAUSE: Duration = Duration::from_millis(20);
/// History is compacted as kube-apiserver does it.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(60);
/// A rate is held if half of the puts of each slice take no longer: beyond it, they are late by more and
/// more.
const HELD_MEDIAN: Duration = Duration::from_millis(50);
/// Intervals from one compaction to the next for which the highest rate must be held: the first has less to
/// delete if members have just fallen behind.
const HELD_COMPACTIONS_MIN: usize = 2;
/// The next rate to try, as a part of one that is not held.
const RATE_STEP: f64 = 0.95;
/// The search ends at so much of what members answer in a closed loop.
const RATE_LEAST: f64 = 0.2;
/// What happens before is warming up.
const SETTLED_AFTER: Duration = Duration::from_secs(300);
/// Times of the beginning and of the end that are held against each other.
const HELD: Duration = Duration::from_secs(300);
/// Puts that take longer are told of, and whether the disk had stood still.
const STOP: Duration = Duration::from_millis(100);

/// What was seen in one slice.
struct Slice {
    since: Duration,
    /// Whether a compaction began with it.
    compacts: bool,
    puts: Puts,
    /// What syncs of 4 KiB to a file of their own took meanwhile: the machine's part in the above.
    syncs: Summary,
    /// So does this: what its host gave to others.
    percent_stolen: f64,
    /// When each member made a durable checkpoint, if this slice was looked at closely.
    checkpoints: Vec<Vec<Span>>,
}

/// Puts of one slice, and what they took.
struct Puts {
    summary: Summary,
    /// Processor time of all members for each put, in microseconds.
    members_cpu: f64,
    /// That of the generator.
    own_cpu: f64,
    /// Memory of the largest member, afterwards.
    resident_bytes: u64,
    /// Files of all members, afterwards.
    file_bytes: u64,
}

/// Which servers are under what load, and for how long.
pub struct Plan {
    /// Paths of their binaries.
    pub servers: Vec<String>,
    /// How long each has the load without a break.
    pub time: Duration,
    /// The load, as a part of the highest rate that each holds.
    pub share: f64,
    /// Puts a second, if they are not to be found out by `share`.
    pub rate: Option<f64>,
    /// Minutes of load that the members and new ones have in turns afterwards, each; 0 leaves that out.
    pub paired_minutes: u32,
    /// Where clusters keep their data, and the plots go.
    pub directory: PathBuf,
}

/// Soaks one server after the other; prints tables and writes plots.
pub async fn run(plan: &Plan) -> anyhow::Result<()> {
    let (share, directory) = (plan.share, plan.directory.as_path());
    anyhow::ensure!(!plan.servers.is_empty(), "--server is missing");
    std::fs::create_dir_all(directory)?;
    let mut all = Vec::new();
    for binary in &plan.servers {
        let name = binary.rsplit('/').next().unwrap_or(binary).to_owned();
        let members = Members::start(binary, share, directory).await?;
        let rate = match plan.rate {
            Some(rate) => rate,
            None => share_of_highest(&name, &members, share).await?,
        };
        let slices = soak(&name, &members, plan.time, rate, directory).await?;
        print_drift(&name, &slices);
        all.push((name.clone(), slices));
        // Half an hour is not lost if what follows fails.
        draw(&all, directory)?;
        if plan.paired_minutes > 0 {
            age::compare(&name, binary, &members, rate, plan).await?;
        }
    }
    Ok(())
}

impl Puts {
    /// Whether members keep up with what is due.
    fn are_in_time(&self) -> bool {
        self.summary.quantile(0.5) <= HELD_MEDIAN
    }
}

/// A cluster with all its keys, and connections to it.
struct Members {
    cluster: Cluster,
    channels: Vec<Channel>,
    series: Series,
}

impl Members {
    async fn start(binary: &str, share: f64, directory: &Path) -> anyhow::Result<Self> {
        let cluster = Cluster::start(binary, MEMBERS, directory).await?;
        // The first one gets a connection more than the others, and puts are quicker at the leader: that is
        // no matter of chance.
        let mut endpoints = cluster.endpoints();
        endpoints.rotate_left(cluster.leader().await?);
        let channels = connection::connect(&endpoints, CONNECTIONS).await?;
        kv::fill(&channels, KEYS, 256).await?;
        // So that the first compaction finds as many dead rows as all that follow: with a third of them a
        // server can do more than it will be able to.
        let length = Length::Time(COMPACTION_INTERVAL.mul_f64(share));
        let series = Series::default();
        series.run(&channels, &Load { length, ..closed() }).await?;
        Ok(Self { cluster, channels, series })
    }

    /// One slice of `load`, beside a compaction if one is due.
    async fn put(&self, load: &Load, compacts: bool) -> anyhow::Result<Puts> {
        // Beside the load: a pause that only compaction sees would not be in the picture.
        let compact = async {
            match compacts {
                true => rpc::compact_everything(&self.channels[0]).await,
                false => Ok(()),
            }
        };
        let before = (self.cluster.usage()?.cpu, own_cpu()?);
        let (summary, compaction) = tokio::join!(self.series.run(&self.channels, load), compact);
        compaction?;
        let summary = summary?;
        let usage = self.cluster.usage()?;
        Ok(Puts {
            members_cpu: micros_each(usage.cpu.saturating_sub(before.0), summary.count()),
            own_cpu: micros_each(own_cpu()?.saturating_sub(before.1), summary.count()),
            resident_bytes: usage.resident_bytes,
            file_bytes: self.cluster.file_bytes()?,
            summary,
        })
    }

    /// `load` from one compaction to the next, or to the first slice that is not as `wanted`.
    async fn interval(&self, load: &Load, wanted: impl Fn(&Puts) -> bool) -> anyhow::Result<Vec<Puts>> {
        let mut slices = Vec::new();
        for slice in 0..COMPACTION_INTERVAL.as_secs() / SLICE.as_secs() {
            slices.push(self.put(load, slice == 0).await?);
            if !slices.last().is_some_and(&wanted) {
                break;
            }
        }
        Ok(slices)
    }
}

/// As many puts as members answer.
fn closed() -> Load {
    Load {
        work: Work::Put,
        clients: CLIENTS,
        keys: KEYS,
        value_bytes: 256,
        rate: None,
        length: Length::Time(SLICE),
    }
}

/// So many puts a second.
fn paced(rate: f64) -> Load {
    Load { rate: Some(rate), ..closed() }
}

/// Puts at `rate` for so long, and tells of each slice.
async fn soak(
    name: &str,
    members: &Members,
    time: Duration,
    rate: f64,
    directory: &Path,
) -> anyhow::Result<Vec<Slice>> {
    println!(
        "\n{name}: puts of 256 B over 1 M keys, {CLIENTS} clients, three members, {rate:.0}/s; \
         compaction of everything each {COMPACTION_INTERVAL:?}; latencies from when a put was due; sync is the p99 of 4 KiB to a file of their own, and the longest, \
         stolen the part of the cores' time that the host gave to others\n"
    );
    println!(
        "| after | answered/s | p50 | p99 | longest | sync | longest | stolen | CPU us | generator's | resident | files | errors |\n\
         |---|---|---|---|---|---|---|---|---|---|---|---|---|"
    );
    let paced = paced(rate);
    let (begun, mut compacted) = (Instant::now(), Instant::now());
    let mut slices = Vec::new();
    while begun.elapsed() < time {
        let since = begun.elapsed();
        let is_due = compacted.elapsed() >= COMPACTION_INTERVAL;
        if is_due {
            compacted = Instant::now();
        }
        // The last minute's, so that the others are as they are when nobody looks.
        let is_close_up = is_due && time.saturating_sub(since) < COMPACTION_INTERVAL + SLICE;
        let poll = async {
            match is_close_up {
                true => checkpoints::poll(&members.cluster.endpoints(), SLICE).await,
                false => Ok(Vec::new()),
            }
        };
        let machine = MachineTime::so_far()?;
        let (puts, checkpoints, syncs) =
            tokio::join!(members.put(&paced, is_due), poll, disk::syncs(directory, 1, SLICE, SYNC_PAUSE));
        let slice = Slice {
            since,
            compacts: is_due,
            puts: puts?,
            syncs: syncs?,
            percent_stolen: MachineTime::so_far()?.percent_stolen_since(machine),
            // One picture less, after half an hour, is no reason to lose the others.
            checkpoints: checkpoints.unwrap_or_else(|error| {
                eprintln!("when checkpoints were made is not known: {error:#}");
                Vec::new()
            }),
        };
        println!(
            "| {since:.0?} | {:.0} | {:.3?} | {:.3?} | {:.3?} | {:.3?} | {:.3?} | {:.0} % | {:.0} | {:.0} | {} MiB | {} MiB | {} |",
            slice.puts.summary.rate(),
            slice.puts.summary.quantile(0.5),
            slice.puts.summary.quantile(0.99),
            slice.puts.summary.quantile(1.0),
            slice.syncs.quantile(0.99),
            slice.syncs.quantile(1.0),
            slice.percent_stolen,
            slice.puts.members_cpu,
            slice.puts.own_cpu,
            slice.puts.resident_bytes >> 20,
            slice.puts.file_bytes >> 20,
            slice.puts.summary.errors
        );
        slices.push(slice);
    }
    Ok(slices)
}

/// So much of the highest rate that members hold.
///
/// # Errors
/// If they hold none that is worth the name, as on a disk whose syncs take longer than a put may.
async fn share_of_highest(name: &str, members: &Members, share: f64) -> anyhow::Result<f64> {
    // More than they hold: compactions fall behind in a closed loop, and the files grow.
    let closed = members.interval(&closed(), |_| true).await?;
    let most = median(closed.iter().map(|puts| puts.summary.rate()));
    println!("\n{name}: {most:.0}/s in a closed loop beside a compaction");
    let (mut rate, mut held) = (most, 0);
    while held < HELD_COMPACTIONS_MIN {
        anyhow::ensure!(
            rate >= most * RATE_LEAST,
            "{name} does not hold {rate:.0}/s: half of the puts take more than {HELD_MEDIAN:?}; set --rate"
        );
        let interval = members.interval(&paced(rate), Puts::are_in_time).await?;
        if interval.iter().all(Puts::are_in_time) {
            println!("{name}: {rate:.0}/s is held for a minute");
            held += 1;
        } else {
            println!("{name}: {rate:.0}/s is not held");
            held = 0;
            rate *= RATE_STEP;
        }
    }
    println!("{name}: the load is {share} of {rate:.0}/s");
    Ok(rate * share)
}

/// What is held against itself or another, and how it is read off what was seen.
type Figure<Seen> = (&'static str, fn(&Seen) -> f64);

/// How much the last minutes differ from those after warming up: medians over the times from one compaction
/// to the next, as puts beside one take longer than others.
fn print_drift(name: &str, slices: &[Slice]) {
    let Some(last) = slices.last() else { return };
    let ended = last.since + SLICE;
    if ended < SETTLED_AFTER + 2 * HELD {
        println!("\n{name}: too short to tell drift from noise");
        return;
    }
    #[expect(clippy::cast_precision_loss, reason = "bytes of one machine")]
    let figures: [Figure<[Slice]>; 8] = [
        // One stop of 0.3 s in a minute is its p99, and says nothing of the rest of it.
        ("p99 of ten seconds", |cycle| {
            median(cycle.iter().map(|slice| slice.puts.summary.quantile(0.99).as_secs_f64()))
        }),
        ("p99 of a minute", |cycle| p99_ms(cycle.iter().map(|slice| &slice.puts))),
        ("p99 of a sync", |cycle| mean(cycle, |slice| slice.syncs.quantile(0.99).as_secs_f64())),
        ("CPU of members for a put", |cycle| mean(cycle, |slice| slice.puts.members_cpu)),
        ("CPU of the generator for a put", |cycle| mean(cycle, |slice| slice.puts.own_cpu)),
        ("stolen time", |cycle| mean(cycle, |slice| slice.percent_stolen)),
        ("resident memory", |cycle| mean(cycle, |slice| slice.puts.resident_bytes as f64)),
        ("files", |cycle| mean(cycle, |slice| slice.puts.file_bytes as f64)),
    ];
    let cycles: Vec<_> = slices.chunk_by(|_, next| !next.compacts).collect();
    for (what, figure) in figures {
        let held = |times: Range<Duration>| {
            let cycles = cycles.iter().filter(|cycle| times.contains(&cycle[0].since));
            median(cycles.map(|cycle| figure(cycle)))
        };
        let first = held(SETTLED_AFTER..SETTLED_AFTER + HELD);
        let last = held(ended.saturating_sub(HELD)..ended);
        let percent = (last / first - 1.0) * 100.0;
        println!("{name}: {what}: {percent:+.1} % from minute 5 to the end");
    }
    print_stalls(name, slices);
}

/// In how many slices puts took long, and in how many of those the disk had stood still: somebody who only
/// syncs a small file of his own waited, too.
fn print_stalls(name: &str, slices: &[Slice]) {
    let settled = slices.iter().filter(|slice| slice.since >= SETTLED_AFTER);
    let (mut all, mut stopped, mut with_disk) = (0, 0, 0);
    for slice in settled {
        all += 1;
        if slice.puts.summary.quantile(1.0) > STOP {
            stopped += 1;
            with_disk += usize::from(slice.syncs.quantile(1.0) > STOP / 2);
        }
    }
    println!(
        "{name}: the longest put took more than {STOP:?} in {stopped} of {all} times {SLICE:?}; in {with_disk} of them \
         somebody else's sync took more than {:?}",
        STOP / 2
    );
}

/// The p99 of all these puts together.
fn p99_ms<'a>(puts: impl IntoIterator<Item = &'a Puts>) -> f64 {
    let mut all = Summary::default();
    puts.into_iter().for_each(|puts| all.add(&puts.summary));
    all.quantile(0.99).as_secs_f64() * 1e3
}

/// What each of `count` puts has of `spent`, in microseconds.
#[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52 requests")]
fn micros_each(spent: Duration, count: u64) -> f64 {
    spent.as_secs_f64() * 1e6 / count.max(1) as f64
}

#[expect(clippy::cast_precision_loss, reason = "some thousands at most")]
fn mean<Seen>(all: &[Seen], of: impl Fn(&Seen) -> f64) -> f64 {
    all.iter().map(of).sum::<f64>() / all.len() as f64
}

fn draw(all: &[(String, Vec<Slice>)], directory: &Path) -> anyhow::Result<()> {
    type Picture = (&'static str, &'static str, &'static str, Scale, fn(&Slice) -> f64);
    #[expect(clippy::cast_precision_loss, reason = "bytes of one machine")]
    let pictures: [Picture; 4] = [
        ("p99", "p99 of each ten seconds", "ms", Scale::Logarithmic, |slice| {
            slice.puts.summary.quantile(0.99).as_secs_f64() * 1e3
        }),
        ("longest", "longest put of each ten seconds", "ms", Scale::Logarithmic, |slice| {
            slice.puts.summary.quantile(1.0).as_secs_f64() * 1e3
        }),
        ("memory", "memory of the largest member", "resident, MiB", Scale::Linear, |slice| {
            slice.puts.resident_bytes as f64 / 1_048_576.0
        }),
        ("files", "files of all members", "MiB", Scale::Linear, |slice| {
            slice.puts.file_bytes as f64 / 1_048_576.0
        }),
    ];
    for (file, title, label, scale, value) in pictures {
        let lines = all.iter().map(|(name, slices)| Line {
            ranges: Vec::new(),
            name: name.clone(),
            points: slices.iter().map(|slice| (slice.since.as_secs_f64() / 60.0, value(slice))).collect(),
        });
        let plot = Plot {
            title: format!("Puts at a steady rate: {title}"),
            x: Axis { label: "minutes; grey: a compaction begins", scale: Scale::Linear },
            y: Axis { label, scale },
            lines: lines.collect(),
            times: all.iter().map(|(name, slices)| compactions(name, slices)).collect(),
        };
        std::fs::write(directory.join(format!("soak-{file}.svg")), plot.to_string())?;
    }
    for (name, slices) in all {
        if let Some(slice) = slices.iter().rfind(|slice| !slice.checkpoints.is_empty()) {
            let plot = close_up(name, slice);
            std::fs::write(directory.join(format!("soak-checkpoints-{name}.svg")), plot.to_string())?;
        }
    }
    println!("\nthe plots are in {}", directory.display());
    Ok(())
}

/// The slices that began with a compaction.
fn compactions(name: &str, slices: &[Slice]) -> Times {
    let compacting = slices.iter().filter(|slice| slice.compacts);
    Times {
        name: name.to_owned(),
        spans: compacting
            .map(|slice| (slice.since.as_secs_f64() / 60.0, (slice.since + SLICE).as_secs_f64() / 60.0))
            .collect(),
    }
}

/// What puts waited for in one slice: checkpoints are made each second or more often, too many for the other
/// pictures.
fn close_up(name: &str, slice: &Slice) -> Plot {
    #[expect(clippy::cast_precision_loss, reason = "a hundred parts")]
    let longest = slice
        .puts
        .summary
        .longest()
        .iter()
        .enumerate()
        .map(|(part, longest)| (part as f64 * PART.as_secs_f64(), longest.as_secs_f64() * 1e3));
    let members = slice.checkpoints.iter().enumerate();
    Plot {
        title: "Puts at a steady rate: what they wait for as a compaction begins".to_owned(),
        x: Axis { label: "seconds; grey: durable checkpoints", scale: Scale::Linear },
        y: Axis { label: "longest put of each 0.1 s, ms", scale: Scale::Logarithmic },
        lines: vec![Line { ranges: Vec::new(), name: name.to_owned(), points: longest.collect() }],
        times: members
            .map(|(member, spans)| Times { name: format!("member {}", member + 1), spans: spans.clone() })
            .collect(),
    }
}
