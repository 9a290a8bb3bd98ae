//! The commands that take `etcdctl`'s arguments: those for keys, and those that administer a cluster.

pub(super) mod admin;
pub(super) mod keys;
