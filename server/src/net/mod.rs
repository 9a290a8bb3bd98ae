//! Sockets and connections for clients and for metrics. The peer protocol is in [`kelson_raft`].
//!
//! [`listener`] binds and accepts, and yields a [`stream::Stream`]. [`connection`] detects the HTTP version
//! and passes each request to the gRPC router or to the [HTTP endpoints](crate::http). Two adapters wrap an
//! HTTP/2 connection: `authority/` repairs a malformed header from etcd 3.4 clients, and `coalesce/` merges
//! the frames of a response into one write.

mod authority;
mod coalesce;
pub mod connection;
pub mod listener;
pub mod stream;
