//! The client and metrics listeners with their connections, and all that they serve besides gRPC.

pub(crate) mod gateway;
pub(crate) mod http;
pub(crate) mod metrics;
pub(crate) mod net;
pub(crate) mod status_page;
