//! What all calls have in common: the table of RPCs, framing, and the limits on their load and memory.

pub(crate) mod fairness;
pub(crate) mod grpc;
pub(crate) mod response_budget;
pub(crate) mod returns;
mod table;
pub(crate) mod woken;

pub(crate) use self::table::{Requirement, Rpc, Shape, Treatment};
