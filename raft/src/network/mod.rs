//! Between members: frames over one TCP connection per purpose, so that a large snapshot or a full append pipeline
//! never delays a heartbeat.

pub(crate) mod connection;
pub(crate) mod frame;
pub mod transport;
