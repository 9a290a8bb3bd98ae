//! The client and metrics listeners with their connections, and all that they serve besides gRPC.

pub mod gateway;
pub mod http;
pub mod metrics;
pub mod net;
pub mod status_page;
