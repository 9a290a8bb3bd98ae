//! Kelson's performance goals, most of them relative to etcd, and the table that shows which of them a
//! comparison meets.

pub mod growth;

use std::fmt;

use super::MEMBERS;
use super::results::{Figures, RowReport};
use crate::calibration::Calibration;

/// How many times the calm p99 that beside a compaction may be.
pub const COMPACTION_OVER_CALM_MAX: f64 = 1.3;
/// The same beside a watcher that catches up.
pub const LAGGARD_OVER_CALM_MAX: f64 = 1.2;

/// One goal: a figure of a row.
struct Goal {
    row: &'static str,
    what: &'static str,
    of: fn(&Figures) -> f64,
    wanted: Wanted,
}

/// What the figure should be.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Wanted {
    /// A's figure is so many times B's, at least; the median over the pairs.
    TimesAtLeast(f64),
    /// A's figure is so many times B's, at most; the median over the pairs.
    TimesAtMost(f64),
    /// A's figure itself; the worst of all runs.
    AtMost(f64),
    /// A's figure itself; the median of all runs.
    MedianAtMost(f64),
}

const RATE: fn(&Figures) -> f64 = |figures| figures.rate;
const CPU: fn(&Figures) -> f64 = |figures| figures.cpu_us;
const P50: fn(&Figures) -> f64 = |figures| figures.p50_us as f64;
const P99: fn(&Figures) -> f64 = |figures| figures.p99_us as f64;
const P999: fn(&Figures) -> f64 = |figures| figures.p999_us as f64;
const SLOWEST: fn(&Figures) -> f64 = |figures| figures.slowest_us as f64;
const PEAK: fn(&Figures) -> f64 = |figures| figures.peak_resident_mib as f64;
const DATABASE: fn(&Figures) -> f64 = |figures| figures.database_over_used;
const OVER_CALM: fn(&Figures) -> f64 = |figures| figures.p99_over_calm.unwrap_or(f64::NAN);
const PUTS_OVER_CALM: fn(&Figures) -> f64 = |figures| figures.put_p99_over_calm.unwrap_or(f64::NAN);
const FILES: fn(&Figures) -> f64 = |figures| figures.files_mib as f64;
const FILES_EACH: fn(&Figures) -> f64 = |figures| figures.files_mib as f64 / MEMBERS as f64;
const CONSENSUS: fn(&Figures) -> f64 =
    |figures| figures.thread_shares.map_or(f64::NAN, |shares| shares.consensus);
const BUSIEST: fn(&Figures) -> f64 = |figures| {
    let shares = figures.thread_shares;
    shares.map_or(f64::NAN, |shares| {
        shares.consensus.max(shares.storage).max(shares.wal)
    })
};
const GROWN: fn(&Figures) -> f64 = |figures| figures.grown_mib as f64;
const GROWN_EACH: fn(&Figures) -> f64 = |figures| figures.grown_bytes_each;

