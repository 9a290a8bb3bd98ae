//! Utilities that depend on no other part of the server: sockets, threads and descriptors, keys and secrets,
//! the versions, the wall clock, and the differences between operating systems.

pub mod blocking;
pub mod calendar;
pub mod clock;
pub mod descriptors;
pub mod encryption;
pub mod envelope;
pub mod escape;
pub mod input_file;
mod key_command;
pub mod key_text;
pub mod list;
pub mod manual;
pub mod metrics_text;
pub mod pem;
pub mod platform;
pub mod query;
pub mod reply;
pub mod runtime;
pub mod secret;
pub mod signals;
pub mod socket;
pub mod version;
pub mod workers;
pub mod write_behind;
