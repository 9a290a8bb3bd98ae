//! Conversion between wire messages and storage types: requests to commands (`request.rs`), and outcomes to
//! responses (`reply.rs`).
//!
//! Conversion performs the API's stateless validation, in etcd's order. A request that converts can fail only
//! checks that depend on the member's state or limits.

pub mod auth;
mod duplicate_put;
mod reply;
mod request;
#[cfg(test)]
mod tests;

pub use reply::{
    alarm_reply, delete_range_reply, key_of, members, put_reply, range_reply, txn_reply, unexpected,
};
pub use request::{alarm_action, alarm_kind, delete_range, put, range, txn};
