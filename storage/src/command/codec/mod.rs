//! The binary encoding of a batch of proposals: the payload of a Raft entry, and what a follower forwards to
//! the leader.
//!
//! ```text
//! batch:    frame*                         (the concatenation of two batches is a batch)
//! frame:    length u32 | (proposal | stamp) (the length excludes this field)
//! stamp:    Unix milliseconds u64          (only its length tells it from a proposal)
//! proposal: origin u64 | session u64 | seq u64 | low u64 | command
//! command:  kind u8 | fields in declaration order
//! ```
//!
//! Integers are little-endian. Byte strings and lists start with a u32 length or count, and a group of
//! `bool`s is one byte of flags. Decoding is zero-copy: keys and values are slices of the batch. The encoding
//! is canonical, so equal commands have equal bytes, unless a [`Compressor`] has rewritten them.
//!
//! An unknown kind or flag is an error and is never skipped: a member that cannot decode a committed command
//! must not report it as applied.

mod auth;
mod compressed;
mod timeline;

use bytes::{BufMut, Bytes, BytesMut};

pub use self::compressed::{Compressor, logged_bytes, plain_bytes};
use self::timeline::stamp_bytes;
pub use self::timeline::{encode_stamp, stamp_of};
use crate::command::auth::Actor;
use crate::command::{
    AlarmAction, AlarmKind, Command, CommandId, CommandKind, Compare, CompareOperand, CompareResult,
    DeleteRange, LeaseCheckpoint, Operation, Proposal, Put, Range, SortOrder, SortTarget, Txn, TxnOp,
};
use crate::feature_level::FeatureLevel;

/// Bytes of a frame besides its command: length, id and low mark.
pub const FRAME_OVERHEAD_BYTES: usize = 4 + 4 * 8;

/// Deepest nesting of transactions that is decoded. Source: above what a protobuf decoder with the usual
/// recursion limit of 100 messages lets through (two messages per level).
pub const TXN_DEPTH_MAX: usize = 64;

/// Why bytes are not a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid command batch: {0}")]
pub struct DecodeError(&'static str);

type Decoded<T> = Result<T, DecodeError>;

/// Encodes proposals as one batch.
pub fn encode_batch<'a>(proposals: impl IntoIterator<Item = &'a Proposal>) -> Bytes {
    let mut batch = BytesMut::new();
    for proposal in proposals {
        append_proposal(&mut batch, proposal);
    }
    batch.freeze()
}

/// Appends one proposal to a batch and returns how many bytes that took.
pub fn append_proposal(batch: &mut BytesMut, proposal: &Proposal) -> usize {
    let start = batch.len();
    batch.reserve(FRAME_OVERHEAD_BYTES + bytes_guessed(&proposal.command));
    batch.put_u32_le(0);
    batch.put_u64_le(proposal.id.origin);
    batch.put_u64_le(proposal.id.session);
    batch.put_u64_le(proposal.id.seq);
    batch.put_u64_le(proposal.low);
    put_command(batch, &proposal.command);
    let length = batch.len() - start;
    let payload = u32::try_from(length - 4).expect("requests are limited far below 4 GiB");
    batch[start..start + 4].copy_from_slice(&payload.to_le_bytes());
    length
}

/// Replaces the id and the low mark of `proposal`, a batch of one, so that it can be encoded before it has
/// them.
pub fn set_id(proposal: &mut [u8], id: CommandId, low: u64) {
    let mut fields = &mut proposal[4..FRAME_OVERHEAD_BYTES];
    for field in [id.origin, id.session, id.seq, low] {
        fields.put_u64_le(field);
    }
}

