//! [`Shares`]: how the available descriptors are divided.

/// Below this many available descriptors, the minimum of each share shrinks in proportion.
pub(super) const RECOMMENDED_MIN: usize = 240;

/// Descriptors for each use. They add up to the available number, except that every listener gets at least
/// one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shares {
    /// The reserve: WAL segments, the database, snapshots, certificates, name lookups, listening sockets and
    /// connections that this member dials.
    pub(super) files: usize,
    /// Connections from peers. Each peer opens about five.
    pub(super) peer: usize,
    /// Connections to the metrics listeners.
    pub(super) metrics: usize,
    /// Connections to the client listeners: all that remain.
    pub(super) client: usize,
}

impl Shares {
    /// Divides `available` descriptors for a member that retains up to `max_wals` WAL segments.
    pub(super) fn of(available: usize, max_wals: usize) -> Self {
        let share = |divisor: usize, min: usize, max: usize| {
            let min = min * available.min(RECOMMENDED_MIN) / RECOMMENDED_MIN;
            (available / divisor).clamp(min.max(1), max)
        };
        let files = share(8, 96, 4096) + max_wals.min(available / 4);
        let peer = share(16, 48, 1024);
        let metrics = share(64, 8, 1024);
        Self { files, peer, metrics, client: available.saturating_sub(files + peer + metrics).max(1) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_are_those_in_the_documentation() {
        for (available, expected) in
            [(256, [101, 48, 8, 99]), (1024, [133, 64, 16, 811]), (65_536, [4101, 1024, 1024, 59_387])]
        {
            let shares = Shares::of(available, 5);
            assert_eq!([shares.files, shares.peer, shares.metrics, shares.client], expected);
        }
    }

    #[test]
    fn the_shares_add_up_and_none_is_empty() {
        for available in (0..5000).chain([1 << 20, 1 << 30]) {
            for max_wals in [0, 5, 128, usize::MAX] {
                let shares = Shares::of(available, max_wals);
                let all = [shares.files, shares.peer, shares.metrics, shares.client];
                assert!(!all.contains(&0), "{available}: {shares:?}");
                if available >= 16 {
                    assert_eq!(all.iter().sum::<usize>(), available, "{shares:?}");
                }
            }
        }
    }
}
