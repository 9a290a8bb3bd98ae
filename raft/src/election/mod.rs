//! Leader election.

pub(crate) mod campaign;
pub(crate) mod evidence;
pub(crate) mod heartbeat;
pub(crate) mod leadership;
mod timer;
pub(crate) mod vote_lease;