/// About how long the usual commands are: a buffer that grows field by field is moved half a dozen times.
fn bytes_guessed(command: &Command) -> usize {
    /// Of a put beside its key and value, with some to spare.
    const PUT_BYTES: usize = 32;
    /// Of a compare, or of another operation.
    const OTHER_BYTES: usize = 160;
    let of_put = |put: &Put| PUT_BYTES + put.key.len() + put.value.len();
    let of_operation = |operation: &TxnOp| match operation {
        TxnOp::Put(put) => of_put(put),
        _ => OTHER_BYTES,
    };
    match command {
        Command::AsUser { actor, command } => PUT_BYTES + actor.name.len() + bytes_guessed(command),
        Command::Put(put) => of_put(put),
        Command::Txn(txn) => {
            OTHER_BYTES + txn.success.iter().chain(&txn.failure).map(of_operation).sum::<usize>()
        }
        _ => OTHER_BYTES,
    }
}

/// Reads the proposals of a batch one by one. Stops after the first error.
pub fn decode_batch(batch: &Bytes) -> Proposals {
    Proposals { rest: Input::new(batch.clone()), failed: false }
}

/// See [`decode_batch`].
pub struct Proposals {
    rest: Input,
    failed: bool,
}

impl Iterator for Proposals {
    type Item = Decoded<Proposal>;

    fn next(&mut self) -> Option<Self::Item> {
        self.rest.at += stamp_bytes(&self.rest.bytes[self.rest.at..]);
        if self.failed || self.rest.is_empty() {
            return None;
        }
        let proposal = self.rest.frame();
        self.failed = proposal.is_err();
        Some(proposal)
    }
}

/// Reads whose commands a batch holds and of which kind, without decoding them. Ends before anything that is
/// no batch.
pub fn kinds(batch: &[u8]) -> Kinds<'_> {
    Kinds { rest: batch }
}

/// See [`kinds`].
pub struct Kinds<'a> {
    rest: &'a [u8],
}

impl Iterator for Kinds<'_> {
    type Item = (CommandId, CommandKind);

    fn next(&mut self) -> Option<Self::Item> {
        self.next_head().map(|head| (head.id, kind::class_of(head.operation)))
    }
}

/// What precedes the fields of a proposal's command.
pub(crate) struct Head<'a> {
    pub id: CommandId,
    pub low: u64,
    pub operation: Operation,
    /// The whole proposal, which is a batch by itself.
    pub frame: &'a [u8],
    /// The command without its user, which ends the proposal.
    command: &'a [u8],
}

/// As [`kinds`], with the whole [`Head`] of each proposal.
pub(crate) fn heads(batch: &[u8]) -> impl Iterator<Item = Head<'_>> {
    let mut kinds = kinds(batch);
    std::iter::from_fn(move || kinds.next_head())
}

impl<'a> Kinds<'a> {
    /// Like [`Iterator::next`], with the command's [`Operation`].
    pub fn next_operation(&mut self) -> Option<(CommandId, Operation)> {
        self.next_head().map(|head| (head.id, head.operation))
    }

    fn next_head(&mut self) -> Option<Head<'a>> {
        self.rest = &self.rest[stamp_bytes(self.rest)..];
        let (length, rest) = self.rest.split_first_chunk()?;
        let (frame, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let (origin, frame) = frame.split_first_chunk()?;
        let (session, frame) = frame.split_first_chunk()?;
        let (seq, frame) = frame.split_first_chunk()?;
        let (low, mut command) = frame.split_first_chunk()?;
        if let [kind::AS_USER, actor @ ..] = command {
            let (name_bytes, actor) = actor.split_first_chunk()?;
            command = actor.get(u32::from_le_bytes(*name_bytes) as usize + size_of::<u64>()..)?;
        }
        let operation = kind::operation_of(command)?;
        let frame = &self.rest[..self.rest.len() - rest.len()];
        self.rest = rest;
        let id = CommandId {
            origin: u64::from_le_bytes(*origin),
            session: u64::from_le_bytes(*session),
            seq: u64::from_le_bytes(*seq),
        };
        let low = u64::from_le_bytes(*low);
        Some(Head { id, low, operation, frame, command })
    }
}

mod kind {
    use crate::command::{CommandKind, Operation};

