//! From a data directory to a running node.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use kelson_storage::snapshot;
use kelson_storage::snapshot::ImageWriter;
use kelson_storage::store::{Opening, Store, StoreOptions, StoreReader};
use kelson_storage::tables::Tables;
use kelson_storage::wal::{Recovered, Wal, WalOptions};
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::{Config, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::consistency::{Agreement, StateHashes};
use super::gossip::Gossip;
use super::purge::{Retention, purge_log};
use super::{Inner, NodeConfig, Raft, Threads};
use crate::amnesia::{AmnesiaGuard, GuardParts};
use crate::codec::decode_membership;
use crate::election::heartbeat::send_heartbeats;
use crate::election::leadership::{Leadership, LeadershipHistory, watch_leadership};
use crate::election::timer::{Campaign, LeaderSigns};
use crate::election::vote_lease::VoteLease;
use crate::environment::Environment;
use crate::forward::{ToLeader, ToLeaderParts, Watched};
use crate::leader::batcher::Sequencer;
use crate::leader::read_index::{LeaderReads, MembershipNow};
use crate::log::LogStorage;
use crate::metrics::Meters;
use crate::network::connection::Identity;
use crate::network::transport::{Listener, Transport};
use crate::peer_service::PeerService;
use crate::pending::Outbox;
use crate::replication::Network;
use crate::replication::waiting_peers::Askers;
use crate::runtime::executor::{Blocked, Tasks};
use crate::runtime::fault::FaultSignal;
use crate::state_machine::snapshot::Images;
use crate::state_machine::storage_thread::StorageThread;
use crate::state_machine::{Feeds, StateMachine, StateMachineParts};
use crate::type_config::{PeerNode, TypeConfig};

/// Bound on dialling a peer, beyond the election timeout. Source: etcd's peer dial timeout.
const DIAL_EXTRA: Duration = Duration::from_secs(1);

/// What was found in, or made in, the data directory.
struct Opened {
    wal: Wal,
    recovered: Recovered,
    store: Store,
    is_new: bool,
}

pub(crate) async fn start(environment: Environment, config: NodeConfig) -> Result<Inner, Fault> {
    let executor = environment.executor.clone();
    let transport = environment.transport.clone();
    // Ports first: a port in use must not leave half a data directory behind.
    let listeners = listen(&config, transport.as_ref()).await?;
    let opened = {
        let (environment, settings) = (environment.clone(), config.clone());
        let opening = executor.blocking(move || open(environment, &settings));
        opening.await.map_err(|blocked| fault_of(blocked, &config))?
    };
    let Opened {
        wal,
        recovered,
        store,
        is_new,
    } = opened;

    let fault = FaultSignal::default();
    let meters = Arc::new(Meters::default());
    let tasks = executor.tasks();
    let (log, log_thread) = LogStorage::start(
        config.id,
        wal,
        &recovered,
        config.cache().log,
        fault.clone(),
        meters.clone(),
        &executor,
    )?;
    tasks.spawn(log.clone().wake_behind_followers());
    let incarnation = recovered.incarnation + 1;
    log.save_incarnation(incarnation)
        .await
        .map_err(|source| Fault::io("write", &config.log_directory(), source))?;

    let reader = store.reader();
    let amnesia = open_amnesia_guard(&environment, &config, incarnation, &log, &reader, &fault).await?;
    let mut checkpointer = store.checkpointer();
    if store.opening().from_index_file {
        checkpointer.check_rows()?;
    }
    let (storage, storage_thread) = StorageThread::start(
        checkpointer,
        store.applied(),
        fault.clone(),
        log.clone(),
        meters.clone(),
        environment.index_files,
        &executor,
    )?;
    let outbox = Arc::new(Mutex::new(Outbox::new(config.id, incarnation)));
    let (applied_sender, applied) = watch::channel((store.applied(), reader.revision()));
    let (lease_sender, lease_changes) = mpsc::unbounded_channel();
    let hashes = Arc::new(StateHashes::default());
    let state_machine = StateMachine::new(StateMachineParts {
        store,
        log: log.clone(),
        feeds: Feeds {
            outbox: outbox.clone(),
            applied: applied_sender,
            leases: lease_sender,
            hashes: hashes.clone(),
        },
        storage: storage.clone(),
        environment: environment.clone(),
        database: config.database(),
        cache: config.cache(),
        fault: fault.clone(),
        warning_apply_duration: config.warning_apply_duration,
        meters: meters.clone(),
    })?;

    let identity = Arc::new(Identity {
        cluster_id: config.cluster_id,
        id: config.id,
        transport,
        meters: meters.clone(),
        amnesia: amnesia.clone(),
        redial_after: config.election_timeout / 2,
        dial_timeout: 3 * config.election_timeout + DIAL_EXTRA,
        hello_timeout: config.election_timeout + DIAL_EXTRA,
        // Just below openraft's deadline, so that the first request that it gives up also ends the connection.
        silence_timeout: config.election_timeout * 95 / 100,
        reply_timeout: 3 * config.election_timeout,
    });
    let image_reader = reader.clone();
    let images = Images::new(
        storage.clone(),
        executor.clone(),
        Arc::new(move || ImageWriter::new(&image_reader.tables())),
    );
    let signs = Arc::new(LeaderSigns::default());
    let askers = Arc::<Askers>::default();
    let standing = log.standing();
    // The network needs the read rounds, and openraft needs the network before it can report a membership.
    let server_metrics = Arc::<OnceLock<ServerMetrics>>::default();
    let membership = membership_of(server_metrics.clone());
    let leader_reads = Arc::new(LeaderReads::new(
        config.id,
        standing.clone(),
        membership.clone(),
        2 * config.election_timeout,
    ));
    let network = Network {
        identity: identity.clone(),
        images,
        acknowledged: Arc::default(),
        askers: askers.clone(),
        questions: Arc::default(),
        signs: signs.clone(),
        standing: standing.clone(),
        outbox: outbox.clone(),
        reads: leader_reads.clone(),
    };
    let log_to_purge = log.clone();
    let raft = Raft::new(
        config.id,
        Arc::new(raft_config(&config)?),
        network,
        log,
        state_machine,
    )
    .await
    .map_err(|error| unusable(&config.data_dir, format!("consensus did not start: {error}")))?;
    server_metrics.get_or_init(|| raft.server_metrics());
    if is_new {
        initialize(&raft, &config).await?;
    }

    let sequencer = Arc::new(Sequencer::new());
    let leader_service = Arc::new(Mutex::new(None));
    let history = Arc::new(Mutex::new(LeadershipHistory::default()));
    let (leadership_sender, leadership) = watch::channel(Leadership::default());
    let to_leader = Arc::new(ToLeader::new(ToLeaderParts {
        outbox: outbox.clone(),
        standing: standing.clone(),
        identity: identity.clone(),
        sequencer: sequencer.clone(),
        leader_reads: leader_reads.clone(),
        leader_service: leader_service.clone(),
        request_timeout: config.request_timeout(),
        election_timeout: config.election_timeout,
    }));
    let agreement = Agreement {
        raft: raft.clone(),
        identity: identity.clone(),
        hashes: hashes.clone(),
        fault: fault.clone(),
        data_dir: config.data_dir.clone(),
    };
    let gossip = Gossip {
        identity: identity.clone(),
        membership: membership.clone(),
        election_timeout: config.election_timeout,
    };
    let service = Arc::new(PeerService {
        identity,
        raft: raft.clone(),
        sequencer: sequencer.clone(),
        reads: leader_reads.clone(),
        askers,
        leader_service: leader_service.clone(),
        disk: environment.disk,
        executor: executor.clone(),
        snapshot_directory: parent(&config.database()).to_owned(),
        signs: signs.clone(),
        vote_lease: VoteLease {
            id: config.id,
            raft: raft.clone(),
            signs: signs.clone(),
            standing: standing.clone(),
            election_timeout: config.election_timeout,
        },
        hashes: hashes.clone(),
    });

    tracing::info!(incarnation, "serving peer traffic");
    for listener in listeners {
        tasks.spawn(service.clone().listen(listener, tasks.clone()));
    }
    spawn_loops(&tasks, &raft, &sequencer, &leader_reads);
    tasks.spawn(watch_leadership(
        raft.clone(),
        signs.clone(),
        history.clone(),
        leadership_sender,
        config.election_timeout,
    ));
    let campaign = Campaign {
        raft: raft.clone(),
        signs,
        standing,
        election_timeout: config.election_timeout,
        pre_vote: config.pre_vote,
        seed: executor.random(),
    };
    tasks.spawn(campaign.run(amnesia.admitted()));
    tasks.spawn(amnesia.run());
    tasks.spawn(gossip.run());
    tasks.spawn(send_heartbeats(raft.clone(), config.heartbeat));
    tasks.spawn(purge_log(
        raft.clone(),
        log_to_purge,
        storage.durable(),
        Retention {
            snapshot_count: config.snapshot_count,
            catchup_entries: config.snapshot_catchup_entries,
            files_max: config.max_wals,
        },
    ));
    tasks.spawn(agreement.run());
    tasks.spawn(watch_core(raft.clone(), fault.clone(), config.data_dir.clone()));
    let watched = Watched {
        leadership: leadership.clone(),
        history: history.clone(),
        applied: applied.clone(),
        membership,
    };
    let route = to_leader.clone();
    tasks.spawn(async move { route.run(watched).await });
    let leader_changes = derive(&tasks, leadership.clone(), |now| (now.leader, now.term));
    let applied_revisions = derive(&tasks, applied.clone(), |now| now.1);

    Ok(Inner {
        config,
        raft,
        meters,
        reader,
        outbox,
        to_leader,
        leader_reads,
        leadership,
        history,
        leader_changes,
        applied,
        applied_revisions,
        lease_changes: Mutex::new(Some(lease_changes)),
        leader_service,
        fault,
        tasks,
        storage,
        threads: Mutex::new(Some(Threads {
            log: log_thread,
            storage: storage_thread,
        })),
        stopping: AtomicBool::new(false),
    })
}

async fn open_amnesia_guard(
    environment: &Environment,
    config: &NodeConfig,
    incarnation: u64,
    log: &LogStorage,
    reader: &StoreReader,
    fault: &FaultSignal,
) -> Result<Arc<AmnesiaGuard>, Fault> {
    let (log, reader) = (log.clone(), reader.clone());
    let parts = GuardParts {
        id: config.id,
        disk: environment.disk.clone(),
        path: config.data_dir.join("member").join("incarnations"),
        incarnation,
        progress: Box::new(move || log.progress()),
        has_published: Box::new(move |id| {
            let members = reader.members();
            members
                .iter()
                .any(|member| member.id == id && !member.name.is_empty())
        }),
        executor: environment.executor.clone(),
        fault: fault.clone(),
    };
    let opening = environment.executor.blocking(move || AmnesiaGuard::open(parts));
    opening
        .await
        .map(Arc::new)
        .map_err(|blocked| fault_of(blocked, config))
}

fn fault_of(blocked: Blocked, config: &NodeConfig) -> Fault {
    match blocked {
        Blocked::Fault(fault) => fault,
        Blocked::Interrupted(_) => unusable(&config.data_dir, format!("opening: {blocked}")),
    }
}

type ServerMetrics = WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

/// Returns a function that reads the effective membership, which is empty until `metrics` is set.
fn membership_of(metrics: Arc<OnceLock<ServerMetrics>>) -> MembershipNow {
    Arc::new(move || {
        let metrics = metrics.get();
        metrics.map_or_else(Arc::default, |metrics| {
            metrics.borrow_watched().membership_config.clone()
        })
    })
}

async fn listen(config: &NodeConfig, transport: &dyn Transport) -> Result<Vec<Box<dyn Listener>>, Fault> {
    let mut listeners = Vec::new();
    for address in &config.listen_peer {
        let listener = transport
            .listen(address)
            .await
            .map_err(|source| Fault::io("listen tcp", Path::new(address), source))?;
        listeners.push(listener);
    }
    Ok(listeners)
}

/// Opens what is there, or makes it when nothing is. Half of it is refused: a log without its database, or a database
/// without its log, would come back as a member that forgot what it promised.
fn open(environment: Environment, config: &NodeConfig) -> Result<Opened, Fault> {
    let disk = environment.disk;
    let database = config.database();
    let log_directory = config.log_directory();
    let snapshots = parent(&database);
    for directory in [snapshots, &log_directory] {
        disk.create_directory(directory)
            .map_err(|source| Fault::io("create directory", directory, source))?;
    }
    snapshot::remove_leftovers(disk.as_ref(), snapshots)?;
    // A received database may have got its name without a sync. What follows relies on it. Simulation seed 832761: the log was
    // purged for it, and the power went.
    disk.sync_directory(snapshots)
        .map_err(|source| Fault::io("sync directory", snapshots, source))?;
    let has_database = Tables::try_exists(disk.as_ref(), &database)?;
    let has_log = Wal::try_exists(disk.as_ref(), &log_directory)?;
    let store_options = StoreOptions {
        database: database.clone(),
        cache: config.cache(),
    };
    if has_log && !has_database {
        return Err(unusable(
            &database,
            "database file of the backend is missing; restore it, or remove this member and add it again"
                .to_owned(),
        ));
    }
    let began = Instant::now();
    let store = Store::open(disk.clone(), store_options)?;
    tell_opening(store.opening(), began.elapsed());
    check_owner(&store, config)?;
    if !has_log && store.applied().is_some() {
        return Err(unusable(
            &log_directory,
            "the log is missing although the database has been used; restore it, or remove this member and add it again"
                .to_owned(),
        ));
    }
    let options = WalOptions {
        directory: log_directory.clone(),
        cluster_id: config.cluster_id,
        member_id: config.id,
        segment_bytes: environment.wal_segment_bytes,
    };
    let (mut wal, mut recovered) = Wal::open(disk, options, !has_log)?;
    if let Some(upto) = store.applied()
        && recovered.last < Some(upto)
        && (recovered.committed == Some(upto) || has_all_it_held(&recovered, &store))
    {
        follow(&mut wal, &mut recovered, upto)?;
    }
    if recovered.last < store.applied() {
        return Err(unusable(
            &log_directory,
            format!(
                "the log ends at {:?}, before what the database holds ({:?}): its newest segments are missing",
                recovered.last,
                store.applied()
            ),
        ));
    }
    if let Some((path, offset, bytes)) = &recovered.tail_cut {
        tracing::warn!(path = %path.display(), offset, bytes, "cut a torn tail that was never acknowledged");
    }
    if recovered.last > store.applied() {
        kelson_storage::reached!("start_replays_entries");
    }
    let is_new = recovered.last.is_none() && recovered.vote.is_none() && store.applied().is_none();
    Ok(Opened {
        wal,
        recovered,
        store,
        is_new,
    })
}

fn tell_opening(opening: &Opening, took: Duration) {
    let Opening {
        from_index_file,
        unfit,
        rows,
        keys,
    } = opening;
    if let Some(why) = unfit {
        tracing::warn!(why, "did not use the index file, and read all rows instead");
    }
    tracing::info!(keys, rows, from_index_file, ?took, "opened the database");
}

/// Whether the log still has all that was on disk when the database was written. The others may have committed what
/// this member had not synced, and so never acknowledged: it is applied, and durable in the database first when the
/// power goes at that moment.
fn has_all_it_held(recovered: &Recovered, store: &Store) -> bool {
    recovered.last.map_or(0, |last| last.index) >= store.log_end()
}

/// Lets a log that ends before the database go on after it. What the log holds is below that state, or was never
/// committed. Either a snapshot had replaced the database and the log had only heard of its coming, or see
/// [`has_all_it_held`].
fn follow(wal: &mut Wal, recovered: &mut Recovered, upto: LogPosition) -> Result<(), Fault> {
    tracing::info!(end = ?recovered.last, state = ?upto, "the log ends before the database, and goes on after it");
    wal.truncate_after(recovered.purged)?;
    wal.purge(upto)?;
    wal.flush(true)?;
    recovered.purged = Some(upto);
    recovered.last = Some(upto);
    Ok(())
}

/// The log names its cluster and its member; the database tells by the members that it knows.
fn check_owner(store: &Store, config: &NodeConfig) -> Result<(), Fault> {
    let database = config.database();
    let Some((_, encoded)) = store.membership() else {
        return Ok(());
    };
    let membership = decode_membership(encoded)
        .map_err(|error| Fault::damaged(&database, 0, format!("membership: {error}")))?;
    if membership.get_node(&config.id).is_some() {
        return Ok(());
    }
    let members: Vec<String> = membership.nodes().map(|(id, _)| format!("{id:x}")).collect();
    Err(unusable(
        &database,
        format!(
            "the database belongs to a cluster of members {}, and this is member {:x}; restore the member's own, or \
             start with an empty data directory",
            members.join(", "),
            config.id
        ),
    ))
}

fn raft_config(config: &NodeConfig) -> Result<Config, Fault> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    // `campaign` decides when to campaign, and `vote_lease` when to refuse a vote.
    let lease = millis(config.election_timeout).max(4);
    let raft = Config {
        cluster_name: format!("{:x}", config.cluster_id),
        // Not when heartbeats are sent, which `heartbeat` says, but how long their answers may take.
        heartbeat_interval: lease - 2,
        enable_elect: false,
        // The deadline of a vote request, the voter's fsync included, and the age of a quorum acknowledgement beyond
        // which the leader refuses writes.
        election_timeout_min: lease - 1,
        election_timeout_max: lease,
        // Checkpoints are the storage thread's; this crate tells openraft of them and purges (reliability R7).
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: u64::MAX,
        enable_pre_vote: Some(config.pre_vote),
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        backoff: "50ms 100ms ..200ms".to_owned(),
        ..Config::default()
    };
    raft.validate()
        .map_err(|error| unusable(&config.data_dir, format!("consensus settings: {error}")))
}

