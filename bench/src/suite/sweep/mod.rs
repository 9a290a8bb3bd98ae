//! `kelson-bench sweep`: put latency as a function of load. Each server runs a series of fixed rates, until
//! it completes less than 90% of the requested rate. Each rate runs several times, because one stall can set
//! the p99 of a run.

mod stalls;

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use self::stalls::{Recorder, STALL_MIN};
use crate::client::connection::{self, Channel};
use crate::cluster::Cluster;
use crate::stats::latency::Summary;
use crate::stats::plot::{Axis, Line, Plot, Scale};
use crate::workload::kv::{Length, Load, Series, Work};

/// Puts asked for per second, by default.
pub const RATES: [u64; 9] = [1000, 2000, 4000, 6000, 8000, 10_000, 12_000, 16_000, 20_000];

/// Members of each cluster.
const MEMBERS: usize = 3;
const CONNECTIONS: usize = 10;
const CLIENTS: usize = 256;
/// A disk that takes back what the cluster before had written is slow for some seconds; so are members that
/// lay out their files.
const SETTLES: Duration = Duration::from_secs(8);

/// Puts at each of `rates`, `runs` times for `seconds`. Prints a table, and writes `latency.svg` and
/// `stalls.txt`.
#[expect(clippy::cast_precision_loss, reason = "rates that a server could have")]
pub async fn compare(
    servers: &[String],
    rates: &[u64],
    seconds: u64,
    runs: usize,
    directory: &Path,
) -> anyhow::Result<()> {
    anyhow::ensure!(!servers.is_empty(), "--server is missing");
    anyhow::ensure!(runs > 0, "--runs must be at least 1");
    std::fs::create_dir_all(directory)?;
    println!(
        "puts of 256 B over 1 M keys, {CLIENTS} clients, {CONNECTIONS} connections, three members; medians of {runs} runs of \
         {seconds} s; latencies in ms from when a put was due\n\n\
         | server | asked/s | answered/s | p50 | p99 | p99.9 | CPU us | errors | range of p99 | stalls above {STALL_MIN:?} |\n\
         |---|---|---|---|---|---|---|---|---|---|"
    );
    let (mut lines, mut stalls) = (Vec::new(), String::new());
    for binary in servers {
        let name = binary.rsplit('/').next().unwrap_or(binary);
        let cluster = Cluster::start(binary, MEMBERS, directory).await?;
        let channels = connection::connect(&cluster.endpoints(), CONNECTIONS).await?;
        tokio::time::sleep(SETTLES).await;
        let (mut points, mut ranges, series) = (Vec::new(), Vec::new(), Series::default());
        for &rate in rates {
            let load = Load {
                work: Work::Put,
                clients: CLIENTS,
                keys: 1_000_000,
                value_bytes: 256,
                rate: Some(rate as f64),
                length: Length::Time(Duration::from_secs(seconds)),
            };
            let mut results = Vec::new();
            for number in 1..=runs {
                let run = Run::measure(&cluster, &channels, &series, &load).await?;
                for stall in &run.stalls {
                    writeln!(stalls, "{name}, {rate}/s, run {number}: {stall}")?;
                }
                results.push(run);
            }
            let latency = |share| spread(&results, |run| run.summary.quantile(share).as_secs_f64() * 1000.0);
            let ([_, p50, _], [least, p99, most], [_, p999, _]) =
                (latency(0.5), latency(0.99), latency(0.999));
            let [_, answered, _] = spread(&results, |run| run.summary.rate());
            let [_, cpu, _] =
                spread(&results, |run| run.cpu.as_micros() as f64 / run.summary.count().max(1) as f64);
            println!(
                "| {name} | {rate} | {answered:.0} | {p50:.2} | {p99:.1} | {p999:.1} | {cpu:.0} | {} | {least:.1} to {most:.1} | {} |",
                results.iter().map(|run| run.summary.errors).sum::<u64>(),
                results.iter().map(|run| run.stalls.len()).sum::<usize>()
            );
            points.push((answered, p99));
            ranges.push((answered, [least, most]));
            // What cannot keep up any more only gets later.
            if answered < rate as f64 * 0.9 {
                break;
            }
        }
        lines.push(Line { name: name.to_owned(), points, ranges });
    }
    for (name, content) in [("latency.svg", plot(lines, runs).to_string()), ("stalls.txt", stalls)] {
        let file = directory.join(name);
        std::fs::write(&file, content)?;
        println!("\n{}", file.display());
    }
    Ok(())
}

/// The results of one run at one rate.
struct Run {
    summary: Summary,
    cpu: Duration,
    stalls: Vec<String>,
}

impl Run {
    async fn measure(
        cluster: &Cluster,
        channels: &[Channel],
        series: &Series,
        load: &Load,
    ) -> anyhow::Result<Self> {
        let before = cluster.usage()?;
        let recorder = Recorder::start(&cluster.processes()?)?;
        let summary = series.run(channels, load).await?;
        Ok(Self {
            stalls: recorder.finish().explain(summary.slowest(usize::MAX)),
            cpu: cluster.usage()?.cpu.saturating_sub(before.cpu),
            summary,
        })
    }
}

/// Returns the minimum, the median and the maximum of a `figure` of `runs`, which must not be empty.
fn spread(runs: &[Run], figure: impl Fn(&Run) -> f64) -> [f64; 3] {
    let mut figures: Vec<f64> = runs.iter().map(figure).collect();
    figures.sort_by(f64::total_cmp);
    [0, figures.len() / 2, figures.len() - 1].map(|index| figures[index])
}

fn plot(lines: Vec<Line>, runs: usize) -> Plot {
    Plot {
        title: format!("Durable puts of 256 B, three members: median and range of {runs} runs"),
        x: Axis { label: "puts answered per second", scale: Scale::Linear },
        y: Axis { label: "p99, ms", scale: Scale::Logarithmic },
        lines,
        times: Vec::new(),
    }
}
