//! A Kelson member: etcd's v3 API on top of a Raft node ([`kelson_raft`]) and its store
//! ([`kelson_storage`]).
//!
//! This crate is an internal part of Kelson. The interface that is meant for other programs is
//! `kelson_server::embed`. `ARCHITECTURE.md` has the table of this crate's directories.
//!
//! # A put
//!
//! 1. `frontend/net/connection.rs` passes the HTTP/2 request to `api/router/mod.rs`, which decodes it with
//!    `rpc/grpc/decode.rs` and runs the checks of `api/router/precheck.rs` and `api/router/admission.rs`.
//! 2. `api/services/kv/put.rs` checks the quota and the request size, and `rpc/convert/request.rs` builds the
//!    command.
//! 3. `api/services/kv/write.rs` proposes it to the Raft node through `api/services/context.rs`, after the
//!    fair queue of `api/services/write_queue.rs`, and waits until it is committed and applied on this
//!    member.
//! 4. `rpc/convert/reply.rs` builds the response, and `rpc/grpc/encode.rs` sends it.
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
//! Rejections (deterministic) and refusals (transient) reach the client as a [`rpc::errors::ClientError`]. A
//! fault, such as an I/O error or corruption, is local to this member and ends the process.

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
