//! `kelson init` and `kelson certs`: write and maintain the directory from which a secured cluster is deployed.
//!
//! The directory is laid out as `docs/production.md` describes, and has no other index: the commands learn everything from its
//! certificates and its `kelson.env` files. They contact nothing.
//!
//! `names.rs` checks what the user types, `authority.rs` issues certificates, and `environment.rs` writes settings.
//! `directory.rs` applies all changes of a command or none, and never replaces a key.

mod authority;
pub(super) mod certs;
mod directory;
mod environment;
pub(super) mod init;
mod names;
