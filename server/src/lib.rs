//! The Kelson server: etcd's v3 API on top of a Raft node ([`kelson_raft`]) and its store
//! ([`kelson_storage`]).
//!
//! The `kelson` binary only calls [`main`]. Tests, the simulation and the fuzzers use the
//! same modules without a process or sockets. The interface that is meant for other programs is [`embed`],
//! which starts a cluster inside a process.
//!
//! `ARCHITECTURE.md` has the table of this crate's directories. The public modules are re-exported from them.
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
//! than 1,000 keys and the encoding of large responses run on a blocking pool. `docs/internals/tasks.md`
//! lists the long-running tasks.
//!
//! Rejections (deterministic) and refusals (transient) reach the client as a [`status::ClientError`]. A
//! fault, such as an I/O error or corruption, is local to this member and ends the process.

#![warn(unreachable_pub)]

mod api;
#[cfg(not(feature = "testing"))]
mod archive;
#[cfg(feature = "testing")]
pub mod archive;
mod backup;
mod base;
mod cli;
pub mod config;
mod data;
mod frontend;
mod import;
pub mod lease;
pub mod logging;
mod member;
mod rpc;
mod security;
pub mod watch;

pub use self::api::{router, services};
pub use self::base::{descriptors, version};
#[cfg(any(test, feature = "testing"))]
pub use self::cli::backup::kubernetes::testing as kubernetes_testing;
pub use self::cli::main;
pub use self::cli::released::{check_adoption, dev, doctor, offline, shadow, shrink, status_command};
pub use self::data::data_dir;
pub use self::frontend::{gateway, http, metrics, net};
pub use self::member::{embed, server};
pub use self::rpc::{convert, errors as status, grpc, response_budget};
pub use self::security::tls;

// Paths of release 0.1.0.
#[cfg(debug_assertions)]
#[doc(hidden)]
pub use self::server::fail_points;
#[doc(hidden)]
pub use self::server::{signals, systemd as notify};
