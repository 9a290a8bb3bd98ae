//! The public API of `kelson-raft` in release 0.1.0.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kelson_raft::environment::{Environment, IndexFilePolicy, Observer};
use kelson_raft::executor::{Executor, Tasks};
use kelson_raft::fault::FaultSignal;
use kelson_raft::life::Life;
use kelson_raft::meters::{ApplyMeters, Counter, Gauge, Histogram, Meters, PeerMeters};
use kelson_raft::network::transport::{Listener, Reader, TcpTransport, Transport, Writer};
use kelson_raft::node::{
    AskLeaderError, BootstrapMember, LeaderService, LeaseChange, Node, NodeConfig, NodeStatus, ProposeError,
    ReadIndexError, TransferError,
};
use kelson_raft::offline::{Content, Entry, Log};
use kelson_raft::testing;
use kelson_storage::applied::Outcome;
use kelson_storage::command::{Command, Proposal};
use kelson_storage::disk::Disk;
use kelson_storage::error::Fault;
use kelson_storage::limits::CacheBudget;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{Store, StoreReader};

use crate::released_api::any;

async fn crate_root() {
    use kelson_raft::{
        environment as _, executor as _, fault as _, life as _, meters as _, network as _, node as _,
        offline as _,
    };
}

async fn environment() {
    let _: &Arc<dyn Disk> = &any::<Environment>().disk;
    let _: &Arc<dyn Transport> = &any::<Environment>().transport;
    let _: &Executor = &any::<Environment>().executor;
    let _: &Option<Arc<dyn Observer>> = &any::<Environment>().observer;
    let _: &u64 = &any::<Environment>().wal_segment_bytes;
    let _: &IndexFilePolicy = &any::<Environment>().index_files;
    let _: Environment = Environment::real(any::<&NodeConfig>());
    let _: &u64 = &any::<IndexFilePolicy>().from_rows;
    let _: &Duration = &any::<IndexFilePolicy>().every;
    async fn observer<S: Observer>() {
        let _: () = <S as Observer>::applied(any::<&S>(), any::<LogPosition>(), any::<u64>());
    }
}

async fn executor() {
    async fn within<F>()
    where
        F: Future + Send,
        F::Output: Send,
    {
        let _: F::Output = Executor::within::<F>(any::<&Executor>(), any::<F>()).await;
    }
    let _: Executor = Executor::simulated(any::<Arc<Life>>());
    let _: Tasks = Executor::tasks(any::<&Executor>());
    async fn spawn<A0: Future<Output = ()> + Send + 'static>() {
        let _: tokio::task::AbortHandle = Tasks::spawn(any::<&Tasks>(), any::<A0>());
    }
    let _: () = Tasks::abort_all(any::<&Tasks>());
}

async fn fault() {
    let _: () = FaultSignal::raise(any::<&FaultSignal>(), any::<Fault>());
    let _: Fault = FaultSignal::wait(any::<&FaultSignal>()).await;
}

async fn life() {
    async fn new<A0: Fn() -> Duration + Send + Sync + 'static>() {
        let _: Arc<Life> = Life::new(any::<u64>(), any::<A0>());
    }
    let _: () = Life::end(any::<&Life>());
    let _: () = Life::stop(any::<&Life>());
    let _: () = Life::go_on(any::<&Life>());
}

