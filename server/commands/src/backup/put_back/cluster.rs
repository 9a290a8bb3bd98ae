//! [`Cluster`]: the reads and guarded writes of `put-back` and `undo`, as an ordinary client of Kelson or
//! etcd.

use std::cell::OnceCell;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use kelson_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kelson_proto::etcdserverpb::request_op::Request;
use kelson_proto::etcdserverpb::response_op::Response;
use kelson_proto::etcdserverpb::watch_client::WatchClient;
use kelson_proto::etcdserverpb::watch_request::RequestUnion;
use kelson_proto::etcdserverpb::{self as pb};
use kelson_proto::mvccpb;
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::Access;
use kelson_shared::status::report::Report;
use kelson_storage::key_value::KeyValue;
use prost::Message;
use tonic::Code;

use crate::common::blocking::Blocking;
use crate::common::output::CommandError;
use crate::diagnosis::status::client::{Reports, parse};

/// Most keys in one transaction. Source: the default of `--max-txn-ops`.
const KEYS_MAX: usize = 128;

/// Most keys in one page of a listing without values. etcd counts the whole range for each page.
const LISTED_KEYS_MAX: usize = 10_000;

/// Most bytes in one transaction, unless it has one key. The default of `--max-request-bytes` is 1.5 MiB.
const BYTES_MAX: usize = 1024 * 1024;

/// Largest response that is read, in bytes: [`KEYS_MAX`] values of the default maximum size.
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Time limit of a request that only saves time, or that only Kelson serves.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Most bytes of recent changes that are read. They are kept in memory.
const RECENT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Why a call to the cluster has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    /// The user lacks the permission for a key.
    #[error("{0}")]
    Denied(String),
    /// The database or a prefix has reached its quota.
    #[error("{0}")]
    Full(String),
    #[error("{0}")]
    Failed(String),
}

impl From<CallError> for CommandError {
    fn from(error: CallError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Whether `error` means that the user lacks the permission for a key.
pub(super) fn is_denied(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(CallError::Denied(_)))
}

/// The outcome of a transaction on several keys.
pub(super) enum Batch<T> {
    Done(T),
    /// The transaction has exceeded a limit, and has had no effect. [`Cluster::batch_length`] is lower now.
    TooLarge,
}

/// What the cluster holds under a key.
pub(super) struct Record {
    /// All fields, as `mvccpb.KeyValue`.
    pub encoded: Bytes,
    pub value: Bytes,
    pub lease: i64,
    pub create_revision: i64,
    pub mod_revision: i64,
}

/// A put or a deletion that takes effect only if its key has not changed.
pub(super) struct GuardedWrite {
    pub key: Bytes,
    /// `None` deletes the key.
    pub value: Option<Bytes>,
    /// The lease of a put; 0 for none.
    pub lease: i64,
    /// The mod revision that the key must have; 0 if the key must not exist.
    pub mod_revision: i64,
}

/// Returns the cluster's revision after `txn`.
pub(super) fn revision_of(txn: &pb::TxnResponse) -> u64 {
    (txn.header.as_ref()).map_or(0, |header| header.revision.cast_unsigned())
}

/// Where a running cluster is in its archive.
#[derive(Clone, Copy)]
pub(crate) struct Position {
    pub timeline: u64,
    /// The index of the last applied log entry.
    pub index: u64,
    /// The revision of the last compaction.
    pub compacted: u64,
}

/// A connection, and the limits of a transaction that the member has accepted so far.
pub(crate) struct Cluster {
    client: Blocking,
    keys_max: usize,
    report: OnceCell<Option<Report>>,
}

impl Cluster {
    pub(crate) fn new(client: Blocking) -> Self {
        Self { client, keys_max: KEYS_MAX, report: OnceCell::new() }
    }

    pub(super) fn url(&self) -> &Url {
        &self.client.url
    }

    /// Returns the member's status report. etcd has none, and only a user with the root role gets it.
    fn report(&self) -> Option<&Report> {
        let fetch = || {
            let reports =
                Reports::new(&Access { timeout: OPTIONAL_TIMEOUT, ..(*self.client.access).clone() }).ok()?;
            parse(&self.client.block_on(reports.of(self.url(), "")).ok()?).ok()
        };
        self.report.get_or_init(fetch).as_ref()
    }

    /// Returns the cluster's place in its archive, if it tells that.
    pub(crate) fn position(&self) -> Option<Position> {
        let report = self.report()?;
        Some(Position {
            timeline: u64::from_str_radix(report.archive.as_ref()?.timeline.as_ref()?, 16).ok()?,
            index: report.members.iter().find(|member| member.id == report.member_id)?.applied_index?,
            compacted: report.compact_revision,
        })
    }

    /// Whether the cluster is known to free the space of deleted keys by itself.
    pub(super) fn compacts_near_quota(&self) -> bool {
        self.report().is_some_and(|report| report.quotas.compacts_near_quota)
    }