    pub(crate) const PUT: u8 = 1;
    pub(crate) const DELETE_RANGE: u8 = 2;
    pub(crate) const TXN: u8 = 3;
    pub(crate) const COMPACT: u8 = 4;
    pub(crate) const LEASE_GRANT: u8 = 5;
    pub(crate) const LEASE_REVOKE: u8 = 6;
    pub(crate) const ALARM: u8 = 7;
    pub(crate) const PUBLISH_MEMBER: u8 = 8;
    pub(crate) const CLUSTER_VERSION: u8 = 9;
    /// Only as an operation of a transaction.
    pub(crate) const RANGE: u8 = 10;
    pub(crate) const SET_FEATURE_LEVEL: u8 = 11;
    pub(crate) const AUTH: u8 = 12;
    pub(crate) const AS_USER: u8 = 13;
    pub(crate) const QUOTA_EXCEEDED: u8 = 14;
    pub(crate) const CHECKPOINT_LEASES: u8 = 15;
    pub(crate) const COMPRESSED: u8 = 16;
    pub(crate) const TIMELINE: u8 = 17;
    pub(crate) const SET_HISTORY_ID: u8 = 18;

    /// Returns the operation of an encoded command, from its first bytes.
    pub(crate) fn operation_of(command: &[u8]) -> Option<Operation> {
        Some(match *command.first()? {
            COMPRESSED if command.get(1) == Some(&PUT) => Operation::Put,
            COMPRESSED => Operation::Txn,
            PUT => Operation::Put,
            DELETE_RANGE => Operation::DeleteRange,
            TXN => Operation::Txn,
            COMPACT => Operation::Compaction,
            LEASE_GRANT => Operation::LeaseGrant,
            LEASE_REVOKE => Operation::LeaseRevoke,
            ALARM | QUOTA_EXCEEDED => Operation::Alarm,
            PUBLISH_MEMBER => Operation::ClusterMemberAttrSet,
            CLUSTER_VERSION => Operation::ClusterVersionSet,
            SET_FEATURE_LEVEL => Operation::FeatureLevelSet,
            CHECKPOINT_LEASES => Operation::LeaseCheckpoint,
            TIMELINE => Operation::ArchiveTimeline,
            SET_HISTORY_ID => Operation::HistoryIdSet,
            AUTH => super::auth::operation_of(*command.get(1)?)?,
            _ => return None,
        })
    }

    pub(crate) fn class_of(operation: Operation) -> CommandKind {
        match operation {
            Operation::Put => CommandKind::Put,
            Operation::DeleteRange => CommandKind::DeleteRange,
            Operation::Txn => CommandKind::Txn,
            Operation::Compaction => CommandKind::Compact,
            Operation::LeaseGrant => CommandKind::LeaseGrant,
            Operation::LeaseRevoke => CommandKind::LeaseRevoke,
            Operation::Alarm => CommandKind::Alarm,
            Operation::ClusterMemberAttrSet => CommandKind::PublishMember,
            _ => CommandKind::ClusterVersion,
        }
    }
}

