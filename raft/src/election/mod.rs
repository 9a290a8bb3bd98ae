//! Leader election.

pub(crate) mod heartbeat;
pub(crate) mod leadership;
pub(crate) mod timer;
pub(crate) mod vote_lease;
