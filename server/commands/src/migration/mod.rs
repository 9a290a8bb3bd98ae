//! The commands for the migration from etcd and its rollback: `kelson check-adoption`, `shadow` and `leave`.

pub(crate) mod check_adoption;
pub(super) mod leave;
pub(super) mod shadow;
