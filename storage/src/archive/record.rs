//! [`Record`]: what one command changed. A segment is a sequence of records, each a length-delimited protobuf
//! message.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;

use super::timeline::{Boundary, Span};
use crate::command::AlarmKind;
use crate::key_value::KeyValue;

/// The kind of a [`Record`]. A reader refuses a segment with one that it does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Cause {
    /// Begins each segment, and changes nothing.
    Header = 1,
    /// A put.
    Put = 2,
    /// A range deletion.
    Delete = 3,
    /// A transaction.
    Txn = 4,
    /// A lease was granted.
    LeaseGrant = 5,
    /// A client revoked a lease.
    LeaseRevoke = 6,
    /// A lease expired.
    LeaseExpiry = 7,
    /// The alarms changed.
    Alarms = 8,
    /// Users, roles or the auth switch changed.
    Auth = 9,
}

/// The result of one command. It has no `Debug` output of its fields, which include password hashes.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct Record {
    /// The number of a [`Cause`].
    #[prost(enumeration = "Cause", tag = "1")]
    pub cause: i32,
    /// The index of the command's log entry.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The time of that entry, in Unix milliseconds.
    #[prost(uint64, tag = "3")]
    pub time_ms: u64,
    /// The main revision after the command.
    #[prost(uint64, tag = "4")]
    pub revision: u64,
    /// The id of the member that received the command.
    #[prost(fixed64, tag = "5")]
    pub origin: u64,
    /// The user who sent it; empty if the caller was anonymous.
    #[prost(string, tag = "6")]
    pub user: String,
    /// The changes of `revision` in order, each an encoded `mvccpb.KeyValue`. A deletion has version 0.
    #[prost(bytes = "bytes", repeated, tag = "7")]
    pub kvs: Vec<Bytes>,
    #[prost(int64, tag = "8")]
    pub(crate) lease: i64,
    #[prost(int64, tag = "9")]
    pub(crate) ttl: i64,
    /// All alarms that a snapshot would hold.
    #[prost(message, repeated, tag = "10")]
    pub(crate) alarms: Vec<AlarmRecord>,
    /// All users and roles, without the key of simple tokens.
    #[prost(bytes = "bytes", tag = "11")]
    pub(crate) auth: Bytes,
    #[prost(message, repeated, tag = "12")]
    pub(crate) members: Vec<MemberName>,
}

impl std::fmt::Debug for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Record({:?} in entry {})", self.cause(), self.index)
    }
}

impl Record {
    /// Returns the name that this header gives member `id`.
    pub fn member_name(&self, id: u64) -> Option<&str> {
        let member = self.members.iter().find(|member| member.id == id)?;
        Some(member.name.as_str()).filter(|name| !name.is_empty())
    }
}

/// etcd's `AlarmMember`, which is also a key of its `alarm` bucket.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AlarmRecord {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(int32, tag = "2")]
    pub kind: i32,
}

impl AlarmRecord {
    /// Returns the `alarms` that a snapshot holds: all but those that the quota of a member in `quota_alarms`
    /// raised. The format has no place for their cause, so they would never clear themselves. A restored
    /// member's own quota raises the alarm again if it must.
    pub(crate) fn of_snapshot<'a>(
        alarms: impl IntoIterator<Item = &'a (u64, AlarmKind)>,
        quota_alarms: &BTreeSet<u64>,
    ) -> Vec<Self> {
        let record = |&(member, kind): &(u64, AlarmKind)| match kind {
            AlarmKind::NoSpace if !quota_alarms.contains(&member) => Some(Self { member, kind: 1 }),
            AlarmKind::Corrupt => Some(Self { member, kind: 2 }),
            AlarmKind::NoSpace | AlarmKind::None => None,
        };
        alarms.into_iter().filter_map(record).collect()
    }
}

/// A member at the beginning of a segment.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemberName {
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub name: String,
}

/// Why bytes are not the segment that they should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSegment(pub(crate) &'static str);

/// Iterates over the records of a segment, and checks them against its span. It ends after the first error.
pub struct Records {
    rest: Bytes,
    /// The position of the newest record.
    at: Boundary,
    end: Boundary,
    has_header: bool,
    is_finished: bool,
}

impl Records {
    /// Reads `content`, which should be the segment of `span`.
    pub fn new(span: &Span, content: Bytes) -> Self {
        Self { rest: content, at: span.from, end: span.to, has_header: false, is_finished: false }
    }

    fn read(&mut self) -> Result<Option<Record>, InvalidSegment> {
        if self.rest.is_empty() {
            let is_complete = self.has_header && self.at.revision == self.end.revision;
            return if is_complete { Ok(None) } else { Err(InvalidSegment("its last records are missing")) };
        }
        let record = Record::decode_length_delimited(&mut self.rest);
        let record = record.map_err(|_| InvalidSegment("a record cannot be decoded"))?;
        if Cause::try_from(record.cause).is_err() {
            return Err(InvalidSegment("it has a kind of record that only a later release reads"));
        }
        let revision = self.at.revision.checked_add(u64::from(!record.kvs.is_empty()));
        let follows = (record.cause() == Cause::Header) != std::mem::replace(&mut self.has_header, true)
            && (self.at.index..=self.end.index).contains(&record.index)
            && (self.at.time_ms..=self.end.time_ms).contains(&record.time_ms)
            && Some(record.revision) == revision
            && record.revision <= self.end.revision;
        if !follows {
            return Err(InvalidSegment("a record does not follow its predecessor"));
        }
        let is_valid =
            |kv: KeyValue<'_>| !kv.key.is_empty() && kv.mod_revision.cast_unsigned() == record.revision;
        if !record.kvs.iter().all(|kv| KeyValue::decode(kv).is_some_and(is_valid)) {
            return Err(InvalidSegment("a record has an invalid key-value pair"));
        }
        (self.at.index, self.at.time_ms, self.at.revision) = (record.index, record.time_ms, record.revision);
        Ok(Some(record))
    }
}

impl Iterator for Records {
    type Item = Result<Record, InvalidSegment>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_finished {
            return None;
        }
        let read = self.read().transpose();
        self.is_finished = !matches!(read, Some(Ok(_)));
        read
    }
}
