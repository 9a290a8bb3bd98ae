//! Request duration histograms by request type, which etcd 3.7 exports in addition to its gRPC metrics.

use std::time::Duration;

use kelson_raft::metrics::Histogram;
use kelson_storage::command::Operation;

/// A request that is not a command, in the order of [`OTHER_LABELS`]. Commands are measured by their
/// [`Operation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// A read of a range.
    Range,
    /// A transaction that only reads.
    ReadonlyTxn,
}

/// The labels of the requests that are not commands. Source: etcd's `getRequestType`.
const OTHER_LABELS: [&str; 3] = ["Range", "ReadonlyTxn", "Unknown"];

/// A histogram for what failed, and one for what succeeded.
#[derive(Debug)]
pub(crate) struct ByFate([Histogram; 2]);

impl ByFate {
    fn new(first: Duration, count: u32) -> Self {
        Self([(); 2].map(|()| Histogram::doubling(first, count)))
    }

    /// Something took `length`.
    pub(crate) fn observe(&self, succeeded: bool, length: Duration) {
        self.0[usize::from(succeeded)].observe(length);
    }

    /// Both, with the label that etcd gives them.
    pub(crate) fn labelled(&self) -> [(&'static str, &Histogram); 2] {
        [("false", &self.0[0]), ("true", &self.0[1])]
    }
}

/// The duration histograms of this member's requests.
#[derive(Debug)]
pub(crate) struct RequestMeters {
    /// From the request's arrival at the store to its answer; for [`OTHER_LABELS`], then for each
    /// [`Operation`].
    requests: Vec<ByFate>,
    /// The reading alone, without the wait for the others.
    pub ranges: ByFate,
    /// Hashes of the live state.
    pub hash: Histogram,
    /// Hashes of the history.
    pub hash_kv: Histogram,
}

impl Default for RequestMeters {
    fn default() -> Self {
        let hashes = || Histogram::doubling(Duration::from_millis(10), 15);
        Self {
            requests: (0..OTHER_LABELS.len() + Operation::ALL.len())
                .map(|_| ByFate::new(Duration::from_millis(1), 14))
                .collect(),
            ranges: ByFate::new(Duration::from_micros(100), 20),
            hash: hashes(),
            hash_kv: hashes(),
        }
    }
}

impl RequestMeters {
    /// A request of `kind` took `length`.
    pub(crate) fn observe(&self, kind: RequestKind, succeeded: bool, length: Duration) {
        self.requests[kind as usize].observe(succeeded, length);
    }

    /// Records that a command took `length`.
    pub(crate) fn observe_command(&self, operation: Operation, succeeded: bool, length: Duration) {
        self.requests[OTHER_LABELS.len() + operation as usize].observe(succeeded, length);
    }

    /// Returns the histograms to export, each with its `type` label.
    pub(crate) fn labelled(&self) -> impl Iterator<Item = (&'static str, &ByFate)> {
        let (others, commands) = self.requests.split_at(OTHER_LABELS.len());
        let is_used = |fates: &ByFate| fates.0.iter().any(|histogram| histogram.cumulative().1 > 0);
        let commands = Operation::ALL.iter().zip(commands);
        let commands = commands
            .filter(move |(operation, fates)| operation.is_always_exported() || is_used(fates))
            .map(|(operation, fates)| (operation.label(), fates));
        OTHER_LABELS.into_iter().zip(others).chain(commands)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_and_fate_is_counted_apart() {
        let meters = RequestMeters::default();
        let length = Duration::from_millis(3);
        meters.observe(RequestKind::Range, true, length);
        meters.observe(RequestKind::ReadonlyTxn, false, length);
        meters.observe_command(Operation::Put, true, length);
        for (label, fates) in meters.labelled() {
            let expected = match label {
                "Range" | "Put" => [0, 1],
                "ReadonlyTxn" => [1, 0],
                _ => [0, 0],
            };
            assert_eq!(fates.labelled().map(|(_, histogram)| histogram.cumulative().1), expected, "{label}");
        }
    }
}
