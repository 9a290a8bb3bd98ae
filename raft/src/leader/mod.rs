//! The work that only the leader does.
//!
//! * [`batcher`] packs commands into log entries, except the copies that [`accepted`] recognizes.
//! * [`give_way`] gives up the leadership when [`decision`] says so.
//! * [`read_index`] confirms leadership for linearizable reads.
//! * [`service`] is the server's hook for calls that only the leader can serve.
//! * [`transfer`] passes leadership to another voter.
//!
//! Requests arrive from this member's [`crate::forward`] and from other members through
//! [`crate::peer_service`].

mod accepted;
pub(crate) mod batcher;
mod decision;
pub(crate) mod give_way;
pub(crate) mod read_index;
pub(crate) mod service;
pub(crate) mod transfer;
