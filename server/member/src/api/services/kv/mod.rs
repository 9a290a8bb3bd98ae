//! The KV service: Range, RangeStream, Put, DeleteRange, Txn and Compact, each in the file of its name.
//!
//! The `*_reply` handlers serve clients and keep their responses within the member's budget. [`range()`],
//! [`delete_range()`] and [`txn()`] return complete messages of any size to callers in the process.
//!
//! `write.rs` proposes the puts, deletes and transactions. `reply.rs` holds a response with its share of the
//! budget. A large response is laid out by `layout.rs`, read by `windows.rs` and sent by `streamed.rs`.

mod compact;
mod deep_txn;
mod delete_range;
mod estimate;
mod layout;
mod put;
mod range;
mod range_stream;
mod read_txn;
mod reply;
mod streamed;
mod txn;
mod windows;
mod write;

pub(crate) use self::compact::compact;
pub(crate) use self::deep_txn::count_operations;
pub(crate) use self::deep_txn::explain_undecodable_txn;
pub(crate) use self::delete_range::delete_range;
pub(crate) use self::delete_range::delete_range_reply;
pub(crate) use self::put::put_reply;
pub(crate) use self::range::range_reply;
pub(crate) use self::range::{RangeReply, range, range_call};
pub(crate) use self::range_stream::open_range_stream;
pub(crate) use self::range_stream::range_stream;
pub(crate) use self::reply::Reply;
pub(crate) use self::streamed::LongReply;
pub(crate) use self::txn::txn;
pub(crate) use self::txn::{is_write, txn_reply};

/// A read of more keys than this runs on the blocking pool, so that a large list does not delay other
/// clients' small calls.
const INLINE_KEYS_MAX: u64 = 1000;
