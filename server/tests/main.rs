//! The server's integration tests. They share one binary, because each binary compiles the generated clients
//! and links the server again. A module's name selects its suite:
//! `cargo test-all --test integration backup::`.
//!
//! A plain `cargo test` leaves out the suites that need the feature `slow-tests`. Each of the others must
//! pass on an unoptimized server, for a user who is not root, and with no tool that the README does not list.
//!
//! All suites run in one process, so no test may set an environment variable, a signal handler or a global
//! logger.

/// Lets a suite's type, which adds methods to one of the launcher's, be used as that type.
macro_rules! extends {
    ($outer:ty, $field:tt: $inner:ty) => {
        impl std::ops::Deref for $outer {
            type Target = $inner;

            fn deref(&self) -> &$inner {
                &self.$field
            }
        }

        impl std::ops::DerefMut for $outer {
            fn deref_mut(&mut self) -> &mut $inner {
                &mut self.$field
            }
        }
    };
}

mod api;
#[cfg(feature = "slow-tests")]
mod backup;
#[cfg(feature = "slow-tests")]
mod cluster;
#[cfg(feature = "slow-tests")]
mod daemon;
mod kubernetes;
mod reference;
mod released;
mod secured_cluster;

/// The server binary of this build.
const KELSON: &str = env!("CARGO_BIN_EXE_kelson");
