//! The results of the growth suite for each server and size, and their rendering as a table and as plots.

use std::fmt;
use std::path::Path;

use serde::Serialize;

use super::{FIGURE_TIME_MAX, Growing, PAST, PUTS_PER_SECOND, PUTS_TIME, READS};
use crate::stats::plot::{Axis, Line, Plot, Scale};
use crate::stats::ratio::Ratio;

/// Servers that have grown in the same way.
#[derive(Clone, Debug, Serialize)]
pub struct Growth {
    /// What became more.
    pub growing: Growing,
    /// Bytes of each value.
    pub value_bytes: usize,
    /// That of the server that is judged comes first.
    pub curves: Vec<Curve>,
}

/// One server at all sizes that it reached.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Curve {
    /// The name of its binary.
    pub server: String,
    /// What it had resident before the first put.
    pub empty_bytes: u64,
    /// From the least size on.
    pub points: Vec<Point>,
}

/// What one server is at one size. Times of requests are medians.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Point {
    /// Keys or revisions.
    pub size: u64,
    /// A read of all keys with `limit=1`.
    pub limited_us: f64,
    /// The same at a revision that is [`PAST`] old, or at the oldest.
    pub limited_past_us: f64,
    /// A count of all keys.
    pub counted_us: f64,
    /// The same at that old revision.
    pub counted_past_us: f64,
    /// A list of all keys in pages, for each key; only of the server that is judged.
    pub paged_us_each: Option<f64>,
    /// How often puts were measured.
    pub pairs: usize,
    /// Their p99.
    pub put_p99_us: f64,
    /// The server's processor time for each.
    pub put_cpu_us: f64,
    /// The p99 as a part of that of a server that stayed at the first size, in turns with this one: between
    /// two sizes the machine itself can become a third slower.
    pub put_p99_over_first: Ratio,
    /// The same of the processor time.
    pub put_cpu_over_first: Ratio,
    /// Memory after all these reads and puts.
    pub resident_bytes: u64,
    /// The most since the size before.
    pub peak_resident_bytes: u64,
    /// Memory after a start, when caches are empty.
    pub started_resident_bytes: u64,
    /// From SIGTERM until it serves again.
    pub after_stop_s: f64,
    /// From kill -9 until it serves again.
    pub after_kill_s: f64,
}

/// The end of a file's name, a title, the unit, and what is drawn.
type Picture = (&'static str, &'static str, &'static str, fn(&Point) -> f64);

const PICTURES: [Picture; 8] = [
    ("limit", "limit=1 over all keys", "median, us", |point| point.limited_us),
    ("past", "limit=1 a hundred thousand revisions ago", "median, us", |point| point.limited_past_us),
    ("count", "count_only over all keys", "median, us", |point| point.counted_us),
    ("put", "puts at 1000/s", "p99, us", |point| point.put_p99_us),
    ("cpu", "puts at 1000/s", "CPU, us each", |point| point.put_cpu_us),
    ("memory", "memory", "resident, MiB", |point| (point.resident_bytes >> 20) as f64),
    ("stop", "SIGTERM to serving", "s", |point| point.after_stop_s),
    ("restart", "kill -9 to serving", "s", |point| point.after_kill_s),
];

impl Growth {
    /// Writes `growth-of-*.svg`.
    pub(super) fn draw(&self, directory: &Path) -> anyhow::Result<()> {
        let unit = self.growing.unit();
        let axis = |label| Axis { label, scale: Scale::Logarithmic };
        for (file, title, label, value) in PICTURES {
            let place = |point: &Point| (point.size as f64, value(point));
            let lines = self.curves.iter().map(|curve| Line {
                ranges: Vec::new(),
                name: curve.server.clone(),
                points: curve.points.iter().map(place).collect(),
            });
            let plot = Plot {
                title: format!("{title}, against the number of {unit}"),
                x: axis(unit),
                y: axis(label),
                lines: lines.collect(),
                times: Vec::new(),
            };
            let file = directory.join(format!("growth-of-{unit}-{file}.svg"));
            std::fs::write(file, plot.to_string())?;
        }
        Ok(())
    }
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "One member, values of {} B", self.value_bytes)?;
        if let Growing::Revisions { keys } = self.growing {
            write!(f, ", {keys} keys")?;
        }
        let unit = self.growing.unit();
        writeln!(
            f,
            "; the median of {READS} serial reads, or of fewer after {FIGURE_TIME_MAX:?}; the past is {PAST} revisions ago, or the \
             oldest; puts at {PUTS_PER_SECOND}/s for {PUTS_TIME:?}, alternating with a member of the first size: the median of \
             the pairs, with its 95 % confidence interval; both restarts directly follow puts.\n\n\
             | server | {unit} | limit=1, us: now / past | count, us: now / past | pages, us per key | put p99, us | CPU per put, us \
             | both against the first size | pairs | MiB: under load / peak / after startup | B under load / {unit} \
             | SIGTERM to serving, s | kill -9 to serving, s |\n\
             |---|---|---|---|---|---|---|---|---|---|---|---|---|"
        )?;
        for curve in &self.curves {
            for point in &curve.points {
                let paged = point.paged_us_each;
                writeln!(
                    f,
                    "| {} | {} | {:.0} / {:.0} | {:.0} / {:.0} | {} | {:.0} | {:.0} | {}, {} | {} | {} / {} / {} | {} | {:.2} | {:.2} |",
                    curve.server,
                    point.size,
                    point.limited_us,
                    point.limited_past_us,
                    point.counted_us,
                    point.counted_past_us,
                    paged.map_or_else(|| "-".to_owned(), |each| format!("{each:.2}")),
                    point.put_p99_us,
                    point.put_cpu_us,
                    point.put_p99_over_first,
                    point.put_cpu_over_first,
                    point.pairs,
                    point.resident_bytes >> 20,
                    point.peak_resident_bytes >> 20,
                    point.started_resident_bytes >> 20,
                    point.resident_bytes.saturating_sub(curve.empty_bytes) / point.size,
                    point.after_stop_s,
                    point.after_kill_s
                )?;
            }
        }
        Ok(())
    }
}
