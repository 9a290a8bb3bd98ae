//! The benchmark suites, one module per subcommand.

pub mod compare;
pub mod everything;
pub mod growth;
pub mod kubernetes;
pub mod pgo;
pub mod soak;
pub mod sweep;
