//! What all commands share: their declaration and arguments, their output, and the connection to a cluster.

pub mod arguments;
pub mod blocking;
pub(super) mod choice;
pub mod command;
pub mod completion;
pub mod connection;
pub mod flag;
pub mod hint;
pub mod output;
pub mod progress;
pub(super) mod prompt;
pub(super) mod render;
pub mod rpc_status;
pub(super) mod session;
