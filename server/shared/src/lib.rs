//! What both a member and the commands need: settings, the data directory, TLS, the API's errors and client,
//! the status report, and utilities.
//!
//! This crate is an internal part of Kelson. `ARCHITECTURE.md` has the table of its directories.

#![warn(unreachable_pub)]
#![allow(missing_docs, reason = "an item is public only because another crate of the program uses it")]

pub mod base;
pub mod config;
pub mod data;
pub mod rpc;
pub mod status;
pub mod tls;
