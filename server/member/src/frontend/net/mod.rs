//! Sockets and connections for clients and for metrics. The peer protocol is in [`kelson_raft`].
//!
//! [`listener`] binds and accepts, and yields a [`stream::Stream`]. [`connection`] detects the HTTP version
//! and passes each request to the gRPC router or to `web.rs`, which selects the [JSON
//! gateway](crate::frontend::gateway) or the [HTTP endpoints](crate::frontend::http). Two adapters wrap an
//! HTTP/2 connection: `inbound/` removes the `:authority` header and paces stream resets, and `coalesce/`
//! merges a response's frames into one write. `hangup.rs` ends an HTTP/1.1 connection whose client has left,
//! and `progress.rs` reports writes to fairness. `linger.rs` keeps a connection open after a GOAWAY, until
//! the client has read its last response.

mod coalesce;
pub(crate) mod connection;
mod first_request;
mod hangup;
mod head;
mod idle;
mod inbound;
mod linger;
pub(crate) mod listener;
pub(crate) mod lobby;
mod progress;
mod request_body;
pub(crate) mod stream;
pub(crate) mod web;

#[cfg(any(test, feature = "testing"))]
pub use self::inbound::testing;