    /// Whether the lease `id` is alive.
    pub(super) fn has_lease(&mut self, id: i64) -> Result<bool, CommandError> {
        let lease = self.client.change(async |client| {
            client
                .lease()
                .lease_time_to_live(client.request(pb::LeaseTimeToLiveRequest { id, keys: false }))
                .await
        });
        Ok(lease.map_err(|failure| self.client.failure(&failure.status))?.ttl >= 0)
    }

    /// Returns the changes of the revisions `first` to at least `last`. Returns `None` if they are compacted,
    /// are too large, or cannot be read.
    pub(crate) fn changes(&self, first: u64, last: u64) -> Option<Vec<mvccpb::KeyValue>> {
        let all = Bytes::from_static(b"\0");
        let create = pb::WatchCreateRequest {
            key: all.clone(),
            range_end: all,
            start_revision: first.cast_signed(),
            ..Default::default()
        };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let watching = async {
            let mut watch =
                WatchClient::new(self.client.channel()).max_decoding_message_size(RECENT_BYTES_MAX);
            let requests = self.client.request(stream::iter([request]).chain(stream::pending()));
            let mut responses = watch.watch(requests).await.ok()?.into_inner();
            let (mut changes, mut bytes) = (Vec::<mvccpb::KeyValue>::new(), 0);
            while changes.last().is_none_or(|kv| kv.mod_revision.cast_unsigned() < last) {
                let response = responses.message().await.ok()??;
                bytes += response.encoded_len();
                if response.canceled || bytes > RECENT_BYTES_MAX {
                    return None;
                }
                for event in response.events {
                    changes.push(mvccpb::Event::decode(event).ok()?.kv?);
                }
            }
            Some(changes)
        };
        self.client.block_on(async { tokio::time::timeout(OPTIONAL_TIMEOUT, watching).await.ok()? })
    }

    /// Returns how many of the next items, whose sizes are `bytes`, go into one transaction.
    pub(super) fn batch_length(&self, bytes: impl Iterator<Item = usize>) -> usize {
        let totals = bytes.take(self.keys_max).scan(0, |total, bytes| {
            *total += bytes;
            Some(*total)
        });
        totals.take_while(|total| *total <= BYTES_MAX).count().max(1)
    }

    /// Returns the current revision.
    pub(crate) fn revision(&mut self) -> Result<u64, CommandError> {
        let Batch::Done(txn) = self.txn(Vec::new(), Vec::new())? else {
            unreachable!("an empty transaction fails instead");
        };
        Ok(revision_of(&txn))
    }

    /// Returns the value of `key`, or `None` if the key does not exist.
    pub(super) fn value(&mut self, key: &[u8]) -> Result<Option<Bytes>, CallError> {
        match self.get(vec![Bytes::copy_from_slice(key)])? {
            Batch::Done(mut records) => Ok(records.remove(0).map(|record| record.value)),
            Batch::TooLarge => unreachable!("a transaction on one key fails instead"),
        }
    }

    /// Returns one item for each of `keys`: its record, or `None` if the key does not exist.
    pub(super) fn get(&mut self, keys: Vec<Bytes>) -> Result<Batch<Vec<Option<Record>>>, CallError> {
        self.get_at(keys.into_iter().map(|key| (key, 0)).collect())
    }

    /// As [`Self::get`], with a revision for each key. 0 is the newest.
    pub(super) fn get_at(
        &mut self,
        keys: Vec<(Bytes, u64)>,
    ) -> Result<Batch<Vec<Option<Record>>>, CallError> {
        let count = keys.len();
        let ranges = keys.into_iter().map(|(key, revision)| {
            Request::RequestRange(pb::RangeRequest {
                key,
                revision: revision.cast_signed(),
                ..Default::default()
            })
        });
        let Batch::Done(txn) = self.txn(Vec::new(), ranges.collect())? else {
            return Ok(Batch::TooLarge);
        };
        if txn.responses.len() != count {
            return Err(self.malformed_response());
        }
        let records = txn.responses.into_iter().map(|operation| self.record_in(operation));
        Ok(Batch::Done(records.collect::<Result<_, _>>()?))
    }

    /// Reads `keys` in batches, and calls `visitor` with each key and its record, if it has one.
    pub(super) fn visit(
        &mut self,
        mut keys: &[Bytes],
        mut visitor: impl FnMut(&Bytes, Option<Record>),
    ) -> Result<(), CallError> {
        while !keys.is_empty() {
            let (batch, rest) = keys.split_at(self.batch_length(keys.iter().map(Bytes::len)));
            // Otherwise the batch length is lower now, so the retry sends fewer keys.
            if let Batch::Done(records) = self.get(batch.to_vec())? {
                for (key, record) in batch.iter().zip(records) {
                    visitor(key, record);
                }
                keys = rest;
            }
        }
        Ok(())
    }

    /// Decodes the response to the read of one key. Returns `None` if the key does not exist.
    fn record_in(&self, operation: pb::ResponseOp) -> Result<Option<Record>, CallError> {
        let Some(Response::ResponseRange(range)) = operation.response else {
            return Err(self.malformed_response());
        };
        let Some(encoded_kv) = range.kvs.last() else {
            return Ok(None);
        };
        let kv = KeyValue::decode(encoded_kv).ok_or_else(|| self.malformed_response())?;
        Ok(Some(Record {
            encoded: encoded_kv.clone(),
            value: encoded_kv.slice_ref(kv.value),
            lease: kv.lease,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
        }))
    }

