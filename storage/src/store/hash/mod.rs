//! Hashes of the replicated state. `kv` is etcd's HashKV, computed on request by scanning the history.
//! `rolling` is Kelson's own hash, updated by every command and used for recovery and consistency checks.
//! `compactions` remembers HashKV at recent compact revisions. `content` compares copies of etcd's data.

pub(super) mod compactions;
pub(super) mod content;
pub(super) mod kv;
pub(super) mod rolling;
