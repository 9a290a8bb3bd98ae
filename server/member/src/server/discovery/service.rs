//! v3 discovery: each founding member registers in another cluster, and waits until enough have.
//!
//! Below `/_etcd/registry/TOKEN/`, the operator sets `_config/size`, and a member puts `name=url,...` at
//! `members/ID`. The first `size` keys by creation are the cluster. Source: etcd's `api/v3discovery`.

use std::time::Duration;

use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::mvccpb::KeyValue;
use kelson_shared::config::discovery::Service;
use kelson_shared::config::{Config, ids};
use kelson_shared::rpc::client::{Access, Client, Dialer, cause};
use prost::Message;
use tonic::{Code, Status};
use tracing::{info, warn};

/// Pause between two reads of the registry.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Pause before the next endpoint is tried.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The largest cluster, as for membership changes.
const SIZE_MAX: usize = 64;

/// Most registrations that are read. Those beyond the cluster's size are malformed, or came too late.
const KEYS_MAX: i64 = 1024;

/// Why an attempt has ended.
enum Failure {
    /// Another endpoint, or a later attempt, may succeed.
    Transient(String),
    Final(String),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::InvalidArgument | Code::PermissionDenied => Self::Final(cause(&status)),
            _ => Self::Transient(cause(&status)),
        }
    }
}

/// Registers this member, and returns the cluster once it is complete. It waits for an unreachable service.
pub(super) async fn members(config: &Config, service: &Service) -> Result<String, String> {
    if config.cluster.joins_existing {
        return Err("discovery URL should not be set when joining existing initial cluster".to_owned());
    }
    let dialer = Dialer::for_grpc(&Access {
        endpoints: service.endpoints.clone(),
        tls: service.tls.clone(),
        credentials: service.credentials.clone(),
        timeout: service.timeout,
        ..Access::default()
    })?;
    for url in service.endpoints.iter().cycle() {
        let registry = Registry {
            client: dialer.client(&tokio::runtime::Handle::current(), url),
            prefix: format!("/_etcd/registry/{}", service.token.trim_matches('/')),
        };
        match registry.join(config, service).await {
            Ok(members) => return Ok(members),
            Err(Failure::Final(cause)) => return Err(cause),
            Err(Failure::Transient(error)) => {
                warn!(endpoint = url.as_str(), error, "retry connecting to discovery service");
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Err("there is no discovery endpoint".to_owned())
}

/// One cluster's keys at one endpoint of the service.
struct Registry {
    client: Client,
    prefix: String,
}

impl Registry {
    async fn join(mut self, config: &Config, service: &Service) -> Result<String, Failure> {
        self.client.log_in().await?;
        let id = ids::member_id(&config.cluster.advertise_peer_urls, &service.token);
        let own_key = format!("{}/members/{id:x}", self.prefix);
        let (mut is_registered, mut logged) = (false, 0);
        loop {
            let size = self.size().await?;
            let members = self.first_members(size).await?;
            if members.len() == size && !members.iter().any(|member| member.key == own_key) {
                return Err(Failure::Final(
                    "discovery: cluster is full; do not reuse discovery token; generate a new one to bootstrap a cluster"
                        .to_owned(),
                ));
            }
            if !is_registered {
                let put = pb::PutRequest {
                    key: own_key.clone().into(),
                    value: config.cluster.initial_cluster.clone().into(),
                    ..pb::PutRequest::default()
                };
                let mut kv = KvClient::new(self.client.channel());
                self.client.call(kv.put(self.client.request(put))).await?;
                is_registered = true;
                continue;
            }
            if members.len() == size {
                let values = members.iter().map(|member| String::from_utf8_lossy(member.value.trim_ascii()));
                return Ok(values.collect::<Vec<_>>().join(","));
            }
            if std::mem::replace(&mut logged, members.len()) != members.len() {
                info!(
                    clusterSize = size,
                    "found-peers" = members.len(),
                    "waiting for peers from discovery service"
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn size(&self) -> Result<usize, Failure> {
        let found = self.range("_config/size", None).await?;
        let refuse = |why: &str| Failure::Final(format!("discovery: size key {why}"));
        let value = &found.first().ok_or_else(|| refuse("not found"))?.value;
        let size = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
        size.filter(|size| (1..=SIZE_MAX).contains(size)).ok_or_else(|| refuse("is bad"))
    }

    /// Returns up to `size` well-formed registrations, the oldest first.
    async fn first_members(&self, size: usize) -> Result<Vec<KeyValue>, Failure> {
        let found = self.range("members/", Some("members0")).await?;
        let sound = found.into_iter().filter(|member| member.value.contains(&b'='));
        Ok(sound.take(size).collect())
    }

    async fn range(&self, key: &str, end: Option<&str>) -> Result<Vec<KeyValue>, Failure> {
        let full = |key: &str| format!("{}/{key}", self.prefix).into();
        let range = pb::RangeRequest {
            key: full(key),
            range_end: end.map(full).unwrap_or_default(),
            limit: KEYS_MAX,
            sort_order: pb::range_request::SortOrder::Ascend.into(),
            sort_target: pb::range_request::SortTarget::Create.into(),
            ..pb::RangeRequest::default()
        };
        let mut kv = KvClient::new(self.client.channel());
        let response = self.client.call(kv.range(self.client.request(range))).await?;
        let found = response.kvs.into_iter().map(KeyValue::decode);
        found.collect::<Result<_, _>>().map_err(|error| Failure::Transient(error.to_string()))
    }
}
