//! The server's integration tests. They share one binary, because each binary compiles the generated clients and links
//! the server again. A module's name selects its suite: `cargo test --workspace --test integration backup::`.
//!
//! All suites run in one process, so no test may set an environment variable, a signal handler or a global logger.

mod api;
mod backup;
mod cluster;
mod daemon;
mod kubernetes;
mod released;
