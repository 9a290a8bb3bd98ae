//! Kelson's replicated state machine and its on-disk formats: the MVCC key-value store, the checkpoint
//! database and the write-ahead log (WAL) that holds the Raft log.
//!
//! This crate is an internal part of Kelson. The interface that is meant for other programs is
//! `kelson_server::embed`.
//!
//! The crate is synchronous and deterministic: the same log entries produce the same state on every member.
//! It uses no async runtime, network or openraft type, and its results depend on no clock or random number
//! (the clock in [`sys::throttle`] only decides when a background thread sleeps). The caller, `kelson-raft`,
//! owns the threads, and tells [`background`] the time. The only wire format written here is
//! `mvccpb.KeyValue`, so that a stored record, a response and a watch event are the same bytes. [`etcd`]
//! reads and writes etcd's files.
//!
//! # Layers
//!
//! A module imports only from the rows below its own.
//!
//! | Modules | Role |
//! |---|---|
//! | [`etcd`], [`snapshot`] | Export to and import from etcd's database, and etcd's WAL; a checkpoint as a stream of frames |
//! | [`background`] | When checkpoints, compaction, index files and rewrites run |
//! | [`store`] | The state machine |
//! | [`mvcc`], [`auth`] | In-memory key index, version history and range reads; users, roles and permissions |
//! | [`tables`], [`wal`], [`bbolt`], [`archive`] | The checkpoint database, on redb; the Raft log; the file format of etcd's database; the records of the continuous archive |
//! | [`command`], [`disk`] | Replicated commands and their encoding; the file system interface |
//! | [`encoding`], [`error`], [`feature_level`], [`history_id`], [`key_value`], [`limits`], [`member`], [`revision`] | Shared types and constants; the keys of encryption at rest |
//! | [`instrument`], [`sys`] | Fail points, coverage points and mutants; CPU and scheduler facilities |
//! | `platform` | The differences between operating systems |
//!
//! The `testing` feature adds the `testing` module, an in-memory disk with fault injection.
//!
//! # Entry points
//!
//! `ARCHITECTURE.md` explains how these work together.
//!
//! * [`command::codec`] encodes a batch of proposals as one Raft entry, and [`wal::Wal`] makes it durable.
//! * [`store::Store::apply_batch`] runs the commands of a committed entry in memory.
//! * [`store::Checkpointer::step`] later writes the new records to [`tables::Tables`], on another thread.
//! * [`store::StoreReader::view`] returns a view for reads.
//! * [`store::Store::open`] recovers from the last checkpoint. The caller then replays the log from
//!   [`store::Store::applied`].
//!
//! # Errors
//!
//! An [`error::Rejected`] is a deterministic result that every member computes and the client receives. An
//! [`error::Fault`] is a local I/O error or corruption, after which the member must stop.
//!
//! `docs/internals/formats.md` specifies the files.

#![warn(unreachable_pub)]

pub mod archive;
pub mod auth;
pub mod background;
pub mod bbolt;
pub mod command;
pub mod disk;
pub mod encoding;
pub mod error;
pub mod etcd;
pub mod feature_level;
pub mod history_id;
pub mod instrument;
pub mod key_value;
pub mod limits;
pub mod member;
pub mod mvcc;
mod platform;
pub mod revision;
pub mod snapshot;
pub mod store;
pub mod sys;
pub mod tables;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod wal;
