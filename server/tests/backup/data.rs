//! [`Client`]: writes test data, and reads everything that a backup must preserve.

use std::fs;

use bytes::Bytes;
use futures::StreamExt;
use kelson_launcher::client::put_leased;
use kelson_launcher::{Member, eventually};
use kelson_proto::etcdserverpb as pb;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::watch_client::WatchClient;
use tonic::transport::Channel;

/// The leases that [`Client::fill`] leaves.
const LEASES: [i64; 2] = [7, 1 << 60];

/// What a member serves. Records are reduced to checksums, so that a difference is readable.
#[derive(Debug, PartialEq, Eq)]
pub struct State {
    pub revision: i64,
    pub compact_revision: i64,
    pub hash_kv: u32,
    pub keys: (usize, u32),
    keys_at_compaction: (usize, u32),
    pub history: (usize, u32),
    /// Id, granted TTL and keys.
    pub leases: Vec<(i64, i64, Vec<Bytes>)>,
}

pub struct Client(pub Channel);

fn digest(records: &[Bytes]) -> (usize, u32) {
    (records.len(), crc32fast::hash(&records.concat()))
}

impl Client {
    pub async fn of(member: &Member) -> Self {
        Self(member.channel().await)
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.0.clone()).max_decoding_message_size(usize::MAX)
    }

    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.0.clone())
    }

    /// Puts a key, repeating that during an election. Returns the revision.
    pub async fn put(&self, key: &str, value: &[u8], lease: i64) -> i64 {
        let put =
            eventually("a put", async || self.kv().put(put_leased(key, value.to_vec(), lease)).await.ok());
        put.await.into_inner().header.expect("a header").revision
    }

    pub async fn delete_prefix(&self, prefix: &str) -> i64 {
        let (key, range_end) = (prefix.to_owned().into(), format!("{prefix}~").into());
        let deleted = self.kv().delete_range(pb::DeleteRangeRequest { key, range_end, prev_kv: false }).await;
        deleted.expect("delete").into_inner().header.expect("a header").revision
    }

    pub async fn compact(&self, revision: i64) {
        self.kv().compact(pb::CompactionRequest { revision, physical: true }).await.expect("compact");
    }

    /// Writes `batches` transactions of 50 keys of 8 KB, and around them every kind of row: overwritten,
    /// deleted, created again, large, empty and leased ones, and a compaction at a tombstone.
    pub async fn fill(&self, batches: u8) {
        self.put("first", b"old", 0).await;
        let mut leases = LeaseClient::new(self.0.clone());
        for (id, ttl) in LEASES.into_iter().chain([99]).zip(3000..) {
            leases.lease_grant(pb::LeaseGrantRequest { id, ttl }).await.expect("grant");
            self.put(&format!("leased/{id}"), b"", id).await;
        }
        self.put("first", b"new", 0).await;
        self.put("again", b"1", 0).await;
        self.compact(self.delete_prefix("again").await).await;
        for batch in 0..batches {
            let put = |key| put_leased(&format!("bulk/{}/{key}", batch % 9), vec![batch; 8000], 0);
            let operation =
                |key| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put(key))) };
            let success = (0..50).map(operation).collect();
            self.kv().txn(pb::TxnRequest { success, ..Default::default() }).await.expect("txn");
        }
        self.put("again", b"2", 0).await;
        self.put("large", &vec![0xab; 1_400_000], 0).await;
        self.delete_prefix("bulk/0/1").await;
        leases.lease_revoke(pb::LeaseRevokeRequest { id: 99 }).await.expect("revoke");
        self.put("first", b"newest", LEASES[0]).await;
    }

    /// The number and checksum of all keys at `revision`, or at the newest if it is 0.
    pub async fn keys_at(&self, revision: i64) -> (usize, u32) {
        let all = || Bytes::from_static(&[0]);
        let request = pb::RangeRequest { key: all(), range_end: all(), revision, ..Default::default() };
        let range = eventually("a range", async || self.kv().range(request.clone()).await.ok()).await;
        digest(&range.into_inner().kvs)
    }

    pub async fn state(&self) -> State {
        // Linearizable, so that the local reads below are current.
        let keys = self.keys_at(0).await;
        let hashed =
            self.maintenance().hash_kv(pb::HashKvRequest::default()).await.expect("HashKV").into_inner();
        let (revision, oldest) = (hashed.header.expect("a header").revision, hashed.compact_revision.max(1));
        let mut client = LeaseClient::new(self.0.clone());
        let mut leases = Vec::new();
        for lease in client.lease_leases(pb::LeaseLeasesRequest {}).await.expect("leases").into_inner().leases
        {
            let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: true };
            let mut lease = client.lease_time_to_live(request).await.expect("TTL").into_inner();
            lease.keys.sort();
            leases.push((lease.id, lease.granted_ttl, lease.keys));
        }
        leases.sort();
        State {
            revision,
            compact_revision: hashed.compact_revision,
            hash_kv: hashed.hash,
            keys,
            keys_at_compaction: self.keys_at(oldest).await,
            history: digest(&self.events(oldest + 1, revision).await),
            leases,
        }
    }

    /// The events of the revisions `from..=to`, with their previous values.
    async fn events(&self, from: i64, to: i64) -> Vec<Bytes> {
        let create = pb::WatchCreateRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            start_revision: from,
            prev_kv: true,
            ..Default::default()
        };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let requests =
            futures::stream::iter([pb::WatchRequest { request_union }]).chain(futures::stream::pending());
        let mut client = WatchClient::new(self.0.clone()).max_decoding_message_size(usize::MAX);
        let mut responses = client.watch(requests).await.expect("watch").into_inner();
        let (mut events, mut newest) = (Vec::new(), from - 1);
        while newest < to {
            let response = responses.message().await.expect("events").expect("an open stream");
            assert!(!response.canceled, "{response:?}");
            if let Some(last) = response.events.last() {
                let event: kelson_proto::mvccpb::Event =
                    prost::Message::decode(last.clone()).expect("an event");
                newest = event.kv.expect("a record").mod_revision;
            }
            events.extend(response.events);
        }
        events
    }

    /// The member id, the cluster id and the alarms.
    pub async fn ids_and_alarms(&self) -> (u64, u64, Vec<pb::AlarmMember>) {
        let response =
            self.maintenance().alarm(pb::AlarmRequest::default()).await.expect("alarms").into_inner();
        // etcd 3.4 sends no header with the alarms.
        let status = self.maintenance().status(pb::StatusRequest {}).await.expect("status");
        let header = status.into_inner().header.expect("a header");
        (header.member_id, header.cluster_id, response.alarms)
    }

    pub async fn raise_alarm(&self) {
        let request = pb::AlarmRequest { action: 1, member_id: 300, alarm: 1 };
        self.maintenance().alarm(request).await.expect("alarm");
    }
}

pub async fn state(member: &Member) -> State {
    Client::of(member).await.state().await
}

/// Saves a snapshot of `member` in the scratch directory, and checks that the stream is framed as etcd's is.
pub async fn save(member: &Member, name: &str) {
    let stream = Client::of(member).await.maintenance().snapshot(pb::SnapshotRequest {}).await;
    let messages = stream.expect("snapshot").into_inner().map(|message| message.expect("a blob"));
    let messages: Vec<_> = messages.collect().await;
    let file: Vec<u8> = messages.iter().flat_map(|message| message.blob.clone()).collect();
    let (digest, blobs) = messages.split_last().expect("messages");
    assert_eq!((digest.blob.len(), digest.remaining_bytes, file.len() % 512), (32, 0, 32));
    let mut remaining = file.len() - 32;
    // Empty messages keep the stream alive while the snapshot is measured.
    for message in blobs.iter().skip_while(|message| message.blob.is_empty()) {
        remaining -= message.blob.len();
        assert!(message.blob.len() <= 32 * 1024 && message.remaining_bytes == remaining as u64);
    }
    fs::write(member.scratch.join(name), file).expect("writable");
}
