//! The commands that set up and change machines and pods: `kelson init`, `certs`, `cluster` and `shrink`, and
//! `kelson-move`.

pub(super) mod cluster;
mod drop_ins;
pub(super) mod host_migration;
pub(super) mod setup;
pub(super) mod shrink;
