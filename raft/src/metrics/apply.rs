//! Apply latency by kind of command.
//!
//! Time is measured once per entry, because an entry holds many commands, and each command is charged an
//! equal share. Counts and sums are therefore exact, but the buckets show slow entries rather than a single
//! slow command.
//!
//! The series of changes to auth appear at their first use. `FeatureLevelSet` and `AuthTokenKeySet` are
//! Kelson's own.

use std::time::Duration;

use kelson_storage::command::codec::{Kinds, kinds};
use kelson_storage::command::{CommandId, Operation};
use kelson_storage::error::Rejected;
use kelson_storage::store::outcome::Outcome;

use super::Histogram;

/// One value per operation, for rejected commands and for the others.
type ByKind<T> = [[T; 2]; Operation::ALL.len()];

/// Histograms of apply latency, by kind of command and by success.
#[derive(Debug)]
pub struct ApplyMetrics(ByKind<Histogram>);

impl Default for ApplyMetrics {
    fn default() -> Self {
        // Source: etcd's `0.0001 x 2^20` seconds.
        let histogram = |()| Histogram::doubling(Duration::from_micros(100), 20);
        Self([(); Operation::ALL.len()].map(|()| [(); 2].map(histogram)))
    }
}

impl ApplyMetrics {
    /// Returns the histograms to export, each with its labels: the operation and whether it succeeded.
    pub fn labelled(&self) -> impl Iterator<Item = (&'static str, bool, &Histogram)> {
        self.0.iter().zip(Operation::ALL).flat_map(|(fates, operation)| {
            let fates = fates.iter().zip([false, true]);
            fates
                .filter(|(histogram, _)| operation.is_always_exported() || histogram.cumulative().1 > 0)
                .map(|(histogram, succeeded)| (operation.label(), succeeded, histogram))
        })
    }

    /// Records that the entry counted by `tally` took `length` to apply.
    pub(crate) fn observe(&self, tally: &Tally<'_>, length: Duration) {
        let commands = tally.counts.as_flattened().iter().sum();
        let Some(share) = length.checked_div(commands) else {
            return;
        };
        let histograms = self.0.as_flattened().iter();
        for (histogram, count) in histograms.zip(tally.counts.as_flattened()) {
            if *count > 0 {
                histogram.observe_times(share, u64::from(*count));
            }
        }
    }
}

/// Counts the commands of one entry by kind and success. Dropped duplicates are not counted.
pub(crate) struct Tally<'a> {
    commands: Kinds<'a>,
    counts: ByKind<u32>,
}

impl<'a> Tally<'a> {
    /// Creates the tally of an entry with these encoded proposals.
    pub(crate) fn of(proposals: &'a [u8]) -> Self {
        let mut counts = [[0; 2]; Operation::ALL.len()];
        // A command without an id has an entry to itself, and no outcome.
        if let Some((CommandId::NONE, operation)) = kinds(proposals).next_operation() {
            counts[operation as usize][1] = 1;
        }
        Self { commands: kinds(proposals), counts }
    }

    /// Counts the outcome of a command. Outcomes must arrive in the order of the proposals.
    pub(crate) fn outcome(&mut self, of: CommandId, outcome: &Outcome) {
        let mut commands = std::iter::from_fn(|| self.commands.next_operation());
        let Some((_, operation)) = commands.find(|(id, _)| *id == of) else {
            debug_assert!(false, "an outcome without a proposal, or out of order");
            return;
        };
        // As in etcd: whoever is told of a compaction was answered.
        let succeeded = matches!(outcome.result, Ok(_) | Err(Rejected::Compacted));
        self.counts[operation as usize][usize::from(succeeded)] += 1;
    }
}

#[cfg(test)]
mod tests {
    use kelson_storage::command::codec::encode_batch;
    use kelson_storage::command::{Command, Proposal, Put};
    use kelson_storage::store::outcome::Applied;

    use super::*;

    fn proposal(seq: u64, command: Command) -> Proposal {
        let id = CommandId { origin: 1, session: 1, seq };
        Proposal { id, low: 1, command }
    }

    fn counts(metrics: &ApplyMetrics) -> Vec<(&'static str, bool, u64)> {
        let all = metrics.labelled();
        let counts = all.map(|(name, succeeded, histogram)| (name, succeeded, histogram.cumulative().1));
        counts.filter(|(.., count)| *count > 0).collect()
    }

    #[test]
    fn a_lease_checkpoint_is_counted_without_an_outcome() {
        let checkpoint = Proposal {
            id: CommandId::NONE,
            ..proposal(0, Command::CheckpointLeases { term: 1, leases: Vec::new() })
        };
        let metrics = ApplyMetrics::default();
        let exported = metrics.labelled().count();
        metrics.observe(&Tally::of(&encode_batch([&checkpoint])), Duration::from_millis(1));
        assert_eq!(counts(&metrics), [("LeaseCheckpoint", true, 1)]);
        assert_eq!(metrics.labelled().count(), exported + 1);
    }

    #[test]
    fn commands_share_the_time_of_their_entry_and_dropped_copies_have_none() {
        let put = || Command::Put(Put::default());
        let proposals = [
            proposal(1, put()),
            proposal(2, Command::Compact { revision: 5 }),
            proposal(3, put()),
            proposal(4, put()),
            proposal(5, put()),
        ];
        let batch = encode_batch(&proposals);
        let mut tally = Tally::of(&batch);
        for (seq, result) in [
            (1, Ok(Applied::Put { prev_kv: None })),
            (2, Err(Rejected::Compacted)),
            (4, Err(Rejected::LeaseNotFound)),
            (5, Ok(Applied::Put { prev_kv: None })),
        ] {
            let (revision, term) = (1, 1);
            let outcome = Outcome { revision, term, result };
            tally.outcome(proposals[seq - 1].id, &outcome);
        }
        let metrics = ApplyMetrics::default();
        metrics.observe(&tally, Duration::from_millis(8));
        assert_eq!(counts(&metrics), [("Put", false, 1), ("Put", true, 2), ("Compaction", true, 1)]);
        let sums = metrics.labelled().map(|(.., histogram)| histogram.sum());
        assert_eq!(sums.sum::<Duration>(), Duration::from_millis(8));
    }

    #[test]
    fn an_entry_without_outcomes_is_not_measured() {
        let metrics = ApplyMetrics::default();
        metrics.observe(&Tally::of(&[]), Duration::from_secs(1));
        assert_eq!(counts(&metrics), []);
    }
}
