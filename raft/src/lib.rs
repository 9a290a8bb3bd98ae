//! Kelson's consensus layer: replicates commands with Raft and applies them to `kelson_storage`.
//!
//! The [openraft](https://docs.rs/openraft) library provides the core algorithm: terms, vote counting, log
//! matching and the commit rule. This crate provides its log, state machine, network and timers, and adds
//! request forwarding, batching and linearizable reads. The server uses it through [`node::Node`]; no
//! openraft type leaves the crate.
//!
//! A node runs as tasks on one current-thread tokio runtime, plus two threads that block on the disk: the log
//! thread and the storage thread. Its callers may be on other threads. `ARCHITECTURE.md` lists the threads,
//! and each task's module describes its inputs and its bounds.
//!
//! This crate is an internal part of Kelson. The interface that is meant for other programs is
//! `kelson_server::embed`.
//!
//! # Layers
//!
//! A module imports only from those listed above it.
//!
//! | module | role |
//! |---|---|
//! | [`config`], [`error`], [`metrics`], `progress` | settings, errors, metrics and progress reports |
//! | [`runtime`] | tasks, threads, wake-ups between them and fatal errors, real or simulated |
//! | `type_config`, `codec` | openraft's type parameters; the encoding of entries and votes |
//! | `server_watch` | openraft's role, vote and membership, for tasks that wait for a change |
//! | `vote_state` | the current vote and commit index, readable without openraft's core |
//! | `pending` | this member's proposals that await their outcome |
//! | `amnesia` | detection of a member that has lost durable state; the restore of all members from copies |
//! | `quarantine` | the durable verdict that this member's state has diverged |
//! | [`space`] | the decision what to give up when space runs short, and the readers that pin a checkpoint |
//! | [`health`] | the progress of the disk, the links between members, and the reasons of elections |
//! | [`network`] | transport, frames, the directory of peers, the handshake and the standing connections |
//! | [`environment`] | the disk, transport and executor that a node runs on |
//! | `log` | the Raft log: cache, log thread, and the order of log positions |
//! | `state_machine` | apply, checkpoints and snapshots |
//! | `election` | election timer, vote lease, stepping down and leader tracking |
//! | `leader` | batching, read confirmation, leadership transfer, and giving way to a better member |
//! | `forward` | routing of this member's requests to the leader |
//! | [`membership`] | membership changes, joining, and the feature level |
//! | `replication` | outbound Raft RPCs and heartbeats |
//! | `peer_service` | inbound RPCs |
//! | [`node`] | the public handle, startup, recovery and maintenance tasks |
//! | [`import`], [`offline`], `testing` | the log of imported data; access to a stopped member's log; entry points for fuzzers |
//!
//! # A write
//!
//! 1. [`node::Node::propose`] gives the command an id, encodes it and queues it in `pending.rs`.
//! 2. `forward/mod.rs` sends it to the leader, where `peer_service/forward.rs` receives it. On the leader
//!    itself it skips the network.
//! 3. `leader/batcher.rs` packs the queued commands into one entry and proposes it to openraft.
//! 4. `log/mod.rs` caches the entry, and `log/writer/mod.rs` writes and syncs it. Concurrently,
//!    `replication/append.rs` sends it to each follower's `peer_service/raft.rs`, which logs it the same way.
//! 5. Once a quorum has synced it, `state_machine/mod.rs` applies it in memory on every member. On the member
//!    that proposed the command, that completes the call through `pending.rs`.
//! 6. Later, `state_machine/storage_thread/` writes the result to the database and makes a durable
//!    checkpoint, and `node/purge.rs` discards the log below it.
//!
//! # A linearizable read
//!
//! 1. [`node::Node::read_index`] queues the read in `forward/reads.rs`, which batches reads into rounds.
//! 2. `forward/mod.rs` sends the round, with this member's vote, to the leader's `peer_service/forward.rs`.
//!    On the leader itself it skips the network.
//! 3. `leader/read_index.rs` collects votes until `vote_state.rs` finds that a quorum still holds the
//!    leader's, and returns the commit index.
//! 4. `forward/reads.rs` completes the read once this member has applied that index. The caller then reads
//!    the store through [`node::Node::reader`].
//!
//! # Invariants
//!
//! Log positions obey `purged <= durable checkpoint <= applied <= committed`, which `log/watermarks.rs`
//! asserts. A local error that could break a guarantee of `docs/reference/guarantees.md` stops the member
//! through [`runtime::fault`].
//!
//! # Differences from the Raft paper
//!
//! * **Reads are confirmed by votes.** ReadIndex (Raft thesis 6.4) takes a round of heartbeats. Here a
//!   follower's request carries its vote, so in a cluster of three the request itself completes the quorum.
//!   No read depends on a clock or a lease.
//! * **A broken connection starts an election early.** Followers wait for the whole election timeout only if
//!   the leader is silent. Pre-vote (thesis 9.6) and a vote lease (thesis 4.2.3) keep a false alarm from
//!   deposing the leader.
//! * **Heartbeats bypass the disk, and votes have no deadline**, so a slow member is not taken for a dead
//!   one.
//! * **A leader gives way** when its disk stalls or is far slower than a follower's, or when another voter
//!   has links to more members. So a connected quorum keeps serving, which heartbeats alone do not ensure.
//! * **The origin responds to the client.** The leader returns no outcome. The proposing member computes it
//!   in its own apply, resends pending commands after a leader change, and relies on apply to drop
//!   duplicates. Sessions (thesis 6.3) thus belong to members, not to clients.
//! * **An entry holds a batch** of up to 1,024 commands. Log indexes start at 0, as in openraft.
//! * **The leader syncs in parallel with its followers** (thesis 10.2.1), and a member may apply a committed
//!   entry before its own fsync. After a crash the database can be ahead of the log, which `node/recovery/`
//!   handles.
//! * **The state machine is persistent.** A snapshot is its latest durable checkpoint. The commit index is
//!   saved too, lazily, so that a restart can replay the log without a leader.
//! * **Two of Raft's assumptions are checked.** `amnesia/` stops a member whose disk has lost votes or
//!   entries, and `node/consistency.rs` one whose state has diverged.
//! * **Membership changes one member at a time** (thesis 4.1), without joint consensus. A new voter first
//!   catches up as a learner, and a leader transfers its leadership before it is removed.

#![warn(unreachable_pub)]

mod amnesia;
mod codec;
pub mod config;
mod election;
pub mod environment;
pub mod error;
mod forward;
pub mod health;
pub mod import;
mod leader;
mod log;
pub mod membership;
pub mod metrics;
pub mod network;
pub mod node;
pub mod offline;
mod peer_service;
mod pending;
mod progress;
mod quarantine;
pub mod removal;
mod replication;
pub mod runtime;
mod server_watch;
pub mod space;
mod state_machine;
pub mod stopwatch;
#[cfg(feature = "testing")]
pub mod testing;
mod type_config;
mod vote_state;
