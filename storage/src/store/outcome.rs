//! The results of applying commands: outcomes for clients, and events for watchers.

use bytes::Bytes;

use super::DeferredResponse;
use crate::command::AlarmKind;
use crate::error::Rejected;
use crate::mvcc::range::RangeResult;
use crate::revision::Revision;

/// What one command did. It is the same on every replica, except for the records that
/// [`ResponseReads`](crate::store::ResponseReads) skips or defers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The store's main revision after the command, for the response header.
    pub revision: u64,
    /// The term of the command's log entry, for the response header.
    pub term: u64,
    /// The command's result, or why it was rejected.
    pub result: Result<Applied, Rejected>,
}

/// The result of a command that was not rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// A key was written.
    Put {
        /// The previous encoded `mvccpb.KeyValue`, if it was requested and the key existed.
        prev_kv: Option<Bytes>,
    },
    /// A range of keys was deleted.
    DeleteRange(Deleted),
    /// A transaction ran.
    Txn(TxnApplied),
    /// The compact revision took effect.
    Compact,
    /// A lease was granted.
    LeaseGrant {
        /// The lease's id.
        id: i64,
        /// The granted TTL, in seconds.
        ttl: i64,
    },
    /// A lease was revoked and its keys were deleted.
    LeaseRevoke,
    /// The alarms that were activated, deactivated or listed, as member id and kind.
    Alarm(Vec<(u64, AlarmKind)>),
    /// The command succeeded and returns no data.
    Done,
    /// A put, delete or transaction whose records are still to be read. Only a sink that chooses
    /// [`ResponseReads::Defer`](crate::store::ResponseReads::Defer) receives it.
    Deferred(Box<DeferredResponse>),
}

/// The result of a range deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deleted {
    /// The number of keys deleted.
    pub deleted: u64,
    /// The deleted pairs as encoded `mvccpb.KeyValue`s, in key order, if they were requested.
    pub prev_kvs: Vec<Bytes>,
}

/// The result of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnApplied {
    /// Whether the success branch ran.
    pub succeeded: bool,
    /// One result per operation of the branch that ran.
    pub responses: Vec<TxnOpApplied>,
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnOpApplied {
    /// A read.
    Range {
        /// The revision for this operation's response header. It is the transaction's new revision once this
        /// or an earlier operation has changed a key, and the previous revision until then.
        revision: u64,
        /// The result of the read.
        result: RangeResult,
    },
    /// A write.
    Put {
        /// The revision for this operation's response header. It is the transaction's new revision once this
        /// or an earlier operation has changed a key, and the previous revision until then.
        revision: u64,
        /// The previous encoded `mvccpb.KeyValue`, if it was requested and the key existed.
        prev_kv: Option<Bytes>,
    },
    /// A delete.
    DeleteRange {
        /// The revision for this operation's response header. It is the transaction's new revision once this
        /// or an earlier operation has changed a key, and the previous revision until then.
        revision: u64,
        /// The result of the deletion.
        deleted: Deleted,
    },
    /// A nested transaction. Its response header is all zeros.
    Txn(TxnApplied),
}

/// All changes of one main revision, in order. A watcher receives them atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventBatch {
    /// The main revision.
    pub revision: u64,
    /// The changes, by sub revision.
    pub events: Vec<Event>,
}

/// One put or delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Put or delete.
    pub kind: EventKind,
    /// The revision of the change.
    pub revision: Revision,
    /// The key (a slice of `kv`).
    pub key: Bytes,
    /// Encoded `mvccpb.KeyValue`: the whole pair of a put, key and mod revision of a delete.
    pub kv: Bytes,
    /// The revision of the key's previous record, if the key was live. `prev_kv` is read from it on demand.
    pub previous: Option<Revision>,
}

/// The kind of change that an [`Event`] reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A key was written.
    Put,
    /// A key was deleted.
    Delete,
}
