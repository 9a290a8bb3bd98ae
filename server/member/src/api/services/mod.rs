//! The RPC handlers: one module per gRPC service, of plain async functions from request to response message.
//!
//! A handler takes a [`Call`], which is the [`Member`] together with a caller. [`crate::api::router`] selects
//! the handler of an RPC, and [`crate::rpc::grpc`] does the framing.
//!
//! [`checks`] runs, in their order, all checks that precede a write. They are implemented by [`admission`],
//! [`failover`], [`quota`], [`prefix_quota`], [`reserve`], `write_pace.rs` and `write_queue.rs`.
//! [`near_quota`] compacts before the quota is reached, and [`metrics`] records request durations.

mod access;
pub(crate) mod admission;
pub(crate) mod auth;
mod call;
pub(crate) mod checks;
pub(crate) mod cluster;
pub(crate) mod concurrency;
pub(crate) mod downgrade;
pub(crate) mod failover;
pub(crate) mod health;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod maintenance;
mod member;
pub(crate) mod metrics;
pub(crate) mod near_quota;
pub(crate) mod other_members;
pub(crate) mod prefix_quota;
pub(crate) mod quota;
pub(crate) mod reflection;
pub(crate) mod reserve;
pub(crate) mod snapshot;
pub(crate) mod superseded;
pub(crate) mod volumes;
pub(crate) mod watch;
pub(crate) mod watch_move;
mod write_pace;
mod write_queue;

pub use self::call::Call;
pub use self::member::{Limits, Member};

/// Bytes that a client message may have beyond `max_request_bytes`. Source: etcd's `grpcOverheadBytes`.
pub(crate) const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;
