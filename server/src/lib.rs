//! The Kelson server: etcd's v3 API on top of a Raft node ([`kelson_raft`]) and its store
//! ([`kelson_storage`]).
//!
//! The `kelson` binary is a thin wrapper around this library. Tests, the simulation and the fuzzers use the
//! same modules without a process or sockets. To start a cluster in your own tests, see [`embed`].
//!
//! # Modules
//!
//! Each module imports only modules in the rows below its own.
//!
//! | modules | role |
//! |---|---|
//! | [`dev`], [`doctor`], [`shrink`] | `kelson dev`, a throwaway cluster; `kelson doctor`; `kelson shrink` |
//! | [`embed`], [`shadow`], [`check_adoption`] | a cluster inside another program, for its tests; the two commands that run beside etcd |
//! | [`server`], [`offline`] | the process: startup, wiring and shutdown; the offline tools, such as `snapshot` |
//! | [`net`], [`status_command`], `client` | listeners and connections; `kelson status`; the subcommands' calls to a cluster |
//! | [`gateway`], `status_page` | the JSON gateway under `/v3/`; the page and the data under `/status` |
//! | [`router`] | dispatch of a gRPC request to its handler |
//! | [`mod@http`] | `/health`, `/livez`, `/readyz`, `/version` and `/metrics` |
//! | [`metrics`] | the Prometheus exposition |
//! | [`services`], [`tls`] | the RPC handlers; TLS for clients and peers |
//! | `command`, `traces` | the output and exit codes of the subcommands that call a cluster; distributed tracing |
//! | `activity`, `connection_flags` | request latencies and slow requests, for the status page and the log; etcdctl's flags for the subcommands |
//! | `archive` | the continuous archive: writing it, and reading a moment from it |
//! | `auth`, `backup`, `import` | tokens, passwords and the audit log; snapshots and scheduled backups; restores and the adoption of etcd's directory |
//! | [`data_dir`], [`logging`] | validation and locking of the data directory; the log format and outputs |
//! | [`config`], [`grpc`] | flags, environment and YAML file; gRPC framing |
//! | [`convert`], [`response_budget`] | wire messages to commands and back; the bound on response memory |
//! | `fairness` | the fair sharing of an overloaded member among its clients |
//! | [`status`] | every error that a client can receive |
//! | [`watch`], [`lease`], [`descriptors`], [`version`] | the watch hub; lease expiry; the descriptor budget |
//! | `encryption`, `envelope` | the keys of encryption at rest; zstd and age around archived files and backups |
//! | `socket`, `workers`, `key_text`, `progress` | binding, dialing and reverse name lookups; the threads that serve connections; keys as printable text; progress bars |
//!
//! # A put
//!
//! 1. `net/connection.rs` passes the HTTP/2 request to `router/mod.rs`, which decodes it with
//!    `grpc/decode.rs` and runs the checks of `router/precheck.rs` and `router/admission.rs`.
//! 2. `services/kv/put.rs` checks the quota and the request size, and `convert/request.rs` builds the
//!    command.
//! 3. `services/kv/write.rs` proposes it to the Raft node through `services/context.rs`, after the fair queue of
//!    `services/write_queue.rs`, and waits until it is committed and applied on this member.
//! 4. `convert/reply.rs` builds the response, and `grpc/encode.rs` sends it.
//!
//! # A linearizable read
//!
//! The request reaches `services/kv/range.rs` the same way. The handler waits for the node's ReadIndex
//! barrier, which a serializable read skips, and then reads one revision of the local store.
//! `services/kv/reply.rs` sends a small response from memory; `services/kv/streamed.rs` reads a large one
//! while it is sent.
//!
//! # Threads and errors
//!
//! The Raft node runs on the main thread's single-threaded Tokio runtime. Connections and their handlers run on
//! worker threads with one such runtime each, or on the main thread if there are no workers. Reads of more than
//! 1,000 keys and the encoding of large responses run on a blocking pool. `docs/internals/tasks.md` lists the
//! long-running tasks.
//!
//! Rejections (deterministic) and refusals (transient) reach the client as a [`status::ClientError`]. A
//! fault, such as an I/O error or corruption, is local to this member and ends the process.

// Every public item must work forever, so a new one is private to its crate or can gain fields and variants.
#![warn(unreachable_pub, clippy::exhaustive_structs, clippy::exhaustive_enums)]

mod activity;
#[cfg(not(feature = "testing"))]
mod archive;
#[cfg(feature = "testing")]
pub mod archive;
mod auth;
mod backup;
pub mod check_adoption;
mod client;
mod command;
pub mod config;
mod connection_flags;
pub mod convert;
pub mod data_dir;
pub mod descriptors;
pub mod dev;
pub mod doctor;
pub mod embed;
mod encryption;
mod envelope;
mod fairness;
pub mod gateway;
pub mod grpc;
pub mod http;
mod import;
mod key_text;
pub mod lease;
pub mod logging;
pub mod metrics;
pub mod net;
pub mod offline;
mod progress;
pub mod response_budget;
pub mod router;
pub mod server;
pub mod services;
pub mod shadow;
pub mod shrink;
mod socket;
pub mod status;
pub mod status_command;
mod status_page;
pub mod tls;
mod traces;
pub mod version;
pub mod watch;
mod workers;

// Paths of release 0.1.0.
#[cfg(debug_assertions)]
#[doc(hidden)]
pub use self::server::fail_points;
#[doc(hidden)]
pub use self::server::{signals, systemd as notify};
