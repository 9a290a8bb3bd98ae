//! Execution and fatal errors.
//!
//! [`executor`] starts every task and thread of a member. [`sim_process`] is its backend in the deterministic
//! simulation, and `adapter.rs` routes openraft's tasks and random numbers the same way. [`fault`] carries a
//! fatal error from any thread to the task that ends the process. [`wakeups`] batches the wake-ups between
//! the runtime threads of a member. `watch.rs` has openraft's watch channels.

pub(crate) mod adapter;
pub mod executor;
pub mod fault;
pub mod sim_process;
pub mod wakeups;
pub(crate) mod watch;
