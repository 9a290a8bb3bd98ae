//! CPU and scheduler facilities.

pub mod crc32c;
pub(crate) mod prefetch;
pub mod throttle;