    fn malformed_response(&self) -> CallError {
        CallError::Failed(format!("{}: the response does not fit the request", self.client.url))
    }

    /// Makes all `writes` in one transaction. Its `succeeded` is false if one of the keys has changed.
    pub(super) fn write(&mut self, writes: Vec<GuardedWrite>) -> Result<Batch<pb::TxnResponse>, CallError> {
        let guarded = writes.into_iter().map(|write| {
            let GuardedWrite { key, value, lease, mod_revision } = write;
            let compare = pb::Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Mod.into(),
                key: key.clone(),
                target_union: Some(TargetUnion::ModRevision(mod_revision)),
                ..Default::default()
            };
            let request = match value {
                Some(value) => {
                    Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
                }
                None => Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }),
            };
            (compare, request)
        });
        let (compares, requests) = guarded.unzip();
        self.txn(compares, requests)
    }

    /// Whether `wanted` accepts the value of any key with `prefix`.
    pub(super) fn has_value(
        &mut self,
        prefix: &[u8],
        mut wanted: impl FnMut(&[u8]) -> bool,
    ) -> Result<bool, CallError> {
        self.has_pair(prefix, |_, value| wanted(value))
    }

    /// Whether `wanted` accepts any key with `prefix`. It is called with the key and the value.
    pub(super) fn has_pair(
        &mut self,
        prefix: &[u8],
        wanted: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, CallError> {
        self.scan(prefix, false, wanted)
    }

    /// Returns the keys with `prefix` that `wanted` accepts.
    pub(super) fn keys(
        &mut self,
        prefix: &[u8],
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<Bytes>, CallError> {
        let mut keys = Vec::new();
        self.scan(prefix, true, |key, _| {
            keys.extend(wanted(key).then(|| Bytes::copy_from_slice(key)));
            false
        })?;
        Ok(keys)
    }

    /// Calls `wanted` with each key under `prefix` and its value, until it accepts one. With `keys_only`, the
    /// values are empty.
    fn scan(
        &mut self,
        prefix: &[u8],
        keys_only: bool,
        mut wanted: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, CallError> {
        // A prefix is empty or ends with a slash.
        let range_end =
            prefix.split_last().map_or(vec![0], |(last, rest)| [rest, &[last.saturating_add(1)]].concat());
        let mut key = [prefix, b"\0"].concat();
        loop {
            let page = pb::RangeRequest {
                key: key.clone().into(),
                range_end: range_end.clone().into(),
                limit: if keys_only { LISTED_KEYS_MAX } else { KEYS_MAX } as i64,
                keys_only,
                ..Default::default()
            };
            let Batch::Done(mut txn) = self.txn(Vec::new(), vec![Request::RequestRange(page)])? else {
                unreachable!("a transaction with one range fails instead");
            };
            let Some(Response::ResponseRange(page)) = txn.responses.pop().and_then(|range| range.response)
            else {
                return Err(self.malformed_response());
            };
            let kvs: Option<Vec<_>> = page.kvs.iter().map(|kv| KeyValue::decode(kv)).collect();
            let kvs = kvs.ok_or_else(|| self.malformed_response())?;
            if kvs.iter().any(|kv| wanted(kv.key, kv.value)) {
                return Ok(true);
            }
            match kvs.last() {
                Some(last) if page.more => key = [last.key, b"\0"].concat(),
                _ => return Ok(false),
            }
        }
    }

    fn txn(
        &mut self,
        compare: Vec<pb::Compare>,
        requests: Vec<Request>,
    ) -> Result<Batch<pb::TxnResponse>, CallError> {
        let success: Vec<_> =
            requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
        let operations = success.len();
        let txn = pb::TxnRequest { compare, success, failure: Vec::new() };
        // Reads are sent as changes too, so that the plan and its writes use the same member.
        let result = self.client.change(async |client| {
            let mut kv = client.kv().max_decoding_message_size(RESPONSE_BYTES_MAX);
            kv.txn(client.request(txn)).await
        });
        let is_too_large = |text: &str| {
            ["too many operations", "too large", "larger than max"].iter().any(|part| text.contains(part))
        };
        let is_full =
            |text: &str| ["space exceeded", "quota exceeded"].iter().any(|part| text.contains(part));
        match result.map_err(|failure| failure.status) {
            Ok(response) => Ok(Batch::Done(response)),
            Err(status) if operations > 1 && is_too_large(status.message()) => {
                self.keys_max = operations / 2;
                Ok(Batch::TooLarge)
            }
            Err(status) if is_full(status.message()) => Err(CallError::Full(self.client.failure(&status))),
            Err(status) if status.code() == Code::PermissionDenied => {
                Err(CallError::Denied(self.client.failure(&status)))
            }
            Err(status) => Err(CallError::Failed(self.client.failure(&status))),
        }
    }
}
