//! The KV service: Range, RangeStream, Put, DeleteRange, Txn and Compact.
//!
//! The `*_reply` handlers serve clients and keep their responses within the member's budget. [`range()`],
//! [`delete_range()`] and [`txn()`] return complete messages of any size to callers in the process.
//!
//! `write.rs` serves the puts, deletes and transactions. `reply.rs` holds a response with its share of the
//! budget. A large response is laid out by `layout.rs`, read by `windows.rs` and sent by `streamed.rs`.

mod compact;
mod deep_txn;
pub(super) mod estimate;
mod layout;
mod range;
mod range_stream;
mod read_txn;
mod reply;
mod streamed;
mod txn;
mod windows;
mod write;

pub(crate) use self::compact::compact;
pub(crate) use self::deep_txn::{count_operations, explain_undecodable_txn};
pub(crate) use self::range::{range, range_reply};
pub(crate) use self::range_stream::range_stream;
pub(crate) use self::reply::Reply;
pub(super) use self::streamed::Plan;
pub(crate) use self::txn::{is_write, txn, txn_reply};
pub(crate) use self::write::{delete_range, delete_range_reply, put_reply};

/// A read of more keys than this runs on the blocking pool, so that a large list does not delay other
/// clients' small calls.
const INLINE_KEYS_MAX: u64 = 1000;
