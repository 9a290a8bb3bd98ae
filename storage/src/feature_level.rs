//! [`FeatureLevel`]: the commands and formats that every member of a cluster understands.
//!
//! The level is replicated state. What a member writes follows the cluster's level and not its own release,
//! so releases can be mixed, and an upgrade rolled back, until the level is raised.

use std::fmt;

/// The cluster version that marks a downgrade to level 1. While the state holds it, the level can only fall.
///
/// It is the one target that etcd's rule allows for API version 3.7, and release 0.1.0 preserves it.
pub const DOWNGRADE_VERSION: &str = "3.6.0";

/// The cluster version that marks a downgrade to level 2, which is its patch number.
///
/// Release 0.2.0 preserves it and takes it for API version 3.7, so that release keeps all its features.
pub const DOWNGRADE_VERSION_OF_LEVEL_2: &str = "3.7.2";

/// The cluster version that marks a downgrade to level 3, which release 0.3.0 preserves and takes for API
/// version 3.7.
pub const DOWNGRADE_VERSION_OF_LEVEL_3: &str = "3.7.3";

/// A set of commands, apply rules and formats. Each level includes those below it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FeatureLevel {
    /// Release 0.1.0. An empty store is at this level, because a new member replays the log from its start.
    #[default]
    One = 1,
    /// Release 0.2.0: membership changes, auth, and state record 3.
    Two = 2,
    /// Release 0.3.0: simple tokens that are bound to the password hash, a token key that ends with a
    /// member's removal, the cause of a NOSPACE alarm, lease checkpoints, compression, the archive's
    /// timeline, and state records 4 and 5.
    Three = 3,
    /// Release 0.4.0: the history id, and state records 6 and 7.
    Four = 4,
}

impl FeatureLevel {
    /// The highest level that this release supports.
    pub const MAX: Self = Self::Four;

    /// Returns the level with this number, or `None` if this release does not know it.
    pub fn of(number: u32) -> Option<Self> {
        [Self::One, Self::Two, Self::Three, Self::Four]
            .into_iter()
            .find(|level| level.number() == number)
    }

    /// Returns the level at which the cluster version `version` holds a cluster; `None` if it marks no
    /// downgrade.
    pub fn downgrade_target(version: &str) -> Option<Self> {
        match version {
            DOWNGRADE_VERSION => Some(Self::One),
            DOWNGRADE_VERSION_OF_LEVEL_2 => Some(Self::Two),
            DOWNGRADE_VERSION_OF_LEVEL_3 => Some(Self::Three),
            _ => None,
        }
    }

    /// Returns the version by which `kelson downgrade` and the Status RPC name a downgrade to this level: the
    /// oldest release that supports it, or etcd's previous version for level 1.
    pub const fn target_version(self) -> &'static str {
        match self {
            Self::One => DOWNGRADE_VERSION,
            Self::Two => "0.2.0",
            Self::Three => "0.3.0",
            Self::Four => "0.4.0",
        }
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
