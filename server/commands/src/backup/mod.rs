//! The commands that save, inspect and restore data: `kelson snapshot` and `kelson archive`.

pub(super) mod archive;
mod destination;
pub(crate) mod kubernetes;
mod put_back;
pub(super) mod snapshot;
