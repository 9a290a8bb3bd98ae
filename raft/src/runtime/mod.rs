//! Where a member's tasks and threads run.

pub(crate) mod adapter;
pub mod executor;
pub mod fault;
pub mod sim_process;
