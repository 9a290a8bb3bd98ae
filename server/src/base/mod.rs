//! What depends on no other part of the server: sockets, threads and descriptors, keys and secrets, and the versions.

pub(crate) mod blocking;
pub mod descriptors;
pub(crate) mod encryption;
pub(crate) mod envelope;
mod key_command;
pub(crate) mod key_text;
pub(crate) mod runtime;
pub(crate) mod secret;
pub(crate) mod socket;
pub mod version;
pub(crate) mod workers;
