//! The subcommands of `kelson`.

mod archive;
mod arguments;
pub mod check_adoption;
mod command;
pub(crate) mod connection_flags;
pub mod dev;
pub mod doctor;
mod group;
pub mod offline;
mod progress;
mod prompt;
pub mod shadow;
pub mod shrink;
mod snapshot;
pub mod status;
