//! A member as a whole: its startup, wiring and shutdown, in a process of its own or inside another program.

pub mod embed;
pub mod server;
