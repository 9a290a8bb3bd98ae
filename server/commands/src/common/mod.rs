//! What all commands share: their command lines, their output, and the connection to a cluster.

pub mod blocking;
pub(super) mod choice;
pub mod cluster_directory;
pub mod connection;
pub mod hint;
pub mod output;
pub mod progress;
pub(super) mod prompt;
pub(super) mod render;
pub mod rpc_status;
pub mod secrets;
pub(super) mod session;
pub mod syntax;
pub mod values;
