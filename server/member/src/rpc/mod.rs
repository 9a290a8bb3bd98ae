//! What all calls have in common: framing, conversion to commands, errors, and the limits on their load and
//! memory.

pub mod convert;
pub mod errors;
pub(crate) mod fairness;
pub mod grpc;
pub mod response_budget;
pub(crate) mod returns;
