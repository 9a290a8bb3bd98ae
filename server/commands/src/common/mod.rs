//! What all commands share: their declaration and arguments, their output, and the connection to a cluster.

pub(super) mod arguments;
pub(super) mod blocking;
pub(super) mod choice;
pub(super) mod command;
pub(super) mod completion;
pub(super) mod connection;
pub(super) mod flag;
pub(super) mod hint;
pub(super) mod output;
pub(super) mod progress;
pub(super) mod prompt;
pub(super) mod render;
pub(super) mod rpc_status;
pub(super) mod session;
