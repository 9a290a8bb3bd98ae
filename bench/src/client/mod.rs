//! The client side of the load generator.

pub mod connection;
pub mod rpc;
pub mod timer;
