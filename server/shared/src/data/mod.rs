//! A member's data directory apart from its log and database: its layout, its marks, and the copies that were
//! set aside.

pub mod backup_space;
pub mod copies;
pub mod data_dir;
pub mod marks;
pub mod owner;
pub mod root_reset;
pub mod snapshot_file;
