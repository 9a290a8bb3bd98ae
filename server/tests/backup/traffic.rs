//! [`Traffic`]: seeded requests of every kind that changes the store, many of which etcd rejects or denies.

use std::time::Duration;

use kelson_launcher::client::put_leased;
use kelson_launcher::{Member, eventually};
use kelson_proto::etcdserverpb as pb;
use kelson_storage::testing::Random;
use pb::auth_client::AuthClient;
use pb::compare::TargetUnion;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::request_op::Request;
use tonic::transport::Channel;

/// The users that `auth::enable` creates.
const USERS: [(&str, &str); 2] = [("root", "r00t"), ("app", "s3cret")];

pub struct Traffic {
    channel: Channel,
    random: Random,
    /// Of root and of app, who may use only the keys below `app/`.
    tokens: Vec<String>,
}

impl Traffic {
    pub async fn new(member: &Member, seed: u64, has_auth: bool) -> Self {
        let (channel, mut tokens) = (member.channel().await, Vec::new());
        for (name, password) in USERS.into_iter().filter(|_| has_auth) {
            let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
            let login = eventually("a token", async || {
                AuthClient::new(channel.clone()).authenticate(request.clone()).await.ok()
            });
            tokens.push(login.await.into_inner().token);
        }
        let random = Random::new(seed);
        Self { channel, random, tokens }
    }

    fn request<T>(&self, user: usize, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.set_timeout(Duration::from_secs(10));
        if let Some(token) = self.tokens.get(user) {
            request.metadata_mut().insert("token", token.parse().expect("ASCII"));
        }
        request
    }

    fn key(&mut self) -> String {
        format!("{}/{}", ["app", "app", "other"][self.random.place(3)], self.random.below(12))
    }

    fn lease(&mut self) -> i64 {
        1 + self.random.below(4).cast_signed()
    }

    fn put(&mut self) -> pb::PutRequest {
        let lease = if self.random.chance(1, 4) { self.lease() } else { 0 };
        let (key, length) = (self.key(), self.random.place(3000));
        pb::PutRequest {
            prev_kv: self.random.chance(1, 4),
            ignore_lease: lease == 0 && self.random.chance(1, 8),
            ..put_leased(&key, vec![length as u8; length], lease)
        }
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        let key = self.key();
        let range_end = if self.random.chance(1, 3) { format!("{key}~") } else { String::new() };
        pb::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false }
    }

    fn txn(&mut self, depth: u32) -> pb::TxnRequest {
        let compare = pb::Compare {
            result: self.random.below(4) as i32,
            key: self.key().into(),
            target_union: Some(TargetUnion::Version(self.random.below(3).cast_signed())),
            ..Default::default()
        };
        let [success, failure] = [(); 2].map(|()| {
            let operations = (0..self.random.below(3)).map(|_| match self.random.below(4) {
                0 if depth == 0 => Request::RequestTxn(self.txn(1)),
                1 => Request::RequestDeleteRange(self.delete()),
                _ => Request::RequestPut(self.put()),
            });
            operations.map(|request| pb::RequestOp { request: Some(request) }).collect()
        });
        pb::TxnRequest { compare: vec![compare], success, failure }
    }

    /// Sends `count` requests, and returns how many succeeded.
    pub async fn send(&mut self, count: usize) -> usize {
        let (mut kv, mut leases) =
            (KvClient::new(self.channel.clone()), LeaseClient::new(self.channel.clone()));
        let mut succeeded = 0;
        for _ in 0..count {
            let (user, id) = (self.random.place(2), self.lease());
            let (put, delete, txn) = (self.put(), self.delete(), self.txn(0));
            succeeded += usize::from(match self.random.below(12) {
                0 => leases
                    .lease_grant(self.request(user, pb::LeaseGrantRequest { id, ttl: 900 }))
                    .await
                    .is_ok(),
                1 => leases.lease_revoke(self.request(user, pb::LeaseRevokeRequest { id })).await.is_ok(),
                2 | 3 => kv.delete_range(self.request(user, delete)).await.is_ok(),
                4..8 => kv.txn(self.request(user, txn)).await.is_ok(),
                _ => kv.put(self.request(user, put)).await.is_ok(),
            });
        }
        succeeded
    }

    /// Puts a key and compacts at that revision, which it returns.
    pub async fn compact(&self) -> i64 {
        let mut kv = KvClient::new(self.channel.clone());
        let put = eventually("a put", async || {
            kv.put(self.request(0, put_leased("mark", Vec::new(), 0))).await.ok()
        });
        let revision = put.await.into_inner().header.expect("a header").revision;
        let compaction = pb::CompactionRequest { revision, physical: true };
        kv.compact(self.request(0, compaction)).await.expect("compact");
        revision
    }
}
