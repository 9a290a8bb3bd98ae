//! Creates a member's data directory from etcd's files: from a snapshot (`restore.rs`), or in place from the
//! directory of a stopped etcd (`adoption/`).
//!
//! Both build the member under a temporary name (`staging.rs`) and then rename it, so that a failure changes
//! nothing and a crash is safe to repeat.
//!
//! `leave/` is the rollback to etcd. It and a restore over an existing member check that the member is
//! stopped (`stopped.rs`), and put the staged files in the place of its own (`exchange.rs`).
//!
//! `replay.rs` applies etcd's log entries, which `request.rs` decodes. `kelson shadow` uses it too, and
//! leaves its store in a directory (`shadow_dir.rs`) from which an adoption can start.

#![warn(unreachable_pub)]
#![allow(missing_docs, reason = "an item is public only because another crate of the program uses it")]

pub mod adoption;
mod exchange;
pub mod leave;
pub mod replay;
mod request;
pub mod restore;
pub mod shadow_dir;
mod staging;
mod stopped;

use std::path::Path;

use kelson_storage::error::Fault;

/// Returns a fault that says why `path` cannot be used.
fn unusable(path: &Path, what: impl Into<String>) -> Fault {
    Fault::Unusable { path: path.to_owned(), what: what.into() }
}

/// Whether `path` exists. A failed lookup is an error.
fn exists(path: &Path) -> Result<bool, Fault> {
    path.try_exists().map_err(|error| Fault::io("look up", path, error))
}
