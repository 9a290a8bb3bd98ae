//! Listeners and connections.

mod authority;
mod coalesce;
pub mod connection;
pub mod listener;
pub mod stream;