/// The goals that a comparison can judge; what changes with the number of keys is [`growth`]'s.
fn goals() -> Vec<Goal> {
    let goal = |row, what, of, wanted| Goal {
        row,
        what,
        of,
        wanted,
    };
    let rate = |row, times| goal(row, "rate", RATE, Wanted::TimesAtLeast(times));
    let cpu = |row, times| goal(row, "CPU", CPU, Wanted::TimesAtMost(times));
    let p99 = |row, times| goal(row, "p99", P99, Wanted::TimesAtMost(times));
    let mut goals = vec![
        rate("P1 put", 4.5),
        rate("P1 put, etcd's tool", 3.5),
        rate("P1 put, etcd's tool, mutual TLS", 3.0),
        cpu("P1 put, etcd's tool", 0.25),
        rate("P2 put, etcd's tool", 3.0),
        cpu("P2 put, etcd's tool", 0.33),
        goal("P3 put", "p50", P50, Wanted::TimesAtMost(0.5)),
        goal("P3 put to a follower", "p50", P50, Wanted::TimesAtMost(0.5)),
        p99("P4 put at half", 0.3),
        goal("P4 put at half", "p99.9", P999, Wanted::TimesAtMost(0.2)),
        rate("P5 get linearizable, etcd's tool", 2.0),
        cpu("P5 get linearizable, etcd's tool", 0.4),
        rate("P5 get serializable, etcd's tool", 1.5),
        cpu("P5 get serializable, etcd's tool", 0.4),
        p99("P6 get at 2000/s beside puts", 0.2),
        rate("P7 txn of 10", 4.0),
        rate("P7 STM", 2.5),
        rate("P7 lease keepalive", 2.0),
        rate("P7 put 16 KiB", 2.0),
    ];
    for row in [
        "P9 list in one reply",
        "P9 list by RangeStream",
        "P9 list in pages",
    ] {
        goals.push(goal(row, "growth, MiB", GROWN, Wanted::AtMost(32.0)));
        goals.push(cpu(row, 0.5));
    }
    let over_calm = |row, most| goal(row, "p99 over baseline", OVER_CALM, Wanted::AtMost(most));
    goals.extend([
        over_calm("P10 put at 500/s, compaction", COMPACTION_OVER_CALM_MAX),
        goal(
            "P10 put at 500/s, compaction",
            "slowest, us",
            SLOWEST,
            Wanted::AtMost(50_000.0),
        ),
        goal(
            "P10 put at 500/s, compaction",
            "database over what is in use",
            DATABASE,
            Wanted::AtMost(1.3),
        ),
        over_calm("P10 put at half, compaction", COMPACTION_OVER_CALM_MAX),
        goal(
            "P10 put at half, compaction",
            "slowest, us",
            SLOWEST,
            Wanted::AtMost(50_000.0),
        ),
        rate("P13 put with watchers", 3.0),
        goal(
            "P13 idle watchers",
            "bytes each",
            GROWN_EACH,
            Wanted::AtMost(250.0),
        ),
        over_calm("P13 events, 8 writers, beside a laggard", LAGGARD_OVER_CALM_MAX),
        goal(
            "P13 events, 8 writers, beside a laggard",
            "puts' p99 over baseline",
            PUTS_OVER_CALM,
            Wanted::AtMost(LAGGARD_OVER_CALM_MAX),
        ),
        goal("P14 leader killed", "gap, us", P50, Wanted::AtMost(400_000.0)),
        goal("P14 leader killed", "gap", P50, Wanted::TimesAtMost(0.3)),
        rate("P15 node leases of 5 k", 3.0),
        rate("P15 node leases of 50 k", 3.0),
        rate("P15 node leases of 100 k", 3.0),
        cpu("P16 idle", 1.0),
        goal("P16 idle", "peak MiB", PEAK, Wanted::TimesAtMost(0.5)),
        goal(
            "P17 get 2 KiB, 4 workers",
            "% on the consensus thread",
            CONSENSUS,
            Wanted::MedianAtMost(15.0),
        ),
        goal(
            "P17 put 2 KiB, 4 workers",
            "% on the busiest thread",
            BUSIEST,
            Wanted::MedianAtMost(22.0),
        ),
        cpu("P18 ordinary day", 0.4),
        cpu("P18 500 puts/s, etcd's tool", 0.5),
        goal("P18 ordinary day", "peak MiB", PEAK, Wanted::TimesAtMost(0.8)),
        goal("P18 first 15 s", "peak MiB", PEAK, Wanted::TimesAtMost(0.8)),
        goal(
            "P18 ordinary day",
            "data directory",
            FILES,
            Wanted::TimesAtMost(0.8),
        ),
        goal(
            "P19 empty member",
            "data directory, MiB",
            FILES_EACH,
            Wanted::AtMost(32.0),
        ),
        goal(
            "P20 kill -9 after a bulk load",
            "time to serving, us",
            P50,
            Wanted::MedianAtMost(2_500_000.0),
        ),
        goal("P21 put during a flood", "p50", P50, Wanted::TimesAtMost(0.1)),
        goal(
            "P21 put during a flood",
            "slowest",
            SLOWEST,
            Wanted::TimesAtMost(0.1),
        ),
    ]);
    goals
}

/// Whether the row of that name has a goal.
pub fn is_judged(row: &str) -> bool {
    goals().iter().any(|goal| goal.row == row)
}

impl fmt::Display for Wanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimesAtLeast(times) => write!(f, "at least {times}x"),
            Self::TimesAtMost(times) => write!(f, "at most {times}x"),
            Self::AtMost(most) | Self::MedianAtMost(most) => write!(f, "at most {most}"),
        }
    }
}

