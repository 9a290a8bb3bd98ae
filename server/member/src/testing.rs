//! The internals that the simulation, the fuzzers, the benchmarks and the tests of other crates call.

pub use crate::api::router::{Router, testing as calls};
pub use crate::api::services::{Call, Limits, Member};
pub use crate::frontend::gateway::testing as gateway;
pub use crate::frontend::net::testing as net;
pub use crate::frontend::status_page::answer_waiting;
pub use crate::lease::LeaseKeeper;
pub use crate::rpc::grpc::encode::{ReplyBody, encode};
pub use crate::watch::{PROGRESS_INTERVAL_DEFAULT, WatchHub, WatchOptions, WatchResponses, testing as watch};
