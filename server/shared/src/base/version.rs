//! The versions that the server reports. Clients interpret them as etcd versions and enable features
//! accordingly.

pub use kelson_raft::network::release::{PREVIOUS_RELEASE, is_too_old, skips_a_release};

/// The etcd release whose API this server speaks, as `Status.version` and `/version` report it.
pub const SERVER_VERSION: &str = "3.7.1";

/// The storage version reported to clients.
pub const STORAGE_VERSION: &str = "3.7.0";

/// Kelson's own version.
pub const KELSON_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit that this build was made from, or `unknown`. It does not reflect uncommitted changes.
pub const KELSON_COMMIT: &str = env!("KELSON_COMMIT");

/// The kind of this build, as `kelson version` and `kelson status` show it. It is [`UNOPTIMIZED_BUILD`],
/// [`RELEASE_BUILD`] or [`TUNED_BUILD`].
pub const KELSON_BUILD: &str = env!("KELSON_BUILD");

/// A build that is too slow for production.
pub const UNOPTIMIZED_BUILD: &str = "unoptimized build";

/// A build with cargo's release profile, or one that inherits from it.
pub const RELEASE_BUILD: &str = "release build";

/// A release build with profile-guided optimization.
pub const TUNED_BUILD: &str = "tuned build";