impl Goal {
    /// The figure, and whether it is as wanted; none if the rows it takes were not measured.
    fn judge(&self, rows: &[RowReport]) -> Option<(f64, bool)> {
        let row = rows.iter().find(|row| row.name == self.row)?;
        Some(match self.wanted {
            Wanted::TimesAtLeast(least) => {
                let times = row.median_ratio(self.of)?;
                (times, times >= least)
            }
            Wanted::TimesAtMost(most) => {
                let times = row.median_ratio(self.of)?;
                (times, times <= most)
            }
            Wanted::MedianAtMost(most) => {
                let median = row.median(0, self.of)?;
                (median, median <= most)
            }
            Wanted::AtMost(most) => {
                let runs = row.pairs.iter().filter_map(|pair| pair[0].as_ref());
                let worst = runs.map(self.of).max_by(f64::total_cmp)?;
                (worst, worst <= most)
            }
        })
    }

    /// What the figure would be of a server that does nothing but wait for the machine; none if that is not known.
    #[expect(clippy::cast_precision_loss, reason = "microseconds")]
    fn bound(&self, rows: &[RowReport], calibration: &Calibration) -> Option<f64> {
        let row = rows.iter().find(|row| row.name == self.row)?;
        match (self.row, self.what) {
            // Answered once two of three members have synced, the leader and one that it has asked to.
            ("P3 put", "p50") => {
                let least = calibration.shared_sync_p50 + calibration.lone_asked_p50;
                Some(least as f64 / row.median(1, P50)?)
            }
            // One that asks the leader first.
            ("P3 put to a follower", "p50") => {
                let hop = calibration.lone_asked_p50.saturating_sub(calibration.lone_p50);
                let least = calibration.shared_sync_p50 + calibration.lone_asked_p50 + hop;
                Some(least as f64 / row.median(1, P50)?)
            }
            // A sync beside checkpoints that go on all the time.
            ("P4 put at half", "p99.9") => Some(calibration.busy_sync_p999 as f64 / row.median(1, P999)?),
            ("P7 put 16 KiB", "rate") => Some(calibration.large_values / row.median(1, RATE)?),
            // Beside nothing: no server keeps the machine's host from making its disk wait.
            (_, "slowest, us") => {
                let runs = row.pairs.iter().filter_map(|pair| pair[0].as_ref());
                let tails = runs.filter_map(|run| run.disk_at_rest);
                tails.map(|tail| tail.slowest_us as f64).max_by(f64::total_cmp)
            }
            // Beside somebody else's compaction or laggard: what members share with those is the cores and the disk.
            (_, "p99 over baseline") => {
                row.median(0, |run| run.p99_over_calm_beside_others.unwrap_or(f64::NAN))
            }
            (_, "puts' p99 over baseline") => {
                row.median(0, |run| run.put_p99_over_calm_beside_others.unwrap_or(f64::NAN))
            }
            (name, "rate") => {
                let ceilings = &calibration.tool_ceilings;
                let (_, ceiling) = ceilings.iter().find(|(row, _)| *row == name)?;
                Some(ceiling / row.median(1, RATE)?)
            }
            (name, "p99") => {
                let p99s = &calibration.beside_p99s;
                let (_, p99) = p99s.iter().find(|(row, _)| *row == name)?;
                Some(*p99 as f64 / row.median(1, P99)?)
            }
            _ => None,
        }
    }
}