fn put_command(out: &mut BytesMut, command: &Command) {
    match command {
        Command::Put(put) => put_put(out, put),
        Command::DeleteRange(delete) => put_delete(out, delete),
        Command::Txn(txn) => put_txn(out, txn),
        Command::Compact { revision } => {
            out.put_u8(kind::COMPACT);
            out.put_i64_le(*revision);
        }
        Command::LeaseGrant { id, ttl } => {
            out.put_u8(kind::LEASE_GRANT);
            out.put_i64_le(*id);
            out.put_i64_le(*ttl);
        }
        Command::LeaseRevoke { id, expiry_term } => {
            out.put_u8(kind::LEASE_REVOKE);
            out.put_i64_le(*id);
            out.put_u8(u8::from(expiry_term.is_some()));
            if let Some(term) = expiry_term {
                out.put_u64_le(*term);
            }
        }
        Command::Alarm { action, member, alarm } => {
            out.put_u8(kind::ALARM);
            out.put_u8(match action {
                AlarmAction::Get => 0,
                AlarmAction::Activate => 1,
                AlarmAction::Deactivate => 2,
            });
            out.put_u64_le(*member);
            out.put_u8(match alarm {
                AlarmKind::None => 0,
                AlarmKind::NoSpace => 1,
                AlarmKind::Corrupt => 2,
            });
        }
        Command::PublishMember { id, name, client_urls } => {
            out.put_u8(kind::PUBLISH_MEMBER);
            out.put_u64_le(*id);
            put_bytes(out, name.as_bytes());
            put_count(out, client_urls.len());
            for url in client_urls {
                put_bytes(out, url.as_bytes());
            }
        }
        Command::ClusterVersion { version } => {
            out.put_u8(kind::CLUSTER_VERSION);
            put_bytes(out, version.as_bytes());
        }
        Command::SetFeatureLevel { level } => {
            out.put_u8(kind::SET_FEATURE_LEVEL);
            out.put_u32_le(level.number());
        }
        Command::CheckpointLeases { term, leases } => put_checkpoints(out, *term, leases),
        Command::Timeline(change) => {
            out.put_u8(kind::TIMELINE);
            timeline::put_change(out, *change);
        }
        Command::SetHistoryId { id, replaces, began_empty } => {
            out.put_u8(kind::SET_HISTORY_ID);
            out.put_u64_le(*id);
            out.put_u64_le(*replaces);
            out.put_u8((*began_empty).into());
        }
        Command::QuotaExceeded { member } => {
            out.put_u8(kind::QUOTA_EXCEEDED);
            out.put_u64_le(*member);
        }
        Command::Auth(change) => {
            out.put_u8(kind::AUTH);
            auth::put_change(out, change);
        }
        Command::AsUser { actor, command } => {
            out.put_u8(kind::AS_USER);
            put_bytes(out, actor.name.as_bytes());
            out.put_u64_le(actor.revision);
            // The decoder refuses a nested wrapper, and apply ignores all but the outermost.
            put_command(out, command.inner());
        }
    }
}

fn put_checkpoints(out: &mut BytesMut, term: u64, leases: &[(i64, LeaseCheckpoint)]) {
    out.put_u8(kind::CHECKPOINT_LEASES);
    out.put_u64_le(term);
    put_count(out, leases.len());
    for (id, change) in leases {
        out.put_i64_le(*id);
        match change {
            LeaseCheckpoint::Clear => out.put_u8(0),
            LeaseCheckpoint::Mark => out.put_u8(1),
            LeaseCheckpoint::Remaining(seconds) => {
                out.put_u8(2);
                out.put_i64_le(*seconds);
            }
        }
    }
}

fn put_put(out: &mut BytesMut, put: &Put) {
    out.reserve(put_bytes_max(put));
    out.put_u8(kind::PUT);
    put_bytes(out, &put.key);
    put_bytes(out, &put.value);
    out.put_i64_le(put.lease);
    put_flags(out, [put.prev_kv, put.ignore_value, put.ignore_lease]);
}

/// Bytes that a put takes at most.
fn put_bytes_max(put: &Put) -> usize {
    put.key.len() + put.value.len() + 32
}

fn put_delete(out: &mut BytesMut, delete: &DeleteRange) {
    out.put_u8(kind::DELETE_RANGE);
    put_bytes(out, &delete.key);
    put_bytes(out, &delete.range_end);
    put_flags(out, [delete.prev_kv, false, false]);
}

fn put_range(out: &mut BytesMut, range: &Range) {
    out.put_u8(kind::RANGE);
    put_bytes(out, &range.key);
    put_bytes(out, &range.range_end);
    out.put_i64_le(range.limit);
    out.put_i64_le(range.revision);
    out.put_u8(match range.sort_order {
        SortOrder::None => 0,
        SortOrder::Ascend => 1,
        SortOrder::Descend => 2,
    });
    out.put_u8(match range.sort_target {
        SortTarget::Key => 0,
        SortTarget::Version => 1,
        SortTarget::Create => 2,
        SortTarget::Mod => 3,
        SortTarget::Value => 4,
    });
    put_flags(out, [range.keys_only, range.count_only, false]);
    out.put_i64_le(range.min_mod_revision);
    out.put_i64_le(range.max_mod_revision);
    out.put_i64_le(range.min_create_revision);
    out.put_i64_le(range.max_create_revision);
}

