//! Renders the results of a comparison as Markdown, and writes `report.md` and `report.json`.

use std::fmt;
use std::path::Path;

use super::results::{Figures, Report, RowReport, Spread};
use super::rows::IDLE_WATCHERS;
use crate::cluster::usage::ThreadShares;

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.0}/s, p50 {} us, p99 {} us, CPU {:.0} us, peak {} MiB, files {} MiB, {} errors",
            self.rate,
            self.p50_us,
            self.p99_us,
            self.cpu_us,
            self.peak_resident_mib,
            self.files_mib,
            self.errors
        )
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "**{:.2}** ({:.2}-{:.2})", self.median, self.least, self.most)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "A: `{}`; B: `{}`", self.a, self.b)?;
        if let Some(volume) = &self.volume {
            writeln!(
                f,
                "\nEach member is on {volume}. The calibration and the probes use the machine's own disk."
            )?;
        }
        writeln!(
            f,
            "\n{} of {} interleaved pairs, three members each with equal flags, {} s per load. Ratios are A/B: the median and \
             range of the pairs. Rates, latencies and CPU are medians. CPU is per request, summed over all members. Steal is \
             CPU time that the hypervisor withheld.\n\n{}\n",
            self.measured_pairs(),
            self.pairs,
            self.seconds,
            self.calibration
        )?;
        writeln!(
            f,
            "| load | rate | CPU | p50 | p99 | p99.9 | A: rate, p50/p99/p99.9 us, CPU us | B | generator CPU us | disk B \
             | peak MiB | growth MiB | files MiB | database/in use | p99/baseline | errors | steal % |\n\
             |---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|"
        )?;
        for row in &self.rows {
            self.write_row(f, row)?;
        }
        writeln!(f)?;
        for row in &self.rows {
            write!(f, "* {}: {}", row.name, row.load)?;
            let caught_up = |side| row.median(side, |figures| figures.caught_up_rate.unwrap_or(f64::NAN));
            for (side, name) in ["A", "B"].into_iter().enumerate() {
                if let Some(rate) = caught_up(side).filter(|rate| !rate.is_nan()) {
                    write!(f, "; it caught up at {rate:.0} events/s on {name}")?;
                }
                if let Some(io) = row.volumes(side) {
                    write!(f, "; the emulated volumes of {name} served {io}")?;
                }
            }
            if row.name == IDLE_WATCHERS
                && let Some(bytes) = row.median(0, |figures| figures.grown_bytes_each)
            {
                write!(f, "; each took {bytes:.0} B on A")?;
            }
            let share = |of: fn(ThreadShares) -> f64| {
                let median = row.median(0, |figures| figures.thread_shares.map_or(f64::NAN, of));
                median.filter(|percent| !percent.is_nan())
            };
            let shares = [share(|of| of.consensus), share(|of| of.storage), share(|of| of.wal)];
            if let [Some(consensus), Some(storage), Some(wal)] = shares {
                write!(
                    f,
                    "; of the leader's CPU, {consensus:.1}% was on the consensus thread, {storage:.1}% on the storage \
                     thread and {wal:.1}% on the WAL thread"
                )?;
            }
            for (name, run) in row.pairs.iter().flat_map(|pair| ["A", "B"].into_iter().zip(pair)) {
                if let Some((run, host)) = run.as_ref().and_then(|run| Some((run, run.host_meanwhile?))) {
                    write!(f, "; on {name} the slowest put took {} us, while {host}", run.slowest_us)?;
                }
            }
            for run in row.pairs.iter().flatten().flatten() {
                if let (Some(meanwhile), Some(at_rest)) = (run.disk_meanwhile, run.disk_at_rest) {
                    write!(
                        f,
                        "; the slowest put took {} us, and the probe's slowest fsync {} us, or {} us with idle members (p99.9 {} \
                         and {} us)",
                        run.slowest_us,
                        meanwhile.slowest_us,
                        at_rest.slowest_us,
                        meanwhile.p999_us,
                        at_rest.p999_us
                    )?;
                }
                if let Some(times) = run.p99_over_calm_beside_others {
                    write!(f, "; p99 was {times:.2}x the baseline during another cluster's compaction")?;
                }
            }
            writeln!(f)?;
        }
        for growth in &self.growth {
            write!(f, "\n{growth}")?;
        }
        writeln!(f)?;
        for failure in &self.failures {
            writeln!(f, "* FAILED: {failure}")?;
        }
        Ok(())
    }
}

impl Report {
    /// Writes `report.md` and `report.json`.
    pub fn save(&self, directory: &Path) -> anyhow::Result<()> {
        std::fs::write(directory.join("report.md"), self.to_string())?;
        std::fs::write(directory.join("report.json"), serde_json::to_string_pretty(self)?)?;
        Ok(())
    }

    /// Pairs that the row with most of them has.
    fn measured_pairs(&self) -> usize {
        self.rows.iter().map(|row| row.pairs.len()).max().unwrap_or(0)
    }

    #[expect(clippy::cast_precision_loss, reason = "microseconds and counts of one run")]
    fn write_row(&self, f: &mut fmt::Formatter<'_>, row: &RowReport) -> fmt::Result {
        let ratio = |of: fn(&Figures) -> f64| {
            row.ratio(of).map_or_else(|| "-".to_owned(), |spread| spread.to_string())
        };
        // A side may have no runs, and a row no such figure.
        let median = |side, digits: usize, of: fn(&Figures) -> f64| {
            let value = row.median(side, of).filter(|value| !value.is_nan());
            value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}"))
        };
        let side = |side| {
            format!(
                "{}/s, {}/{}/{}, {}",
                median(side, 0, |figures| figures.rate),
                median(side, 0, |figures| figures.p50_us as f64),
                median(side, 0, |figures| figures.p99_us as f64),
                median(side, 0, |figures| figures.p999_us as f64),
                median(side, 1, |figures| figures.cpu_us)
            )
        };
        let both = |digits, of: fn(&Figures) -> f64| {
            format!("{} / {}", median(0, digits, of), median(1, digits, of))
        };
        writeln!(
            f,
            "| {} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} |",
            row.name,
            ratio(|figures| figures.rate),
            ratio(|figures| figures.cpu_us),
            ratio(|figures| figures.p50_us as f64),
            ratio(|figures| figures.p99_us as f64),
            ratio(|figures| figures.p999_us as f64),
            side(0),
            side(1),
            both(0, |figures| figures.generator_cpu_us),
            both(0, |figures| figures.disk_bytes.unwrap_or(f64::NAN)),
            both(0, |figures| figures.peak_resident_mib as f64),
            both(0, |figures| figures.grown_mib as f64),
            both(0, |figures| figures.files_mib as f64),
            both(2, |figures| figures.database_over_used),
            both(2, |figures| figures.p99_over_calm.unwrap_or(f64::NAN)),
            both(0, |figures| figures.errors as f64),
            both(0, |figures| figures.percent_stolen),
        )
    }
}
