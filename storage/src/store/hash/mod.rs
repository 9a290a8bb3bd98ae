//! Hashes of the state.

pub(super) mod kv;
pub(super) mod rolling;
