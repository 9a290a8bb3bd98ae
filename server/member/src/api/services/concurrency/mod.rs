//! The [`lock`] and [`election`] services. Both queue their callers as keys under a prefix (`wait_queue.rs`),
//! and have no replicated state other than those keys.

pub mod election;
pub mod lock;
mod observe;
mod turn;
mod wait_queue;
