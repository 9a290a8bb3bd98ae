//! The commands that save, inspect and restore data: `kelson snapshot` and `kelson archive`.

pub mod archive;
mod destination;
pub mod kubernetes;
mod put_back;
pub mod snapshot;
