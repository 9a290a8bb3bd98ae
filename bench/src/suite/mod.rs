//! The benchmark suites: one module for each subcommand that starts its own servers. `k8s` is [`kubernetes`],
//! and `build` is [`pgo`].

pub mod compare;
pub mod count;
pub mod everything;
pub mod growth;
pub mod history;
pub mod kubernetes;
pub(crate) mod large;
pub mod pgo;
pub mod soak;
pub mod sweep;
pub(crate) mod waits;