fn put_txn(out: &mut BytesMut, txn: &Txn) {
    out.put_u8(kind::TXN);
    // One put after the other would move those before it to more room, again and again.
    let puts = txn.success.iter().map(|op| match op {
        TxnOp::Put(put) => put_bytes_max(put),
        _ => 0,
    });
    out.reserve(puts.sum());
    put_count(out, txn.compares.len());
    for compare in &txn.compares {
        put_compare(out, compare);
    }
    for branch in [&txn.success, &txn.failure] {
        put_count(out, branch.len());
        for op in branch {
            match op {
                TxnOp::Range(range) => put_range(out, range),
                TxnOp::Put(put) => put_put(out, put),
                TxnOp::DeleteRange(delete) => put_delete(out, delete),
                TxnOp::Txn(txn) => put_txn(out, txn),
            }
        }
    }
}

fn put_compare(out: &mut BytesMut, compare: &Compare) {
    put_bytes(out, &compare.key);
    put_bytes(out, &compare.range_end);
    out.put_u8(match compare.result {
        CompareResult::Equal => 0,
        CompareResult::Greater => 1,
        CompareResult::Less => 2,
        CompareResult::NotEqual => 3,
        CompareResult::Always => 4,
    });
    let mut number = |target: u8, operand: i64| {
        out.put_u8(target);
        out.put_i64_le(operand);
    };
    match &compare.operand {
        CompareOperand::Version(operand) => number(0, *operand),
        CompareOperand::Create(operand) => number(1, *operand),
        CompareOperand::Mod(operand) => number(2, *operand),
        CompareOperand::Value(operand) => {
            out.put_u8(3);
            put_bytes(out, operand);
        }
        CompareOperand::Lease(operand) => number(4, *operand),
        CompareOperand::Unknown => out.put_u8(5),
    }
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.put_slice(bytes);
}

fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32_le(u32::try_from(count).expect("requests are limited far below 4 GiB"));
}

fn put_flags(out: &mut BytesMut, flags: [bool; 3]) {
    out.put_u8(u8::from(flags[0]) | u8::from(flags[1]) << 1 | u8::from(flags[2]) << 2);
}

/// What is left to decode.
struct Input {
    bytes: Bytes,
    at: usize,
}

impl Input {
    fn new(bytes: Bytes) -> Self {
        Self { bytes, at: 0 }
    }

    fn is_empty(&self) -> bool {
        self.at == self.bytes.len()
    }

