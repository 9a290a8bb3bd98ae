//! Authentication and authorization. `holes.rs` has a test for each of etcd's past security holes.

mod audit;
mod holes;
mod management;
mod session;
mod tokens;
mod verdicts;
mod watchers;
