//! The performance goals for how a server scales with its number of keys and revisions.

use super::Wanted;
use crate::suite::growth::{Growing, Growth, Point, SIZES};

/// One goal: a ratio that must not be greater than `most`.
struct Goal {
    name: String,
    what: String,
    most: f64,
    /// None if a server was not measured at the size that it takes.
    measured: Option<f64>,
}

type Figure = fn(&Point) -> f64;

/// The size at which servers are held against each other.
const SIZE_COMPARED: u64 = 1_000_000;

/// What a put takes may grow to so many times what it is at the first size.
const FLAT: f64 = 1.25;

const READS: [(&str, Figure); 4] = [
    ("P8 limit=1, p50", |point| point.limited_us),
    ("P8 limit=1 in the past, p50", |point| point.limited_past_us),
    ("P8 count, p50", |point| point.counted_us),
    ("P8 count in the past, p50", |point| point.counted_past_us),
];

/// Lines for the table of goals. One that could not be judged says so.
pub fn lines(growth: &Growth) -> String {
    let mut goals = match growth.growing {
        Growing::Keys => of_keys(growth),
        Growing::Revisions { .. } => Vec::new(),
    };
    goals.push(flat(growth, "p99", |point| point.put_p99_over_first.median));
    goals.push(flat(growth, "CPU", |point| point.put_cpu_over_first.median));
    let line = |goal: Goal| {
        let verdict = match goal.measured {
            Some(times) if times <= goal.most => format!("{times:.4} | met"),
            Some(times) => format!("{times:.4} | **not met**"),
            None => "- | **not measured**".to_owned(),
        };
        let wanted = Wanted::TimesAtMost(goal.most);
        format!("| {} | {} | {wanted} | {verdict} | - |\n", goal.name, goal.what)
    };
    goals.into_iter().map(line).collect()
}

fn of_keys(growth: &Growth) -> Vec<Goal> {
    let [least, .., greatest] = SIZES;
    let at = |side: usize, size| growth.curves.get(side)?.at(size);
    let goal = |name: &str, what, of: Figure, points: Option<(&Point, &Point)>, most| Goal {
        name: name.to_owned(),
        what,
        most,
        measured: points.map(|(this, that)| of(this) / of(that)),
    };
    let over_itself = |name, of: Figure, size, less, most| {
        let what = format!("at {size} keys over that at {less}");
        goal(name, what, of, at(0, size).zip(at(0, less)), most)
    };
    let over_b = |name, of: Figure, size, most| {
        let what = format!("at {size} keys over B's");
        goal(name, what, of, at(0, size).zip(at(1, size)), most)
    };
    let mut goals = Vec::new();
    for (name, of) in READS {
        goals.push(over_itself(name, of, SIZE_COMPARED, least, 2.0));
        goals.push(over_b(name, of, SIZE_COMPARED, 0.01));
    }
    let paged: Figure = |point| point.paged_us_each.unwrap_or(f64::NAN);
    goals.extend([
        // Pages that each cost what all keys do would have five. Less than a million keys come from the cache, and are no measure.
        over_itself(
            "P9 list in pages, time for each key",
            paged,
            greatest,
            SIZE_COMPARED,
            2.0,
        ),
        over_b(
            "P11 SIGTERM to serving",
            |point| point.after_stop_s,
            SIZE_COMPARED,
            0.1,
        ),
        over_b(
            "P11 kill -9 to serving",
            |point| point.after_kill_s,
            SIZE_COMPARED,
            0.1,
        ),
        over_b(
            "P12 memory under load",
            |point| point.resident_bytes as f64,
            greatest,
            0.3,
        ),
    ]);
    goals
}

/// The ratio at the first size is of two members of one size: it tells the noise, not the growth.
fn flat(growth: &Growth, figure: &str, over_first: Figure) -> Goal {
    let points = growth.curves.iter().take(1).flat_map(|curve| &curve.points);
    Goal {
        name: format!("puts as {} grow, {figure}", growth.growing.unit()),
        what: "at the worst size over that at the first".to_owned(),
        most: FLAT,
        measured: points.skip(1).map(over_first).max_by(f64::total_cmp),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::ratio::Ratio;
    use crate::suite::growth::Curve;

    /// Of each point its size, and what its figures are.
    fn curve(points: &[(u64, f64)]) -> Curve {
        let point = |&(size, figure)| Point {
            size,
            limited_us: figure,
            after_kill_s: figure,
            put_cpu_over_first: Ratio::of([figure]),
            ..Point::default()
        };
        Curve {
            points: points.iter().map(point).collect(),
            ..Curve::default()
        }
    }

    #[test]
    fn a_server_is_held_against_itself_and_the_other_and_a_missing_size_is_told() {
        let lines = lines(&Growth {
            growing: Growing::Keys,
            value_bytes: 256,
            curves: vec![
                curve(&[(10_000, 1.0), (1_000_000, 1.5), (5_000_000, 1.1)]),
                curve(&[(10_000, 3.0), (1_000_000, 30.0)]),
            ],
        });
        for line in [
            "P8 limit=1, p50 | at 1000000 keys over that at 10000 | at most 2x | 1.5000 | met",
            "P8 limit=1, p50 | at 1000000 keys over B's | at most 0.01x | 0.0500 | **not met**",
            "P11 kill -9 to serving | at 1000000 keys over B's | at most 0.1x | 0.0500 | met",
            "P12 memory under load | at 5000000 keys over B's | at most 0.3x | - | **not measured**",
            "CPU | at the worst size over that at the first | at most 1.25x | 1.5000 | **not met**",
        ] {
            assert!(lines.contains(line), "{line} is not in\n{lines}");
        }
    }
}
