//! The RPC handlers: one module per gRPC service, of plain async functions from request to response message.
//!
//! Handlers take a [`ServiceContext`] and need no connection, so the simulation calls them directly.
//! [`crate::api::router`] selects the handler for a path, and [`crate::rpc::grpc`] does the framing.
//! `access.rs` identifies the caller, `failover.rs` sends it elsewhere if this member cannot serve,
//! `write_queue.rs` admits writes fairly, [`quota`] enforces the backend quota, `near_quota` compacts before
//! that is reached, `prefix_quota` limits single prefixes, and [`metrics`] records request durations.

pub(crate) mod access;
pub mod auth;
pub mod cluster;
pub mod concurrency;
mod context;
pub(crate) mod downgrade;
pub(crate) mod failover;
pub mod health;
pub mod kv;
pub mod lease;
pub mod maintenance;
pub mod metrics;
pub(crate) mod near_quota;
pub(crate) mod other_members;
pub(crate) mod prefix_quota;
pub mod quota;
pub(crate) mod reflection;
pub(crate) mod snapshot;
pub(crate) mod superseded;
pub(crate) mod volumes;
pub mod watch;
pub(crate) mod watch_move;
mod write_pace;
mod write_queue;

pub use self::context::{Limits, ServiceContext};

/// Bytes that a client message may have beyond `max_request_bytes`. Source: etcd's `grpcOverheadBytes`.
pub const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;
