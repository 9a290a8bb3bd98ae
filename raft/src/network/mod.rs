//! The peer network's lowest layer: byte streams ([`transport`]), checksummed frames (`frame/`) and the
//! outbound handshake (`connection.rs`). `offload.rs` moves the I/O of large frames to other threads, and
//! `http.rs` responds to an HTTP request.
//!
//! A member opens one connection to a peer for each purpose, so that a large snapshot or a full append
//! pipeline never delays a heartbeat. Those for appends, heartbeats, forwarding and reports are standing
//! connections: `link.rs` lists them, `keeper.rs` holds each open, `session.rs` is its dialing end and
//! `inbound.rs` its accepting end. `sources.rs` finds a peer whose host name leads to an outdated address.
//! [`release`] says which releases may meet, and `older_peers.rs` refuses the others. The RPCs are in
//! `replication/`, `forward/` and `peer_service/`, and `docs/internals/formats.md` specifies the frames and
//! the handshake.

pub(crate) mod bulletin;
pub(crate) mod connection;
pub(crate) mod directory;
pub(crate) mod frame;
pub(crate) mod http;
pub(crate) mod inbound;
pub(crate) mod keeper;
pub(crate) mod link;
mod offload;
mod older_peers;
pub(crate) mod peer_status;
pub mod release;
pub(crate) mod session;
pub(crate) mod sources;
pub mod transport;
