//! The commands that save, inspect and restore data: `kelson snapshot` and `kelson archive`.

pub mod archive;
mod authors;
mod destination;
mod diff;
mod history;
pub mod kubernetes;
mod put_back;
pub mod snapshot;
mod summary;
