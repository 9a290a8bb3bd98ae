//! The commands that take `etcdctl`'s arguments: those for keys, and those that administer a cluster.

pub mod admin;
pub mod keys;
