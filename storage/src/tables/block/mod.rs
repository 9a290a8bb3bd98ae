//! The block layer.

mod checksums;
pub(super) mod file;
pub(super) mod layout;
mod run;
pub(super) mod set;
