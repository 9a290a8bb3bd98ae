//! [`Member`]: a cluster of one member that runs on the test's thread, with a paused clock and a disk in
//! memory. Requests enter at its router, as encoded messages.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt};
use http_body_util::{BodyExt, Full};
use kelson_member::testing::{
    self, LeaseKeeper, Limits, PROGRESS_INTERVAL_DEFAULT, Router, WatchHub, WatchOptions, WatchResponses,
    calls,
};
use kelson_proto::etcdserverpb as pb;
use kelson_raft::config::{BootstrapMember, NodeConfig};
use kelson_raft::environment::Environment;
use kelson_raft::network::transport::{Halves, Listener, Transport};
use kelson_raft::node::Node;
use kelson_raft::runtime::executor::{Executor, Tasks};
use kelson_raft::runtime::sim_process::{BlockingScheduler, Job, SimProcess};
use kelson_storage::auth::{Actor, AuthChange, ROOT};
use kelson_storage::command::Command;
use kelson_storage::disk::{Disk, DiskFile, DiskSpace, SpaceReport};
use kelson_storage::feature_level::FeatureLevel;
use kelson_storage::testing::FaultyDisk;
use prost::Message;
use tower::Service;

use crate::meter::unmetered;

/// An encoded request.
pub struct Call {
    path: String,
    frame: Bytes,
}

impl Call {
    /// `method` is a service and a method, such as `KV/Put`.
    pub fn of(method: &str, request: &impl Message) -> Self {
        let mut frame = vec![0];
        frame.put_u32(request.encoded_len() as u32);
        frame.extend(request.encode_to_vec());
        Self { path: format!("/etcdserverpb.{method}"), frame: frame.into() }
    }

    pub fn bytes(&self) -> u64 {
        self.frame.len() as u64
    }
}

pub struct Member {
    root: testing::Call,
    router: Router,
    executor: Executor,
    _tasks: Tasks,
}

impl Member {
    /// Starts a member with auth enabled, whose volume always reports `space`.
    pub async fn start(space: DiskSpace) -> Self {
        let executor = Executor::simulated(SimProcess::with_scheduler(1, || Duration::ZERO, RequestsOnly));
        let environment = Environment {
            executor: executor.clone(),
            wal_segment_bytes: 4 << 20,
            ..Environment::real(Arc::new(Volume(FaultyDisk::new(), space)), Arc::new(NoPeers))
        };
        let config = NodeConfig {
            id: 1,
            cluster_id: 1,
            data_dir: "/member".into(),
            bootstrap: vec![BootstrapMember { id: 1, peer_urls: vec!["http://member:2380".into()] }],
            max_request_bytes: 16 << 20,
            ..NodeConfig::default()
        };
        let limits = Limits {
            max_request_bytes: config.max_request_bytes,
            max_txn_ops: 1_000_000,
            quota_backend_bytes: 0,
            compacts_near_quota: None,
            warning_unary_request_duration: Duration::from_secs(3600),
        };
        let node = Node::start(environment, config).await.unwrap();
        let options = WatchOptions::new(PROGRESS_INTERVAL_DEFAULT, limits.max_request_bytes);
        let (hub, watching) = WatchHub::start(node.clone(), options);
        let (leases, expiring) = LeaseKeeper::start(node.clone(), None);
        let tasks = executor.tasks();
        tasks.spawn(watching.map(Result::unwrap));
        tasks.spawn(expiring);
        let (member, _faults) = calls::member_with_certificate_auth(node, hub, leases, limits, 1);
        let member = Self {
            root: testing::Call::acting_for(member.clone(), Actor::named(ROOT)),
            router: Router::new(member),
            executor,
            _tasks: tasks,
        };
        while member.root.reader().feature_level() < FeatureLevel::MAX {
            member.root.node.next_space_decision().await;
        }
        let (user, role) = (ROOT.to_owned(), ROOT.to_owned());
        let root = [
            AuthChange::UserAdd { user: user.clone(), hash: None },
            AuthChange::UserGrantRole { user, role },
        ];
        member.change_auth(root).await;
        member.change_auth([AuthChange::Enable { token_key: None }]).await;
        member
    }

