//! The suites of this package that use libtest. They share one binary, which saves linking the server for
//! each. A module's name selects its suite: `cargo test-all --test jepsen sim::`.

#[cfg(target_os = "linux")]
mod procedures;
mod sim;