async fn meters() {
    let _: (&'static str, bool, &Histogram) = ApplyMeters::labelled(any::<&ApplyMeters>()).next().unwrap();
    let _: () = Counter::add(any::<&Counter>(), any::<u64>());
    let _: u64 = Counter::get(any::<&Counter>());
    let _: i64 = Gauge::add(any::<&Gauge>(), any::<i64>());
    let _: i64 = Gauge::get(any::<&Gauge>());
    let _: Histogram = Histogram::doubling(any::<Duration>(), any::<u32>());
    let _: Histogram = Histogram::with_bounds(any::<Vec<Duration>>());
    let _: () = Histogram::observe(any::<&Histogram>(), any::<Duration>());
    let _: () = Histogram::observe_times(any::<&Histogram>(), any::<Duration>(), any::<u64>());
    let _: (Vec<(Duration, u64)>, u64) = Histogram::cumulative(any::<&Histogram>());
    let _: Duration = Histogram::sum(any::<&Histogram>());
    let _: &Histogram = &any::<Meters>().wal_write;
    let _: &Histogram = &any::<Meters>().wal_fsync;
    let _: &ApplyMeters = &any::<Meters>().apply;
    let _: &Histogram = &any::<Meters>().database_save;
    let _: &Histogram = &any::<Meters>().database_fsync;
    let _: &Histogram = &any::<Meters>().backend_commit;
    let _: &Histogram = &any::<Meters>().checkpoint;
    let _: &Counter = &any::<Meters>().proposals_failed;
    let _: &Counter = &any::<Meters>().slow_applies;
    let _: &Counter = &any::<Meters>().read_indexes_failed;
    let _: &Counter = &any::<Meters>().slow_read_indexes;
    let _: &Counter = &any::<Meters>().wal_bytes;
    let _: &Gauge = &any::<Meters>().snapshots_applying;
    let _: Arc<PeerMeters> = Meters::peer(any::<&Meters>(), any::<u64>());
    let _: &Counter = &any::<PeerMeters>().sent_bytes;
    let _: &Counter = &any::<PeerMeters>().received_bytes;
    let _: &Counter = &any::<PeerMeters>().receive_failures;
    let _: &Counter = &any::<PeerMeters>().send_failures;
    let _: &Counter = &any::<PeerMeters>().heartbeat_failures;
    let _: &Histogram = &any::<PeerMeters>().round_trip;
    let _: &Gauge = &any::<PeerMeters>().links;
    let _: &Counter = &any::<PeerMeters>().disconnections;
    let _: &Histogram = &any::<PeerMeters>().snapshots_sent;
    let _: &Counter = &any::<PeerMeters>().snapshot_failures;
    let _: &Gauge = &any::<PeerMeters>().snapshots_on_the_way;
    let _: &Histogram = &any::<PeerMeters>().snapshots_received;
    let _: &Counter = &any::<PeerMeters>().snapshot_receive_failures;
    let _: &Gauge = &any::<PeerMeters>().snapshots_arriving;
}

async fn network() {
    use kelson_raft::network::transport as _;
}

async fn network_transport() {
    async fn listener<S: Listener>() {
        let _: BoxFuture<'_, std::io::Result<(Reader, Writer)>> = <S as Listener>::accept(any::<&mut S>());
    }
    let _: Reader = any::<Box<dyn tokio::io::AsyncRead + Send + Sync + Unpin>>();
    async fn transport<S: Transport>() {
        let _: BoxFuture<'_, std::io::Result<(Reader, Writer)>> =
            <S as Transport>::connect(any::<&S>(), any::<&str>());
        let _: BoxFuture<'_, std::io::Result<Box<dyn Listener>>> =
            <S as Transport>::listen(any::<&S>(), any::<&str>());
    }
    let _: Writer = any::<Box<dyn tokio::io::AsyncWrite + Send + Sync + Unpin>>();
}

async fn node() {
    let _ = AskLeaderError::NoLeader;
    let _ = AskLeaderError::Refused(any::<String>());
    let _ = AskLeaderError::Stopped;
    let _: &u64 = &any::<BootstrapMember>().id;
    let _: &Vec<String> = &any::<BootstrapMember>().peer_urls;
    async fn leader_service<S: LeaderService>() {
        let _: BoxFuture<'static, Result<Bytes, String>> =
            <S as LeaderService>::answer(any::<&S>(), any::<Bytes>());
    }
    let _ = LeaseChange::Granted {
        id: any::<i64>(),
        ttl: any::<i64>(),
    };
    let _ = LeaseChange::Revoked { id: any::<i64>() };
    let _ = LeaseChange::Reset;
    let _: Result<Node, Fault> = Node::start(any::<NodeConfig>()).await;
    let _: Result<Node, Fault> = Node::start_in(any::<Environment>(), any::<NodeConfig>()).await;
    let _: u64 = Node::id(any::<&Node>());
    let _: u64 = Node::cluster_id(any::<&Node>());
    let _: Result<Outcome, ProposeError> = Node::propose(any::<&Node>(), any::<Command>()).await;
    let _: usize = Node::proposals_pending(any::<&Node>());
    let _: Result<(), ReadIndexError> = Node::read_index(any::<&Node>()).await;
    let _: &StoreReader = Node::reader(any::<&Node>());
    let _: NodeStatus = Node::status(any::<&Node>());
    let _: &Meters = Node::meters(any::<&Node>());
    let _: Vec<(u64, Arc<PeerMeters>)> = Node::peer_meters(any::<&Node>());
    let _: tokio::sync::watch::Receiver<(u64, u64)> = Node::leader_changes(any::<&Node>());
    let _: tokio::sync::watch::Receiver<u64> = Node::applied_revisions(any::<&Node>());
    let _: tokio::sync::mpsc::UnboundedReceiver<LeaseChange> = Node::lease_changes(any::<&Node>());
    let _: Option<u64> = Node::confirm_leadership(any::<&Node>()).await;
    let _: () = Node::serve_leader(any::<&Node>(), any::<Arc<dyn LeaderService>>());
    let _: Result<Bytes, AskLeaderError> = Node::ask_leader(any::<&Node>(), any::<Bytes>()).await;
    let _: Result<(), TransferError> = Node::transfer_leader(any::<&Node>(), any::<u64>()).await;
    let _: Duration = Node::request_timeout(any::<&Node>());
    let _: Duration = Node::election_timeout(any::<&Node>());
    let _: Fault = Node::fault(any::<&Node>()).await;
    let _: () = Node::shutdown(any::<&Node>()).await;
    let _: () = Node::hand_over(any::<&Node>()).await;
    let _: &u64 = &any::<NodeConfig>().id;
    let _: &u64 = &any::<NodeConfig>().cluster_id;
    let _: &PathBuf = &any::<NodeConfig>().data_dir;
    let _: &Option<PathBuf> = &any::<NodeConfig>().wal_dir;
    let _: &Vec<BootstrapMember> = &any::<NodeConfig>().bootstrap;
    let _: &Vec<String> = &any::<NodeConfig>().listen_peer;
    let _: &Duration = &any::<NodeConfig>().heartbeat;
    let _: &Duration = &any::<NodeConfig>().election_timeout;
    let _: &u64 = &any::<NodeConfig>().snapshot_count;
    let _: &u64 = &any::<NodeConfig>().snapshot_catchup_entries;
    let _: &u64 = &any::<NodeConfig>().max_wals;
    let _: &u64 = &any::<NodeConfig>().cache_bytes;
    let _: &usize = &any::<NodeConfig>().max_request_bytes;
    let _: &bool = &any::<NodeConfig>().pre_vote;
    let _: &Duration = &any::<NodeConfig>().warning_apply_duration;
    let _: &bool = &any::<NodeConfig>().unsafe_no_fsync;
    let _: CacheBudget = NodeConfig::cache(any::<&NodeConfig>());
    let _: PathBuf = NodeConfig::database(any::<&NodeConfig>());
    let _: PathBuf = NodeConfig::log_directory(any::<&NodeConfig>());
    let _: Duration = NodeConfig::request_timeout(any::<&NodeConfig>());
    let _: &u64 = &any::<NodeStatus>().id;
    let _: &u64 = &any::<NodeStatus>().leader;
    let _: &u64 = &any::<NodeStatus>().term;
    let _: &u64 = &any::<NodeStatus>().committed;
    let _: &u64 = &any::<NodeStatus>().applied;
    let _: &bool = &any::<NodeStatus>().is_learner;
    let _: &u64 = &any::<NodeStatus>().leader_changes;
    let _: bool = NodeStatus::is_leader(any::<&NodeStatus>());
    let _ = ProposeError::TooLarge;
    let _ = ProposeError::TooManyRequests;
    let _ = ProposeError::NoLeader;
    let _ = ProposeError::Timeout;
    let _ = ProposeError::TimeoutLeaderFailed;
    let _ = ProposeError::TimeoutConnectionLost;
    let _ = ProposeError::Stopped;
    let _ = ReadIndexError::Timeout;
    let _ = ReadIndexError::LeaderChanged;
    let _ = ReadIndexError::Stopped;
    let _ = TransferError::NotLeader;
    let _ = TransferError::BadTransferee;
    let _ = TransferError::Timeout;
}

async fn offline() {
    let _ = Content::Blank;
    let _ = Content::Commands(any::<Vec<Proposal>>());
    let _ = Content::Membership {
        voters: any::<Vec<Vec<u64>>>(),
        peers: any::<Vec<(u64, Vec<String>)>>(),
    };
    let _: &LogPosition = &any::<Entry>().position;
    let _: &Content = &any::<Entry>().content;
    let _: &u32 = &any::<Entry>().crc;
    async fn for_each<A0: FnMut(Entry) -> Result<bool, Fault>>() {
        let _: Result<(), Fault> = Log::for_each(any::<&Log>(), any::<u64>(), any::<u64>(), any::<A0>());
    }
    let _: Result<Log, Fault> = Log::open(any::<Arc<dyn Disk>>(), any::<&Path>(), any::<u64>(), any::<u64>());
    let _: u64 = Log::first(any::<&Log>());
    let _: Option<LogPosition> = Log::last(any::<&Log>());
    let _: Option<LogPosition> = Log::committed(any::<&Log>());
    let _: Result<Option<(u64, u64)>, Fault> = Log::vote(any::<&Log>());
    let _: Option<&(PathBuf, u64, u64)> = Log::torn_tail(any::<&Log>());
    let _: Result<(Store, Option<LogPosition>), Fault> = Log::replay(
        any::<&Log>(),
        any::<Arc<dyn Disk>>(),
        any::<&Path>(),
        any::<u64>(),
    );
}

async fn testing() {
    let _: () = testing::read_frames(any::<&[u8]>());
    let _: () = testing::read_message(any::<u8>(), any::<&[u8]>());
}
