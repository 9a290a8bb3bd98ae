//! [`FeatureLevel`]: the commands and formats that every member of a cluster understands.
//!
//! The level is replicated state. What a member writes follows the cluster's level and not its own release, so
//! releases can be mixed, and an upgrade rolled back, until the level is raised.

use std::fmt;

/// The cluster version that marks a downgrade. While the state holds it, the level can only fall.
///
/// It is the one target that etcd's rule allows for API version 3.7, and release 6d19d9b preserves it.
pub const DOWNGRADE_VERSION: &str = "3.6.0";

/// A set of commands, apply rules and formats. Each level includes those below it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum FeatureLevel {
    /// Release 6d19d9b. An empty store is at this level, because a new member replays the log from its start.
    #[default]
    One = 1,
    /// Membership changes, auth, and state record 3.
    Two = 2,
}

impl FeatureLevel {
    /// The highest level that this release supports.
    pub const MAX: Self = Self::Two;

    /// Returns the level with this number, or `None` if this release does not know it.
    pub fn of(number: u32) -> Option<Self> {
        [Self::One, Self::Two]
            .into_iter()
            .find(|level| level.number() == number)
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
