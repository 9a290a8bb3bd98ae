//! Histories, models, checkers and nemeses: the machines that try to break Kelson's promises.
//!
//! Nothing here is linked into the server. `cargo xtask` (in `xtask/` of the repository) is its command line.

pub mod cargo;
pub mod check;
pub mod fuzz;
pub mod history;
pub mod model;
pub mod mutants;
#[cfg(target_os = "linux")]
pub mod power_cut;
#[cfg(target_os = "linux")]
pub mod process;
pub mod sim;
