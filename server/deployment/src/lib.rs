//! The commands that set up and change machines and pods: `kelson init`, `certs`, `cluster` and `shrink`, and
//! `kelson-move`.
//!
//! This crate is an internal part of Kelson.

#![warn(unreachable_pub)]
#![allow(missing_docs, reason = "an item is public only because another crate of the program uses it")]

pub mod cluster;
mod drop_ins;
mod durable;
pub mod host_migration;
pub mod pod_launch;
pub mod setup;
pub mod shrink;
