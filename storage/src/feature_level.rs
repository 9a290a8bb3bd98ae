//! [`FeatureLevel`]: the commands and formats that every member of a cluster understands.
//!
//! The level is replicated state, and rises through the log. A member uses a command or a format only once
//! the cluster has its level, so adjacent releases can be mixed.

use std::fmt;

/// The version that a cluster agrees on, unless a downgrade is enabled.
pub const CLUSTER_VERSION: &str = "3.7.0";

/// The cluster version that marks a downgrade to the previous release. Its patch number is the level at which
/// it holds the cluster.
pub const DOWNGRADE_MARKER: &str = "3.7.4";

/// A set of commands, apply rules and formats. Each level includes those below it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FeatureLevel {
    /// The level of an empty store, because a new member replays the log from its start.
    #[default]
    One = 1,
    /// Membership changes and auth. Restored and adopted data starts at this level or the next.
    Two = 2,
    /// A token key that ends with a member's removal, the cause of a NOSPACE alarm, lease checkpoints,
    /// compressed rows, and the archive's timeline.
    Three = 3,
    /// The history id.
    Four = 4,
}

impl FeatureLevel {
    /// The highest level of the previous release. Every peer supports it, so the leader raises a cluster to
    /// it, and a downgrade holds the cluster there.
    pub const BASELINE: Self = Self::Four;

    /// The highest level that this release supports.
    pub const MAX: Self = Self::Four;

    /// Returns the level with this number, or `None` if this release does not know it.
    pub fn of(number: u32) -> Option<Self> {
        [Self::One, Self::Two, Self::Three, Self::Four].into_iter().find(|level| level.number() == number)
    }

    /// Returns the number by which files, peers and metrics name the level.
    pub const fn number(self) -> u32 {
        self as u32
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}
