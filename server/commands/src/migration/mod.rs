//! The commands for the migration from etcd and its rollback: `kelson check-adoption`, `shadow` and `leave`.

pub mod check_adoption;
pub mod leave;
pub mod shadow;
