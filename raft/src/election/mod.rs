//! Leader election and failure detection.
//!
//! openraft counts the votes. Its own election timer is disabled, and this module decides when things happen:
//!
//! * [`evidence`] collects what the peer connections show about the leader.
//! * [`timer`] computes from that when to campaign, and [`campaign`] is the task that acts on it.
//! * [`vote_lease`] refuses to vote while the leader is alive.
//! * [`heartbeat`] makes the leader send heartbeats, for as long as it reaches a quorum.
//! * [`leadership`] publishes the current leader to the rest of the node.

pub(crate) mod campaign;
pub(crate) mod evidence;
pub(crate) mod heartbeat;
pub(crate) mod leadership;
mod timer;
pub(crate) mod vote_lease;
