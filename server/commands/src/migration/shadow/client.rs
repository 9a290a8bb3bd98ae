//! [`Etcd`]: blocking calls to the etcd member. None of them changes its data. A signal interrupts each.

use std::time::Duration;

use futures::{StreamExt, stream};
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_proto::etcdserverpb::watch_client::WatchClient;
use kelson_proto::etcdserverpb::watch_request::RequestUnion;
use kelson_proto::etcdserverpb::{self as pb};
use kelson_shared::rpc::client::{Access, Client, Dialer, Reply, cause, within};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::outcome::Interruption;
use crate::common::connection::failure::ca_mistake;

/// Largest response that is read, in bytes. etcd splits events at its request limit, and a range asks for few
/// keys.
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Time limit of a call that makes etcd scan its database.
const SCAN_TIMEOUT: Duration = Duration::from_secs(600);

/// The key and range end that stand for all keys.
pub(super) const ALL: &[u8] = b"\0";

/// The result of waiting for a message of a stream.
pub(super) enum Received<T> {
    Message(T),
    EndOfStream,
    TimedOut,
}

/// A client of one member.
pub(super) struct Etcd {
    dialer: Dialer,
    client: Client,
    /// Time limit of an ordinary call.
    pub timeout: Duration,
    runtime: Handle,
    stop: CancellationToken,
}

impl Etcd {
    /// Reads the certificates. Another thread must drive `runtime`.
    pub(super) fn new(access: &Access, runtime: Handle, stop: CancellationToken) -> anyhow::Result<Self> {
        let dialer = Dialer::for_grpc(access).map_err(anyhow::Error::msg)?;
        Ok(Self {
            client: dialer.client(&runtime, &access.endpoints[0]),
            dialer,
            timeout: access.timeout,
            runtime,
            stop,
        })
    }

    /// Reconnects to the endpoint of the member with these cluster and member `ids`, logs in, and returns its
    /// status.
    pub(super) fn connect(&mut self, ids: (u64, u64)) -> Result<pb::StatusResponse, Interruption> {
        let mut failure = None;
        for url in &self.dialer.access.endpoints {
            let mut client = self.dialer.client(&self.runtime, url);
            let logged_in = self.call(self.timeout, client.log_in());
            self.client = client;
            match logged_in.and_then(|()| self.status()) {
                Ok(status) if ids_of(&status) == ids => return Ok(status),
                Ok(_) => {}
                Err(Interruption::Unavailable(cause)) => failure = Some(format!("{url}: {cause}")),
                Err(other) => return Err(other),
            }
        }
        let (cluster, member) = ids;
        let foreign = format!(
            "no endpoint is that of member {member:x} of cluster {cluster:x}, whose directory this is"
        );
        Err(failure.map_or(Interruption::Denied(foreign), Interruption::Unavailable))
    }

    pub(super) fn status(&self) -> Result<pb::StatusResponse, Interruption> {
        let mut client = self.maintenance();
        let response = self.call(self.timeout, client.status(self.client.request(pb::StatusRequest {})))?;
        Ok(response.into_inner())
    }

    /// Returns the hash at `revision`, or at the current one for 0. Returns `None` if it is compacted.
    pub(super) fn hash(&self, revision: u64) -> Result<Option<pb::HashKvResponse>, Interruption> {
        let request = self.client.request(pb::HashKvRequest { revision: revision.cast_signed() });
        self.call(SCAN_TIMEOUT, async { unless_compacted(self.maintenance().hash_kv(request).await) })
    }

    /// Returns up to `limit` keys from `key` to `end` at `revision`; `None` if it is compacted.
    pub(super) fn range(
        &self,
        key: &[u8],
        end: &[u8],
        revision: u64,
        limit: i64,
    ) -> Result<Option<pb::RangeResponse>, Interruption> {
        let request = self.client.request(pb::RangeRequest {
            key: key.to_vec().into(),
            range_end: end.to_vec().into(),
            revision: revision.cast_signed(),
            limit,
            serializable: true,
            ..Default::default()
        });
        let mut client = KvClient::new(self.client.channel()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        self.call(self.timeout, async { unless_compacted(client.range(request).await) })
    }

    pub(super) fn snapshot(&self) -> Result<Streaming<pb::SnapshotResponse>, Interruption> {
        let mut client = self.maintenance();
        let response =
            self.call(SCAN_TIMEOUT, client.snapshot(self.client.request(pb::SnapshotRequest {})))?;
        Ok(response.into_inner())
    }

    /// Watches all keys from `revision` on.
    pub(super) fn watch(&self, revision: u64) -> Result<Streaming<pb::WatchResponse>, Interruption> {
        let create = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: ALL.to_vec().into(),
                range_end: ALL.to_vec().into(),
                start_revision: revision.cast_signed(),
                fragment: true,
                ..Default::default()
            })),
        };
        let request = self.client.request(stream::iter([create]).chain(stream::pending()));
        let mut client =
            WatchClient::new(self.client.channel()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        Ok(self.call(self.timeout, client.watch(request))?.into_inner())
    }

    /// Waits for the next message of `stream`, for at most `wait`.
    pub(super) fn next<T>(
        &self,
        stream: &mut Streaming<T>,
        wait: Duration,
    ) -> Result<Received<T>, Interruption> {
        let next = async {
            match tokio::time::timeout(wait, stream.message()).await {
                Ok(message) => Ok(message?.map_or(Received::EndOfStream, Received::Message)),
                Err(_) => Ok(Received::TimedOut),
            }
        };
        self.call(wait + self.timeout, next)
    }

    /// Waits for `length`, which may be zero to check for a signal.
    pub(super) fn pause(&self, length: Duration) -> Result<(), Interruption> {
        if !length.is_zero() {
            let _stopped_or_elapsed =
                self.runtime.block_on(async { tokio::time::timeout(length, self.stop.cancelled()).await });
        }
        match self.stop.is_cancelled() {
            true => Err(Interruption::Signal),
            false => Ok(()),
        }
    }

    fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.client.channel())
    }

    fn call<T>(&self, limit: Duration, call: impl Reply<T>) -> Result<T, Interruption> {
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => Err(Interruption::Signal),
                result = within(limit, call) => result.map_err(|status| classify(&status)),
            }
        })
    }
}

/// Returns the cluster id and the member id in `status`.
pub(super) fn ids_of(status: &pb::StatusResponse) -> (u64, u64) {
    status.header.as_ref().map_or((0, 0), |header| (header.cluster_id, header.member_id))
}

/// Returns the revision in a response's `header`.
pub(super) fn revision_of(header: Option<&pb::ResponseHeader>) -> u64 {
    header.map_or(0, |header| header.revision.cast_unsigned())
}

fn unless_compacted<T>(response: Result<tonic::Response<T>, Status>) -> Result<Option<T>, Status> {
    match response {
        Err(status) if status.message().ends_with("required revision has been compacted") => Ok(None),
        response => Ok(Some(response?.into_inner())),
    }
}

fn classify(status: &Status) -> Interruption {
    let cause = ca_mistake(status).unwrap_or_else(|| cause(status));
    // Releases differ in the codes of these.
    let denials = ["authentication failed", "permission denied", "user name is empty"];
    match denials.iter().any(|denial| status.message().contains(denial)) {
        true => {
            Interruption::Denied(format!("{cause} (--user or --cert must name a user with the root role)"))
        }
        false => Interruption::Unavailable(cause),
    }
}
