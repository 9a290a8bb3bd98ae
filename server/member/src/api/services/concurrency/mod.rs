//! The [`lock`] and [`election`] services. Both queue their callers as keys under a prefix (`wait_queue.rs`),
//! and have no replicated state other than those keys.

pub(crate) mod election;
pub(crate) mod lock;
mod observe;
mod turn;
mod wait_queue;
