//! The gRPC services: one file per service, plain async functions from request message to reply message.
//!
//! Handlers know nothing of HTTP or gRPC. [`front`] finds the handler of a path, [`gate`] holds the checks that come
//! before every handler, [`grpc`] reads and writes the messages.

pub mod auth;
pub mod cluster;
pub mod concurrency;
mod context;
pub mod health;
pub mod kv;
pub mod lease;
pub mod maintenance;
pub mod metrics;
pub mod quota;
pub mod watch;

pub use self::context::{Limits, ServiceContext};

// Paths of release 6d19d9b.
#[doc(hidden)]
pub use self::{concurrency::election, concurrency::lock, metrics as request_meters};
#[doc(hidden)]
pub use crate::{grpc, router as front};

/// Bytes that a client message may have beyond `max_request_bytes`. Source: etcd's `grpcOverheadBytes`.
pub const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;
