//! The workloads that the suites run against a server.

pub mod etcd_tool;
pub mod failover;
pub mod kv;
pub mod lease_expiry;
pub mod list;
pub mod txn;
pub mod watch;
