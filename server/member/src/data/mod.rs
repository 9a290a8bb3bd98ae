//! A member's data directory apart from its log and database: its layout, its marks, and the copies that were
//! set aside.

pub mod copies;
pub mod data_dir;
pub(crate) mod marks;
pub mod owner;
