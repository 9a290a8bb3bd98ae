//! Separates the aging of members during a soak from changes in the machine. The aged cluster and a fresh one
//! run the same load in alternating 500 ms rounds, so both see the same machine conditions.
//!
//! The idle cluster is paused with SIGSTOP. Otherwise it would compact during the other's round, and a
//! compaction that has become more expensive would slow both clusters equally.
//!
//! As a control, the rounds are repeated with 10% more load on the aged cluster, which the method must
//! detect.

use std::time::Duration;

use super::{COMPACTION_INTERVAL, Figure, Members, Plan, Puts, SETTLED_AFTER, SLICE, mean, p99_ms, paced};
use crate::stats::ratio::{Ratio, median};
use crate::workload::kv::{Length, Load};

/// How long one cluster has the machine for itself. Shorter than an election timeout, for the other one is
/// paused meanwhile.
const TURN: Duration = Duration::from_millis(500);
/// Turns of one cluster from one of its compactions to the next.
const INTERVAL_TURNS: usize = (COMPACTION_INTERVAL.as_millis() / TURN.as_millis()) as usize;
/// Turns of one cluster that have as many puts as a slice.
const SLICE_TURNS: usize = (SLICE.as_millis() / TURN.as_millis()) as usize;
/// At last the old members get so many times the load. That shows whether a difference would be seen, and
/// what becomes of p99 on a machine that is a tenth slower.
const CONTROL_LOAD: f64 = 1.1;

/// The turns of the old members and those of the new ones.
type Turns = [Vec<Puts>; 2];

/// Starts new members of `binary`, and tells how `old` ones do beside them at `rate`.
pub(super) async fn compare(
    name: &str,
    binary: &str,
    old: &Members,
    rate: f64,
    plan: &Plan,
) -> anyhow::Result<()> {
    println!("{name}: new members warm up");
    let new = Members::start(binary, plan.share, &plan.directory).await?;
    // The last interval of warming up is in turns: the old members' files have dropped out of memory
    // meanwhile.
    let warm_up = SETTLED_AFTER.min(plan.time).as_secs() / COMPACTION_INTERVAL.as_secs();
    for _ in 1..warm_up {
        new.interval(&paced(rate), |_| true).await?;
    }
    let clusters = [old, &new];
    let terms = [old.cluster.term().await?, new.cluster.term().await?];
    interval_in_turns(clusters, [rate; 2]).await?;
    let mut turns = Turns::default();
    for minute in 1..=plan.paired_minutes {
        let interval = interval_in_turns(clusters, [rate; 2]).await?;
        let p99 = p99_ratio(&interval);
        println!("{name}: minute {minute} of {} in turns: p99 {p99}", plan.paired_minutes);
        for (all, more) in turns.iter_mut().zip(interval) {
            all.extend(more);
        }
    }
    println!(
        "\n{name}: old members and new ones, {} turns of {TURN:?} each; medians, and that of the ratios with its 95 % confidence interval:",
        turns[0].len()
    );
    print_turns(name, &turns);
    let control = interval_in_turns(clusters, [rate * CONTROL_LOAD, rate]).await?;
    println!(
        "{name}: control, {INTERVAL_TURNS} turns with {CONTROL_LOAD} times the load on the old members: p99 {}",
        p99_ratio(&control)
    );
    println!(
        "{name}: elections meanwhile: {} and {}",
        old.cluster.term().await? - terms[0],
        new.cluster.term().await? - terms[1]
    );
    Ok(())
}

/// Gives each cluster its rate from one compaction to the next.
async fn interval_in_turns(clusters: [&Members; 2], rates: [f64; 2]) -> anyhow::Result<Turns> {
    let loads = rates.map(|rate| Load { length: Length::Time(TURN), ..paced(rate) });
    let mut turns = Turns::default();
    for turn in 0..INTERVAL_TURNS {
        for (side, other) in [(0, 1), (1, 0)] {
            clusters[other].cluster.pause()?;
            clusters[side].cluster.resume()?;
            turns[side].push(clusters[side].put(&loads[side], turn == 0).await?);
        }
    }
    clusters[0].cluster.resume()?;
    Ok(turns)
}

fn print_turns(name: &str, turns: &Turns) {
    #[expect(clippy::cast_precision_loss, reason = "bytes of one machine")]
    let figures: [Figure<Puts>; 4] = [
        ("p50, ms", |puts| puts.summary.quantile(0.5).as_secs_f64() * 1e3),
        ("p99, ms", |puts| p99_ms([puts])),
        ("resident memory, MiB", |puts| puts.resident_bytes as f64 / 1_048_576.0),
        ("files, MiB", |puts| puts.file_bytes as f64 / 1_048_576.0),
    ];
    for (what, figure) in figures {
        print_pairs(name, what, &turns.each_ref().map(|side| side.iter().map(figure).collect()));
    }
    // Stops that are too rare for the middle turn are in this one.
    let slices = turns.each_ref().map(|side| side.chunks(SLICE_TURNS).map(p99_ms).collect());
    print_pairs(name, "p99 of ten seconds, ms", &slices);
    // Not medians: a turn has only some dozens of the system's ticks.
    let [old, new] = turns.each_ref().map(|side| mean(side, |puts| puts.members_cpu));
    println!("{name}: CPU of members for a put, us: {old:.1} and {new:.1}, {:.2}x", old / new);
    let [old, new]: [u64; 2] = turns.each_ref().map(|side| side.iter().map(|puts| puts.summary.errors).sum());
    println!("{name}: errors: {old} and {new}");
}

fn print_pairs(name: &str, what: &str, [old, new]: &[Vec<f64>; 2]) {
    let ratio = Ratio::of(old.iter().zip(new).map(|(old, new)| old / new));
    let [old, new] = [old, new].map(|side| median(side.iter().copied()));
    println!("{name}: {what}: {old:.1} and {new:.1}, {ratio}");
}

/// The old members' p99 over that of the new ones, turn by turn.
fn p99_ratio([old, new]: &Turns) -> Ratio {
    Ratio::of(old.iter().zip(new).map(|(old, new)| p99_ms([old]) / p99_ms([new])))
}
