//! The client side of the load generator: a low-overhead gRPC connection, a high-resolution timer for
//! fixed-rate loads, the credentials for mutual TLS, and RPCs that several workloads share.

pub(crate) mod background;
pub mod balancer;
pub mod connection;
pub mod rpc;
pub mod timer;
pub mod tls;
