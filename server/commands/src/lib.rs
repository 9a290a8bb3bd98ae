//! The commands of the `kelson` program that call a running cluster, or read a member's files and backups.
//!
//! This crate is an internal part of Kelson. `ARCHITECTURE.md` has the table of its groups of commands.

#![warn(unreachable_pub)]
#![allow(missing_docs, reason = "an item is public only because another crate of the program uses it")]

pub mod backup;
pub mod client;
pub mod common;
pub mod diagnosis;
pub mod migration;
pub mod offline;
