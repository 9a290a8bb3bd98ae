//! The commands that read the status reports of running members: `kelson status` and `kelson doctor`.

pub(super) mod doctor;
pub(super) mod status;
