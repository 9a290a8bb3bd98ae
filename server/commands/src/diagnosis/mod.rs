//! The commands that read the status reports of running members: `kelson status` and `kelson doctor`.

pub mod doctor;
pub mod status;
