//! What the subcommands know about the keys and values that kube-apiserver writes.

mod compression;
pub(crate) mod deletions;
pub(crate) mod keys;
pub(crate) mod kinds;
pub(crate) mod object;
pub(crate) mod references;
mod schema;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub(crate) mod value;
