//! etcd's gRPC API: the dispatch of a request, its handler, and the records of how it went.

pub(crate) mod activity;
pub(crate) mod router;
pub(crate) mod services;
pub(crate) mod traces;
