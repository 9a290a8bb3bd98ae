//! What only the leader does.

pub(crate) mod batcher;
pub(crate) mod read_index;
pub(crate) mod service;
