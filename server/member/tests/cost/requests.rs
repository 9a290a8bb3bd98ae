//! [`Generator`]: builds the request of a workload and a shape, the keys that it needs, and its [`Size`].

use bytes::Bytes;
use kelson_proto::etcdserverpb as pb;
use kelson_storage::command::{Command, Put, Txn, TxnOp};
use kelson_storage::testing::Random;
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;

use crate::member::Call;
use crate::shape::Dimension::*;
use crate::shape::{Operation, Selection, Shape, Workload};

/// What any implementation must handle to serve a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Size {
    pub request_bytes: u64,
    /// The bytes of the response, and of the events for watchers.
    pub response_bytes: u64,
    /// The operations, events and different keys. For a check of permissions, the watchers and intervals.
    pub items: u64,
    /// The bytes of the different records that the request reads or changes.
    pub record_bytes: u64,
    /// The visits of keys in ranges. A key counts once for each operation that selects it.
    pub visits: u64,
    /// The bytes of the records of those visits.
    pub visited_bytes: u64,
}

pub struct Generator<'a> {
    shape: &'a Shape,
    /// The prefix of all keys, which no other request uses.
    prefix: &'a str,
    /// An unused lease id.
    lease: i64,
    /// The revision at which the keys will exist.
    revision: i64,
    random: Random,
    puts: Vec<TxnOp>,
    has_range: bool,
    size: Size,
}

impl<'a> Generator<'a> {
    /// `revision` is the member's present revision.
    pub fn new(shape: &'a Shape, prefix: &'a str, lease: i64, revision: i64) -> Self {
        Self {
            shape,
            prefix,
            lease,
            revision: revision + 1,
            random: Random::new(lease.cast_unsigned()),
            puts: Vec::new(),
            has_range: false,
            size: Size::default(),
        }
    }

