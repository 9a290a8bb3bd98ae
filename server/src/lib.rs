//! Kelson is a distributed key-value store that serves etcd's v3 API.
//!
//! [`embed`] starts a cluster inside your process, for tests that need etcd. It is the only interface that is
//! meant for other programs. With `default-features = false`, this crate builds nothing else.

#![warn(unreachable_pub)]

#[cfg(feature = "program")]
mod cli;
pub mod embed;

#[cfg(feature = "program")]
pub use self::cli::main;
