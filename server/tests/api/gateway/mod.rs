//! The JSON gateway and the rules for plain HTTP on the client port.

mod access;
pub mod client;
mod limits;
mod streams;
mod transcript;
mod websocket;