    /// Returns the commands that prepare the request, the request, and its size without the response.
    pub fn generate(mut self, workload: &Workload) -> (Vec<Command>, Call, Size) {
        let (width, id) = (self.shape.size(Width), self.lease);
        let (mut setup, role) = (Vec::new(), self.prefix.to_owned());
        let call = match workload {
            Workload::Txn(kinds) => {
                let operations = (0..width).map(|number| self.operation(kinds[number % kinds.len()], number));
                let operations = operations.collect();
                Call::of("KV/Txn", &self.nest(operations))
            }
            Workload::Single(kind) => match self.operation(*kind, 0) {
                Request::RequestRange(range) => Call::of("KV/Range", &range),
                Request::RequestPut(put) => Call::of("KV/Put", &put),
                Request::RequestDeleteRange(delete) => Call::of("KV/DeleteRange", &delete),
                Request::RequestTxn(txn) => Call::of("KV/Txn", &txn),
            },
            Workload::LeaseKeys | Workload::LeaseRevoke => {
                setup.push(Command::LeaseGrant { id, ttl: 1_000_000 });
                for number in 0..width {
                    self.stored_key('k', number, id);
                }
                match workload {
                    Workload::LeaseKeys => {
                        Call::of("Lease/LeaseTimeToLive", &pb::LeaseTimeToLiveRequest { id, keys: true })
                    }
                    _ => Call::of("Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id }),
                }
            }
            Workload::RoleAdd => Call::of("Auth/RoleAdd", &pb::AuthRoleAddRequest { name: role }),
            Workload::RoleDelete => {
                let add = kelson_storage::auth::AuthChange::RoleAdd { role: role.clone() };
                setup.push(Command::Auth(Box::new(add)));
                let size = |dimension| self.shape.size(dimension) as u64;
                self.size.items += size(Watchers) + size(Listeners) + size(Roles) * size(Intervals);
                Call::of("Auth/RoleDelete", &pb::AuthRoleDeleteRequest { role })
            }
        };
        setup.push(Command::Txn(Txn { success: self.puts, ..Txn::default() }));
        self.size.request_bytes = call.bytes();
        (setup, call, self.size)
    }

    /// Spreads `operations` over transactions of which each ends with the next.
    fn nest(&mut self, operations: Vec<Request>) -> pb::TxnRequest {
        let per_level = operations.len() / self.shape.size(Depth);
        let levels = operations.chunks(per_level).rev();
        self.size.items += levels.len() as u64;
        let outermost = levels.fold(None, |inner: Option<pb::TxnRequest>, level| {
            Some(txn(level.iter().cloned().chain(inner.map(Request::RequestTxn))))
        });
        outermost.unwrap()
    }

    fn operation(&mut self, kind: Operation, number: usize) -> Request {
        self.size.items += 1;
        match kind {
            Operation::Get => Request::RequestRange(pb::RangeRequest {
                key: self.stored_key('k', number, 0),
                ..Default::default()
            }),
            Operation::Range(selection) => Request::RequestRange(self.range(selection)),
            Operation::Create => {
                let key = self.key('k', number);
                Request::RequestPut(self.put(key))
            }
            Operation::Put { prev_kv, ignore_lease } => {
                let key = self.stored_key('k', number, 0);
                Request::RequestPut(pb::PutRequest { prev_kv, ignore_lease, ..self.put(key) })
            }
            Operation::Delete { prev_kv, as_range } => {
                let key = self.stored_key('k', number, 0);
                let end = as_range.then(|| format!("{}k{number:04}~", self.prefix));
                let range_end = end.unwrap_or_default().into();
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv })
            }
            Operation::GuardedPut => {
                self.size.items += 2;
                let key = self.stored_key('k', number, 0);
                let exists = pb::Compare {
                    key: key.clone(),
                    result: pb::compare::CompareResult::Greater.into(),
                    ..Default::default()
                };
                Request::RequestTxn(pb::TxnRequest {
                    compare: vec![exists],
                    ..txn([Request::RequestPut(self.put(key))])
                })
            }
        }
    }

    fn range(&mut self, selection: Selection) -> pb::RangeRequest {
        let (keys, limit) = (self.shape.size(RangeKeys), self.shape.size(Limit));
        if !std::mem::replace(&mut self.has_range, true) {
            for number in 0..keys {
                self.stored_key('r', number, 0);
            }
        }
        let mut range = pb::RangeRequest {
            key: format!("{}r", self.prefix).into(),
            range_end: format!("{}s", self.prefix).into(),
            ..Default::default()
        };
        let mut visits = keys;
        match selection {
            Selection::All => {}
            Selection::Limited => (range.limit, visits) = (limit as i64, keys.min(limit + 1)),
            Selection::Filtered => range.min_mod_revision = self.revision + 1,
            Selection::KeysOnly => range.keys_only = true,
            Selection::CountOnly => (range.count_only, visits) = (true, 0),
            Selection::Newest => {
                range.limit = limit as i64;
                (range.sort_target, range.sort_order) = (SortTarget::Mod.into(), SortOrder::Descend.into());
            }
            Selection::Past => range.revision = self.revision,
        }
        self.size.visits += visits as u64;
        self.size.visited_bytes += visits as u64 * self.record_bytes();
        range
    }

    fn put(&mut self, key: Bytes) -> pb::PutRequest {
        let value = noise(&mut self.random, self.shape.size(ValueBytes));
        pb::PutRequest { key, value, ..Default::default() }
    }

    /// Returns a key that does not exist.
    fn key(&self, group: char, number: usize) -> Bytes {
        let mut key = format!("{}{group}{number:04}", self.prefix).into_bytes();
        key.resize(self.shape.size(KeyBytes), b'.');
        key.into()
    }

    /// Returns a key that exists when the request is sent.
    fn stored_key(&mut self, group: char, number: usize, lease: i64) -> Bytes {
        let key = self.key(group, number);
        let value = noise(&mut self.random, self.shape.size(ValueBytes));
        self.puts.push(TxnOp::Put(Put { key: key.clone(), value, lease, ..Put::default() }));
        self.size.items += 1;
        self.size.record_bytes += self.record_bytes();
        key
    }

    fn record_bytes(&self) -> u64 {
        (self.shape.size(KeyBytes) + self.shape.size(ValueBytes)) as u64
    }
}

/// Returns a transaction without comparisons.
pub fn txn(operations: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let wrap = |request| pb::RequestOp { request: Some(request) };
    pb::TxnRequest { success: operations.into_iter().map(wrap).collect(), ..Default::default() }
}

/// Returns bytes that do not compress.
pub fn noise(random: &mut Random, length: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        bytes.extend_from_slice(&random.number().to_le_bytes());
    }
    bytes.truncate(length);
    bytes.into()
}
