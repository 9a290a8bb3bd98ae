//! Clients that stay with one member and measure whether it serves, for the availability checker.
//!
//! Each second a member receives a put, a linearizable read and the renewal of a lease, whether or not the
//! earlier ones have returned. Renewals share one keepalive stream, as in etcd's Go client.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kelson_proto::etcdserverpb as pb;
use kelson_raft::runtime::executor::Tasks;
use kelson_storage::auth::ROOT;
use pb::lease_client::LeaseClient;
use tokio::sync::{Notify, mpsc};
use tokio::time::{interval, sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::api::{self, Connection};
use super::clients::ask;
use super::cluster::Cluster;
use crate::history::{LeaseGrant, LeaseId, Outcome, Put, Range, Request, Response};

const PROBE_EVERY: Duration = Duration::from_secs(1);
/// Pause before a keepalive stream is opened again, or a grant is repeated. Source: `retryConnWait` of etcd's
/// client.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// TTL of the probes' leases, in seconds.
const TTL_SECONDS: i64 = 10;
/// The probes' lease ids start here, above those of the other clients.
const FIRST_LEASE: i64 = 1_000_000_000;

/// The probes of one member.
struct Probes {
    cluster: Cluster,
    member: u64,
    /// The lease to renew. It stays after its expiry until the next one is granted, so that renewals never
    /// pause.
    lease: AtomicI64,
    lease_is_gone: Notify,
}

/// Starts the probes of every member in `tasks`.
pub fn spawn(cluster: &Cluster, tasks: &Tasks) {
    for member in cluster.members() {
        let probes = Arc::new(Probes {
            cluster: cluster.clone(),
            member,
            lease: AtomicI64::new(FIRST_LEASE),
            lease_is_gone: Notify::new(),
        });
        tasks.spawn(probes.clone().write_and_read(tasks.clone()));
        tasks.spawn(probes.clone().grant());
        tasks.spawn(probes.renew());
    }
}

impl Probes {
    /// Returns a number that no other call uses as its client, key or lease.
    fn number(&self) -> u64 {
        self.cluster.inner.recorder.number()
    }

    async fn ask(&self, request: Request) -> Option<Outcome> {
        ask(&self.cluster, self.number() as u32, self.member, request).await
    }

    async fn write_and_read(self: Arc<Self>, tasks: Tasks) {
        loop {
            // A key for each round, because a search for a linearization cannot order dozens of concurrent
            // calls.
            let key = format!("probe/{}", self.number());
            let put =
                Request::Put(Put { key: key.clone().into(), value: key.clone().into(), ..Put::default() });
            let read = Request::Range(Range { key: key.into(), ..Range::default() });
            for request in [put, read] {
                let probes = self.clone();
                tasks.spawn(async move { drop(probes.ask(request).await) });
            }
            sleep(PROBE_EVERY).await;
        }
    }

    /// Grants a lease, and another whenever it is gone.
    async fn grant(self: Arc<Self>) {
        loop {
            let (id, ttl) = (FIRST_LEASE + self.number() as i64, TTL_SECONDS);
            if let Some(Outcome::Ok(_)) = self.ask(Request::LeaseGrant(LeaseGrant { id, ttl })).await {
                self.lease.store(id, Ordering::Relaxed);
                self.lease_is_gone.notified().await;
            }
            sleep(RETRY_AFTER).await;
        }
    }

    async fn renew(self: Arc<Self>) {
        loop {
            if let Some((connection, gone)) = self.cluster.connect(self.member, ROOT) {
                // The calls that have no response stay unknown.
                tokio::select! {
                    biased;
                    () = gone.wait() => {}
                    () = self.cluster.within(self.member, self.renew_on_stream(connection)) => {}
                }
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Renews the lease on one stream, until that fails.
    async fn renew_on_stream(&self, connection: Connection) {
        let recorder = &self.cluster.inner.recorder;
        let (requests, outgoing) = mpsc::unbounded_channel();
        let mut client = LeaseClient::new(connection);
        let Ok(replies) = client.lease_keep_alive(UnboundedReceiverStream::new(outgoing)).await else {
            return;
        };
        let (mut replies, mut in_flight, mut due) =
            (replies.into_inner(), VecDeque::new(), interval(PROBE_EVERY));
        loop {
            tokio::select! {
                biased;
                reply = replies.message() => {
                    // A response can overtake that of another lease.
                    let lease = reply.as_ref().ok().and_then(|reply| Some(reply.as_ref()?.id));
                    let place = in_flight.iter().position(|(id, _)| Some(*id) == lease).unwrap_or(0);
                    let (outcome, Some((_, call))) = (api::renewal(reply), in_flight.remove(place)) else { return };
                    recorder.returned(call, outcome.clone());
                    let Outcome::Ok(Response::LeaseKeepAlive(renewal)) = outcome else { return };
                    if renewal.ttl <= 0 && renewal.id == self.lease.load(Ordering::Relaxed) {
                        self.lease_is_gone.notify_waiters();
                    }
                }
                _ = due.tick() => {
                    let id = self.lease.load(Ordering::Relaxed);
                    let request = Request::LeaseKeepAlive(LeaseId { id, keys: false });
                    in_flight.push_back((id, recorder.call(self.number() as u32, self.member, request)));
                    // If the stream has ended, its reply side reports that.
                    let _ = requests.send(pb::LeaseKeepAliveRequest { id });
                }
            }
        }
    }
}
