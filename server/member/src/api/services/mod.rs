//! The RPC handlers: one module per gRPC service, of plain async functions from request to response message.
//!
//! Handlers take a [`ServiceContext`] and need no connection, so the simulation calls them directly.
//! [`crate::api::router`] selects the handler for a path, and [`crate::rpc::grpc`] does the framing.
//! `access.rs` identifies the caller, `failover.rs` sends it elsewhere if this member cannot serve,
//! `write_queue.rs` admits writes fairly, [`quota`] enforces the backend quota, `near_quota` compacts before
//! that is reached, `prefix_quota` limits single prefixes, and [`metrics`] records request durations.

pub(crate) mod access;
pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod concurrency;
mod context;
pub(crate) mod downgrade;
pub(crate) mod failover;
pub(crate) mod health;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod maintenance;
pub(crate) mod metrics;
pub(crate) mod near_quota;
pub(crate) mod other_members;
pub(crate) mod prefix_quota;
pub(crate) mod quota;
pub(crate) mod reflection;
pub(crate) mod snapshot;
pub(crate) mod superseded;
pub(crate) mod volumes;
pub(crate) mod watch;
pub(crate) mod watch_move;
mod write_pace;
mod write_queue;

pub use self::context::{Limits, ServiceContext};

/// Bytes that a client message may have beyond `max_request_bytes`. Source: etcd's `grpcOverheadBytes`.
pub(crate) const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;
