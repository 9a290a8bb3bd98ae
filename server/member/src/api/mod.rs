//! etcd's gRPC API: the dispatch of a request, its handler, and the records of how it went. [`client`] calls
//! the same API of another cluster.

pub(crate) mod activity;
pub mod router;
pub mod services;
pub(crate) mod traces;
