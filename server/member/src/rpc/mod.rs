//! What all calls have in common: framing, conversion to commands, errors, and the limits on their load and
//! memory.

pub(crate) mod fairness;
pub(crate) mod grpc;
pub(crate) mod response_budget;
pub(crate) mod returns;
pub(crate) mod woken;