async fn initialize(raft: &Raft, config: &NodeConfig) -> Result<(), Fault> {
    let members: BTreeMap<u64, PeerNode> = config
        .bootstrap
        .iter()
        .map(|member| {
            (
                member.id,
                PeerNode {
                    urls: member.peer_urls.clone(),
                },
            )
        })
        .collect();
    raft.initialize(members)
        .await
        .map_err(|error| unusable(&config.data_dir, format!("cannot bootstrap the cluster: {error}")))
}

fn spawn_loops(tasks: &Tasks, raft: &Raft, sequencer: &Arc<Sequencer>, reads: &Arc<LeaderReads>) {
    let (raft_, sequencer) = (raft.clone(), sequencer.clone());
    tasks.spawn(async move { sequencer.run(&raft_).await });
    let (raft_, reads) = (raft.clone(), reads.clone());
    tasks.spawn(async move { reads.run(&raft_).await });
}

/// A dead core is a fault: a member without one must not linger (reliability P16).
async fn watch_core(raft: Raft, fault: FaultSignal, data_dir: std::path::PathBuf) {
    let mut metrics = raft.metrics();
    loop {
        let state = metrics.borrow_and_update().running_state.clone();
        if let Err(fatal) = state {
            fault.raise(unusable(&data_dir, format!("consensus has stopped: {fatal}")));
            return;
        }
        if metrics.changed().await.is_err() {
            fault.raise(unusable(&data_dir, "consensus has stopped".to_owned()));
            return;
        }
    }
}

/// A watch channel that shows a part of another and wakes only when that part changes.
fn derive<T, U>(
    tasks: &Tasks,
    mut from: watch::Receiver<T>,
    part: impl Fn(&T) -> U + Send + 'static,
) -> watch::Receiver<U>
where
    T: Send + Sync + 'static,
    U: PartialEq + Send + Sync + 'static,
{
    let (sender, receiver) = watch::channel(part(&from.borrow_and_update()));
    tasks.spawn(async move {
        while from.changed().await.is_ok() {
            let now = part(&from.borrow_and_update());
            sender.send_if_modified(|before| {
                let changed = *before != now;
                *before = now;
                changed
            });
        }
    });
    receiver
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("."))
}

fn unusable(path: &Path, what: String) -> Fault {
    Fault::Unusable {
        path: path.to_owned(),
        what,
    }
}
