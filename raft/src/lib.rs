//! openraft fitted to Kelson's storage and wire. What leaves this crate is [`node::Node`]; openraft's types do not.

mod amnesia;
mod codec;
pub mod config;
mod election;
pub mod environment;
pub mod error;
mod forward;
mod leader;
mod log;
pub mod metrics;
pub mod network;
pub mod node;
pub mod offline;
mod peer_service;
mod pending;
mod replication;
pub mod runtime;
mod state_machine;
#[cfg(feature = "testing")]
pub mod testing;
mod type_config;
mod vote_state;

// The paths of release 6d19d9b.
#[doc(hidden)]
pub use self::metrics as meters;
#[doc(hidden)]
pub use self::runtime::{executor, fault, sim_process as life};