/// A table of all goals whose rows were measured.
pub fn table(rows: &[RowReport], calibration: &Calibration) -> String {
    let mut table =
        "| goal | figure | wanted | measured | | reference |\n|---|---|---|---|---|---|\n".to_owned();
    for goal in goals() {
        let Some((measured, is_met)) = goal.judge(rows) else {
            continue;
        };
        let verdict = if is_met { "met" } else { "**not met**" };
        let bound = goal.bound(rows, calibration);
        let bound = bound
            .filter(|bound| !bound.is_nan())
            .map_or_else(|| "-".to_owned(), |bound| format!("{bound:.2}"));
        table += &format!(
            "| {} | {} | {} | {measured:.2} | {verdict} | {bound} |\n",
            goal.row, goal.what, goal.wanted
        );
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calibration::disk::DiskTail;
    use crate::suite::compare::results::tests::figures;

    #[test]
    fn goals_are_judged_by_medians_of_ratios_and_by_the_worst_run() {
        let mut puts = RowReport::new("P1 put, etcd's tool", "");
        for (pair, (a, b)) in [(36.0, 10.0), (10.0, 10.0), (38.0, 10.0)].into_iter().enumerate() {
            puts.add(pair, 0, figures(a));
            puts.add(pair, 1, figures(b));
        }
        let mut list = RowReport::new("P9 list in one reply", "");
        list.add(0, 0, figures(1.0));
        list.add(0, 1, figures(1.0));
        let mut grown = figures(1.0);
        grown.grown_mib = 40;
        list.add(1, 0, grown);
        let calibration = Calibration {
            tool_ceilings: vec![("P1 put, etcd's tool", 42.0)],
            ..Calibration::default()
        };
        let table = table(&[puts, list], &calibration);
        assert!(
            table.contains("| P1 put, etcd's tool | rate | at least 3.5x | 3.60 | met | 4.20 |"),
            "{table}"
        );
        assert!(table.contains("| P1 put, etcd's tool | CPU | at most 0.25x | 1.00 | **not met** | - |"));
        assert!(
            table.contains("| P9 list in one reply | growth, MiB | at most 32 | 40.00 | **not met** | - |")
        );
        assert!(!table.contains("P3"), "it was not measured");
    }

    #[test]
    fn a_lone_put_takes_a_sync_and_a_request_at_least() {
        let rows = ["P3 put", "P3 put to a follower"].map(|name| {
            let mut put = RowReport::new(name, "");
            put.add(0, 0, figures(1.0));
            put.add(0, 1, figures(1.0));
            put
        });
        let calibration = Calibration {
            shared_sync_p50: 30,
            lone_p50: 4,
            lone_asked_p50: 11,
            ..Calibration::default()
        };
        // B's was 100 us.
        let table = table(&rows, &calibration);
        for row in [
            "| P3 put | p50 | at most 0.5x | 1.00 | **not met** | 0.41 |",
            "| P3 put to a follower | p50 | at most 0.5x | 1.00 | **not met** | 0.48 |",
        ] {
            assert!(table.contains(row), "{table}");
        }
    }

    /// The slowest put of a minute is one that the disk kept waiting, however quick the server.
    #[test]
    fn the_slowest_put_is_held_against_the_slowest_sync_of_a_disk_at_rest() {
        let mut puts = RowReport::new("P10 put at 500/s, compaction", "");
        let mut run = figures(1.0);
        run.slowest_us = 60_000;
        run.disk_at_rest = Some(DiskTail {
            p999_us: 30_000,
            slowest_us: 58_000,
        });
        puts.add(0, 0, run);
        let table = table(&[puts], &Calibration::default());
        assert!(
            table.contains("| slowest, us | at most 50000 | 60000.00 | **not met** | 58000.00 |"),
            "{table}"
        );
    }

    #[test]
    fn what_the_machine_alone_takes_stands_beside_the_goals() {
        let rows = ["P4 put at half", "P7 put 16 KiB", "P10 put at 500/s, compaction"].map(|name| {
            let mut row = RowReport::new(name, "");
            let mut run = figures(1.0);
            run.p99_over_calm = Some(1.4);
            run.p99_over_calm_beside_others = Some(1.25);
            row.add(0, 0, run);
            row.add(0, 1, figures(1.0));
            row
        });
        let calibration = Calibration {
            busy_sync_p999: 60,
            large_values: 5.0,
            ..Calibration::default()
        };
        // B's p99.9 was 300 us.
        let table = table(&rows, &calibration);
        for row in [
            "| P4 put at half | p99.9 | at most 0.2x | 1.00 | **not met** | 0.20 |",
            "| P7 put 16 KiB | rate | at least 2x | 1.00 | **not met** | 5.00 |",
            "| P10 put at 500/s, compaction | p99 over baseline | at most 1.3 | 1.40 | **not met** | 1.25 |",
        ] {
            assert!(table.contains(row), "{table}");
        }
    }

    #[test]
    fn reads_beside_puts_wait_for_the_generator_and_the_cores_at_least() {
        let mut get = RowReport::new("P6 get at 2000/s beside puts", "");
        get.add(0, 0, figures(1.0));
        get.add(0, 1, figures(1.0));
        let b = figures(1.0).p99_us;
        let calibration = Calibration {
            beside_p99s: vec![("P6 get at 2000/s beside puts", b / 4)],
            ..Calibration::default()
        };
        let table = table(&[get], &calibration);
        assert!(
            table.contains(
                "| P6 get at 2000/s beside puts | p99 | at most 0.2x | 1.00 | **not met** | 0.25 |"
            ),
            "{table}"
        );
    }
}
