//! The peer network's lowest layer: byte streams ([`transport`]), checksummed frames (`frame.rs`) and the
//! outbound handshake (`connection.rs`). `offload.rs` moves the I/O of large frames to other threads.
//!
//! A member opens one connection to a peer for each purpose, so that a large snapshot or a full append
//! pipeline never delays a heartbeat. The RPCs are in `replication/`, `forward/` and `peer_service/`, and
//! `docs/internals/peer-protocol.md` describes the protocol.

pub(crate) mod connection;
pub(crate) mod directory;
pub(crate) mod frame;
mod offload;
pub(crate) mod peer_status;
pub mod transport;
