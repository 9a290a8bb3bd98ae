//! The kelson daemon, as a library so that its parts can be tested one by one.

pub mod config;
pub mod convert;
pub mod data_dir;
pub mod descriptors;
pub mod grpc;
pub mod http;
pub mod lease;
pub mod logging;
pub mod metrics;
pub mod net;
pub mod offline;
pub mod response_budget;
pub mod router;
pub mod server;
pub mod services;
pub mod status;
pub mod tls;
pub mod version;
pub mod watch;

// Paths of release 6d19d9b.
#[cfg(debug_assertions)]
#[doc(hidden)]
pub use self::server::fail_points;
#[doc(hidden)]
pub use self::server::{signals, systemd as notify};