    fn take(&mut self, count: usize) -> Decoded<std::ops::Range<usize>> {
        let end = self.at.checked_add(count).filter(|end| *end <= self.bytes.len());
        let end = end.ok_or(DecodeError("truncated input"))?;
        let taken = self.at..end;
        self.at = end;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Decoded<[u8; N]> {
        let taken = self.take(N)?;
        Ok(self.bytes[taken].try_into().expect("N bytes were taken"))
    }

    fn u8(&mut self) -> Decoded<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn u32(&mut self) -> Decoded<u32> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Decoded<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn i64(&mut self) -> Decoded<i64> {
        self.array().map(i64::from_le_bytes)
    }

    fn slice(&mut self) -> Decoded<Bytes> {
        let length = self.u32()? as usize;
        let taken = self.take(length)?;
        Ok(self.bytes.slice(taken))
    }

    fn text(&mut self) -> Decoded<String> {
        let bytes = self.slice()?;
        let text = std::str::from_utf8(&bytes).map_err(|_| DecodeError("invalid UTF-8"))?;
        Ok(text.to_owned())
    }

    fn flags(&mut self) -> Decoded<[bool; 3]> {
        let flags = self.u8()?;
        if flags > 7 {
            return Err(DecodeError("unknown flag"));
        }
        Ok([flags & 1 != 0, flags & 2 != 0, flags & 4 != 0])
    }

    /// Reads a list. The count is not trusted for allocation.
    fn list<T>(&mut self, mut element: impl FnMut(&mut Self) -> Decoded<T>) -> Decoded<Vec<T>> {
        let count = self.u32()? as usize;
        let mut list = Vec::with_capacity(count.min(128));
        for _ in 0..count {
            list.push(element(self)?);
        }
        Ok(list)
    }

    fn frame(&mut self) -> Decoded<Proposal> {
        let length = self.u32()? as usize;
        let end = self.at.checked_add(length).ok_or(DecodeError("truncated input"))?;
        let proposal = Proposal {
            id: CommandId { origin: self.u64()?, session: self.u64()?, seq: self.u64()? },
            low: self.u64()?,
            command: self.command()?,
        };
        if self.at != end {
            return Err(DecodeError("invalid frame length"));
        }
        Ok(proposal)
    }

    fn command(&mut self) -> Decoded<Command> {
        Ok(match self.u8()? {
            kind::PUT => Command::Put(self.put()?),
            kind::DELETE_RANGE => Command::DeleteRange(self.delete()?),
            kind::TXN => Command::Txn(self.txn(1)?),
            kind::COMPACT => Command::Compact { revision: self.i64()? },
            kind::LEASE_GRANT => Command::LeaseGrant { id: self.i64()?, ttl: self.i64()? },
            kind::LEASE_REVOKE => Command::LeaseRevoke {
                id: self.i64()?,
                expiry_term: match self.u8()? {
                    0 => None,
                    1 => Some(self.u64()?),
                    _ => return Err(DecodeError("unknown flag")),
                },
            },
            kind::ALARM => self.alarm()?,
            kind::PUBLISH_MEMBER => Command::PublishMember {
                id: self.u64()?,
                name: self.text()?,
                client_urls: self.list(Self::text)?,
            },
            kind::CLUSTER_VERSION => Command::ClusterVersion { version: self.text()? },
            kind::SET_FEATURE_LEVEL => Command::SetFeatureLevel {
                level: FeatureLevel::of(self.u32()?).ok_or(DecodeError("unknown feature level"))?,
            },
            kind::AUTH => Command::Auth(Box::new(self.auth_change()?)),
            kind::AS_USER => self.user_command()?,
            kind::COMPRESSED => self.compressed()?,
            kind::CHECKPOINT_LEASES => {
                Command::CheckpointLeases { term: self.u64()?, leases: self.list(Self::checkpoint)? }
            }
            kind::TIMELINE => Command::Timeline(self.timeline_change()?),
            kind::SET_HISTORY_ID => Command::SetHistoryId {
                id: self.u64()?,
                replaces: self.u64()?,
                began_empty: self.flags()?[0],
            },
            kind::QUOTA_EXCEEDED => Command::QuotaExceeded { member: self.u64()? },
            _ => return Err(DecodeError("unknown command kind")),
        })
    }

    fn user_command(&mut self) -> Decoded<Command> {
        let name = self.slice()?;
        let name = std::str::from_utf8(&name).map_err(|_| DecodeError("invalid UTF-8"))?;
        let actor = Actor { name: name.into(), revision: self.u64()? };
        if self.bytes.get(self.at) == Some(&kind::AS_USER) {
            return Err(DecodeError("a command has two users"));
        }
        let command = Box::new(self.command()?);
        Ok(Command::AsUser { actor, command })
    }

    fn checkpoint(&mut self) -> Decoded<(i64, LeaseCheckpoint)> {
        let id = self.i64()?;
        let change = match self.u8()? {
            0 => LeaseCheckpoint::Clear,
            1 => LeaseCheckpoint::Mark,
            2 => LeaseCheckpoint::Remaining(self.i64()?),
            _ => return Err(DecodeError("unknown lease checkpoint")),
        };
        Ok((id, change))
    }

    fn alarm(&mut self) -> Decoded<Command> {
        Ok(Command::Alarm {
            action: match self.u8()? {
                0 => AlarmAction::Get,
                1 => AlarmAction::Activate,
                2 => AlarmAction::Deactivate,
                _ => return Err(DecodeError("unknown alarm action")),
            },
            member: self.u64()?,
            alarm: match self.u8()? {
                0 => AlarmKind::None,
                1 => AlarmKind::NoSpace,
                2 => AlarmKind::Corrupt,
                _ => return Err(DecodeError("unknown alarm")),
            },
        })
    }

    fn put(&mut self) -> Decoded<Put> {
        let (key, value, lease) = (self.slice()?, self.slice()?, self.i64()?);
        let [prev_kv, ignore_value, ignore_lease] = self.flags()?;
        Ok(Put { key, value, lease, prev_kv, ignore_value, ignore_lease })
    }

    fn delete(&mut self) -> Decoded<DeleteRange> {
        let (key, range_end) = (self.slice()?, self.slice()?);
        let [prev_kv, ..] = self.flags()?;
        Ok(DeleteRange { key, range_end, prev_kv })
    }

    fn range(&mut self) -> Decoded<Range> {
        let mut range = Range {
            key: self.slice()?,
            range_end: self.slice()?,
            limit: self.i64()?,
            revision: self.i64()?,
            sort_order: match self.u8()? {
                0 => SortOrder::None,
                1 => SortOrder::Ascend,
                2 => SortOrder::Descend,
                _ => return Err(DecodeError("unknown sort order")),
            },
            sort_target: match self.u8()? {
                0 => SortTarget::Key,
                1 => SortTarget::Version,
                2 => SortTarget::Create,
                3 => SortTarget::Mod,
                4 => SortTarget::Value,
                _ => return Err(DecodeError("unknown sort target")),
            },
            ..Range::default()
        };
        [range.keys_only, range.count_only, _] = self.flags()?;
        range.min_mod_revision = self.i64()?;
        range.max_mod_revision = self.i64()?;
        range.min_create_revision = self.i64()?;
        range.max_create_revision = self.i64()?;
        Ok(range)
    }

    fn txn(&mut self, depth: usize) -> Decoded<Txn> {
        if depth > TXN_DEPTH_MAX {
            return Err(DecodeError("transactions nested too deeply"));
        }
        Ok(Txn {
            compares: self.list(Self::compare)?,
            success: self.list(|input| input.op(depth))?,
            failure: self.list(|input| input.op(depth))?,
        })
    }

    fn op(&mut self, depth: usize) -> Decoded<TxnOp> {
        Ok(match self.u8()? {
            kind::RANGE => TxnOp::Range(self.range()?),
            kind::PUT => TxnOp::Put(self.put()?),
            kind::DELETE_RANGE => TxnOp::DeleteRange(self.delete()?),
            kind::TXN => TxnOp::Txn(self.txn(depth + 1)?),
            _ => return Err(DecodeError("unknown operation kind")),
        })
    }

    fn compare(&mut self) -> Decoded<Compare> {
        Ok(Compare {
            key: self.slice()?,
            range_end: self.slice()?,
            result: match self.u8()? {
                0 => CompareResult::Equal,
                1 => CompareResult::Greater,
                2 => CompareResult::Less,
                3 => CompareResult::NotEqual,
                4 => CompareResult::Always,
                _ => return Err(DecodeError("unknown compare result")),
            },
            operand: match self.u8()? {
                0 => CompareOperand::Version(self.i64()?),
                1 => CompareOperand::Create(self.i64()?),
                2 => CompareOperand::Mod(self.i64()?),
                3 => CompareOperand::Value(self.slice()?),
                4 => CompareOperand::Lease(self.i64()?),
                5 => CompareOperand::Unknown,
                _ => return Err(DecodeError("unknown compare target")),
            },
        })
    }
}

#[cfg(test)]
mod tests;
