//! What depends on no other part of the server: sockets, threads and descriptors, keys and secrets, the
//! versions, the wall clock, the kinds of problem, and the differences between operating systems.

pub(crate) mod blocking;
pub(crate) mod clock;
pub mod descriptors;
pub(crate) mod encryption;
pub(crate) mod envelope;
pub(crate) mod escape;
mod key_command;
pub(crate) mod key_text;
pub(crate) mod list;
pub(crate) mod pem;
pub(crate) mod platform;
pub(crate) mod problem_kind;
pub(crate) mod runtime;
pub(crate) mod secret;
pub(crate) mod socket;
pub mod version;
pub(crate) mod woken;
pub(crate) mod workers;
pub(crate) mod write_behind;