    /// Applies `commands` as root, in their order.
    pub async fn apply(&self, commands: impl IntoIterator<Item = Command>) {
        let proposals = commands.into_iter().map(|command| self.root.propose(command));
        for outcome in join_all(proposals).await {
            outcome.unwrap();
        }
    }

    pub async fn change_auth(&self, changes: impl IntoIterator<Item = AuthChange>) {
        self.apply(changes.into_iter().map(|change| Command::Auth(Box::new(change)))).await;
    }

    pub fn revision(&self) -> i64 {
        self.root.reader().revision().cast_signed()
    }

    pub fn logged_bytes(&self) -> u64 {
        self.root.node.metrics().wal_bytes.get()
    }

    /// Sends `call` as `user`, and reads the response without keeping it. Returns the response's size, or the
    /// message of its error.
    pub async fn call(&self, user: &str, call: &Call) -> Result<u64, String> {
        let request = http::Request::post(&call.path).header("content-type", "application/grpc");
        let mut request = request.body(Full::new(call.frame.clone())).unwrap();
        calls::present_certificate(&mut request, user);
        let answer = async {
            let (head, mut body) = self.router.clone().call(request).await.unwrap().into_parts();
            let (mut bytes, mut status) = (0, head.headers);
            while let Some(Ok(frame)) = body.frame().await {
                match frame.into_data() {
                    Ok(data) => bytes += bytes::Buf::remaining(&data) as u64,
                    Err(trailers) => status = trailers.into_trailers().unwrap_or_default(),
                }
            }
            match status["grpc-status"] == "0" {
                true => Ok(bytes),
                false => Err(status["grpc-message"].to_str().unwrap().to_owned()),
            }
        };
        self.executor.within(answer).await
    }

    /// Opens a stream of `user` with a watcher of each prefix.
    pub async fn watch(&self, user: &str, prefixes: impl IntoIterator<Item = String>) -> WatchResponses {
        let (requests, mut responses) = self.root.watch_hub.open_stream().split();
        for prefix in prefixes {
            let create = pb::WatchCreateRequest {
                range_end: format!("{prefix}~").into(),
                key: prefix.into(),
                ..Default::default()
            };
            requests.create_as(Some(Actor::named(user)), create).await.unwrap();
            let created = responses.next().await.unwrap();
            assert!(created.created && !created.canceled);
        }
        responses
    }

    /// Waits until all of the member's tasks are idle, because only then does the paused clock advance.
    pub async fn settle(&self) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Runs blocking work at once, and counts only that of requests. The threads of the WAL and of the database
/// work for many requests at a time, and their allocations would include the content of the disk.
struct RequestsOnly;

impl BlockingScheduler for RequestsOnly {
    fn run(&self, job: Job, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        match job {
            Job::WalStep | Job::DatabaseStep => unmetered(work),
            Job::DiskCall | Job::LongCall => work(),
        }
        Box::pin(async {})
    }
}

struct NoPeers;

impl Transport for NoPeers {
    fn connect<'a>(&'a self, _url: &'a str) -> BoxFuture<'a, io::Result<Halves>> {
        Box::pin(std::future::pending())
    }

    fn listen<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(std::future::pending())
    }
}

/// A disk in memory that reports a fixed space.
struct Volume(FaultyDisk, DiskSpace);

impl Disk for Volume {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(path, create)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.0.list(directory)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.0.create_directory(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        self.0.sync_directory(directory)
    }

    fn exists(&self, path: &Path) -> bool {
        self.0.exists(path)
    }

    fn space(&self, _path: &Path) -> io::Result<SpaceReport> {
        Ok(self.1.into())
    }
}
