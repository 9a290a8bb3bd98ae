//! A Kelson member: etcd's v3 API on top of a Raft node ([`kelson_raft`]) and its store
//! ([`kelson_storage`]).
//!
//! This crate is an internal part of Kelson. The interface that is meant for other programs is
//! `kelson_server::embed`. The flags, the errors and the conversion of messages are in [`kelson_shared`].
//!
//! Each directory imports only those in the rows below it.
//!
//! | directory | job |
//! |---|---|
//! | `server/` | starts, connects and stops the parts of a member |
//! | `frontend/` | the listeners, and all that is not gRPC: probes, metrics, the JSON gateway and the status page |
//! | `api/` | etcd's gRPC API: the router, the handlers, and the records of slow and traced calls |
//! | `backup/`, `security/` | snapshots; tokens, passwords and the audit log |
//! | `logging/`, `rpc/` | the log; the table of RPCs, framing, fairness and the memory of responses |
//! | `watch/`, `lease/` | the watch hub; the expiry of leases |
//!
//! # A put
//!
//! 1. `frontend/net/connection.rs` finds the request's RPC in `rpc/table.rs`, and passes both to
//!    `api/router/mod.rs`.
//! 2. `api/router/dispatch.rs` decodes the request, and calls its handler in `api/services/kv/write.rs`.
//! 3. `api/services/checks.rs` runs every check of a write in its order, and proposes the command to the Raft
//!    node. The proposal returns once the command is committed, and applied on this member.
//! 4. The handler builds the response, and `rpc/grpc/encode.rs` sends it.
//!
//! # A linearizable read
//!
//! The request reaches `api/services/kv/range.rs` the same way. The handler waits for the node's ReadIndex
//! barrier, which a serializable read skips, and then reads one revision of the local store.
//! `api/services/kv/reply.rs` sends a small response from memory; `api/services/kv/streamed.rs` reads a large
//! one while it is sent.
//!
//! # Threads and errors
//!
//! The Raft node runs on the main thread's single-threaded Tokio runtime. Connections and their handlers run
//! on worker threads with one such runtime each, or on the main thread if there are no workers. Reads of more
//! than 1,000 keys and the encoding of large responses run on a blocking pool. `ARCHITECTURE.md` lists the
//! threads.
//!
//! Rejections (deterministic) and refusals (transient) reach the client as a [`ClientError`]. A
//! fault, such as an I/O error or corruption, is local to this member and ends the process.
//!
//! [`ClientError`]: kelson_shared::rpc::errors::ClientError

// Without that feature, the items that `testing` exports are unreachable.
#![cfg_attr(feature = "testing", warn(unreachable_pub))]
#![allow(missing_docs, reason = "an item is public only because another crate of the program uses it")]

mod api;
mod backup;
mod frontend;
mod lease;
pub mod logging;
mod rpc;
mod security;
pub mod server;
#[cfg(feature = "testing")]
pub mod testing;
mod watch;
