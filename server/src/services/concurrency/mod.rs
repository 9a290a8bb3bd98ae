//! The Lock and Election services.

pub mod election;
pub mod lock;
mod observe;
mod wait_queue;
