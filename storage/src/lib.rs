//! Kelson's replicated state and how it is kept: commands, the store, the index, the tables and the Raft log file.
//!
//! Everything here is synchronous and deterministic. It knows no runtime, no clock, no chance, no network,
//! no openraft and no protobuf service; the bytes of `mvccpb.KeyValue` are the one wire format it writes,
//! because a stored record, a reply and an event are the same bytes. (The clock that [`background`] looks at decides nothing but
//! when a thread rests.)

pub mod command;
pub mod disk;
pub mod error;
pub mod instrument;
pub mod key_value;
pub mod limits;
pub mod member;
pub mod mvcc;
pub mod revision;
pub mod snapshot;
pub mod store;
pub mod sys;
pub mod tables;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod wal;

// Module paths of release 6d19d9b, kept for source compatibility.
#[doc(hidden)]
pub use self::{
    command::codec,
    disk::{os as real_disk, read_only as read_only_disk},
    instrument::{coverage as reached, failpoint as fail_point, mutant},
    store::{compare as txn, event_ring, leases as lease},
    sys::crc32c,
};

#[doc(hidden)]
pub mod applied {
    pub use crate::mvcc::range::RangeResult;
    pub use crate::store::outcome::*;
}

#[doc(hidden)]
pub mod background {
    pub use crate::sys::throttle::{disable as hurry, enable as begin_turn, set_long_slice as give_way};
}
