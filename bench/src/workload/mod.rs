//! The workloads that the suites run. Each uses only the etcd v3 API or process signals, so it runs unchanged
//! against Kelson and etcd.

pub(crate) mod apiserver;
pub(crate) mod calls;
pub mod etcd_tool;
pub mod failover;
pub mod kv;
pub mod lease_expiry;
pub mod list;
pub(crate) mod recording;
pub mod txn;
pub mod values;
pub mod watch;
pub(crate) mod watchers;
