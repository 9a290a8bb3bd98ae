//! Starts the layers that own files: the log, the state machine, and the records of incarnations and of
//! divergence.

use std::sync::Arc;

use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{Store, StoreReader};
use kelson_storage::wal::{Recovered, Wal};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::{Base, fault_of};
use crate::amnesia::{AmnesiaGuard, GuardParts};
use crate::config::NodeConfig;
use crate::environment::Environment;
use crate::log::{LogStorage, LogThread};
use crate::node::space::SpaceState;
use crate::pending::PendingProposals;
use crate::quarantine::Quarantine;
use crate::removal::RemovalRecord;
use crate::runtime::executor::Running;
use crate::space::holds::Holds;
use crate::state_machine::hashes::StateHashes;
use crate::state_machine::storage_thread::StorageThread;
use crate::state_machine::{Feeds, LeaseChange, StateMachine, StateMachineParts};
use crate::type_config::StoredMembership;

/// The running log.
pub(super) struct LogLayer {
    pub(super) log: LogStorage,
    pub(super) thread: LogThread,
    /// Number of this process lifetime, durable in the WAL.
    pub(super) incarnation: u64,
}

/// The handles of the state machine, which itself is owned by openraft.
pub(super) struct StateLayer {
    pub(super) reader: StoreReader,
    pub(super) storage: StorageThread,
    pub(super) space: Arc<SpaceState>,
    pub(super) holds: Arc<Holds>,
    pub(super) thread: Running,
    pub(super) pending: Arc<Mutex<PendingProposals>>,
    pub(super) applied: watch::Receiver<(Option<LogPosition>, u64)>,
    pub(super) revisions: watch::Receiver<u64>,
    pub(super) membership: watch::Receiver<Arc<StoredMembership>>,
    pub(super) lease_changes: mpsc::UnboundedReceiver<LeaseChange>,
    pub(super) hashes: Arc<StateHashes>,
}

/// Fails with [`Fault::Removed`] if an earlier run has learned of this member's removal, unless the member is
/// to become a cluster of its own.
pub(super) async fn refuse_removed(environment: &Environment, config: &NodeConfig) -> Result<(), Fault> {
    let record = RemovalRecord::of(environment.disk.clone(), &config.data_dir);
    let removal = environment.executor.blocking(move || record.read()).await;
    match removal.map_err(|blocked| fault_of(blocked, config))? {
        Some(_) if !config.force_new_cluster => Err(Fault::Removed),
        _ => Ok(()),
    }
}

/// Reads the verdict of an earlier state comparison, off the runtime.
pub(super) async fn open_quarantine(
    environment: &Environment,
    config: &NodeConfig,
) -> Result<Quarantine, Fault> {
    let (disk, data_dir) = (environment.disk.clone(), config.data_dir.clone());
    let executor = environment.executor.clone();
    let opening = environment.executor.blocking(move || Quarantine::open(disk, &data_dir, executor));
    opening.await.map_err(|blocked| fault_of(blocked, config))
}

/// Starts the log thread and makes this incarnation's number durable.
pub(super) async fn start_log(
    base: &Base,
    wal: Wal,
    recovered: &Recovered,
    incarnation: u64,
) -> Result<LogLayer, Fault> {
    let config = &base.config;
    let (log, thread) = LogStorage::start(
        config.id,
        wal,
        recovered,
        config.cache().log,
        base.fault.clone(),
        base.metrics.clone(),
        &base.environment.executor,
    )?;
    base.tasks.spawn(log.clone().wake_behind_followers());
    if let Err(source) = log.save_incarnation(incarnation).await {
        // The log thread reports the cause, such as a full disk, unless it has panicked.
        let cause = tokio::time::timeout(config.election_timeout, base.fault.wait()).await;
        return Err(cause.unwrap_or_else(|_| Fault::io("write", &config.log_directory(), source)));
    }
    Ok(LogLayer { log, thread, incarnation })
}

/// Reads the incarnation records and adds this incarnation to them.
pub(super) async fn open_amnesia_guard(
    base: &Base,
    log: &LogLayer,
    reader: StoreReader,
    restored: Option<LogPosition>,
    raised: Option<LogPosition>,
    term_before_restore: Option<u64>,
) -> Result<Arc<AmnesiaGuard>, Fault> {
    let Base { environment, config, .. } = base;
    let (incarnation, log) = (log.incarnation, log.log.clone());
    let parts = GuardParts {
        id: config.id,
        disk: environment.disk.clone(),
        data_dir: config.data_dir.clone(),
        restored,
        raised,
        term_before_restore,
        incarnation,
        progress: Box::new(move || log.progress()),
        store: Box::new(reader),
        joined: base.config.joined,
        is_forced: base.config.force_new_cluster,
        executor: environment.executor.clone(),
        fault: base.fault.clone(),
    };
    let opening = environment.executor.blocking(move || AmnesiaGuard::open(parts));
    opening.await.map(Arc::new).map_err(|blocked| fault_of(blocked, config))
}

/// Starts the storage thread and builds the state machine over `store`.
pub(super) fn start_state_machine(
    base: &Base,
    log: &LogLayer,
    store: Store,
) -> Result<(StateLayer, StateMachine), Fault> {
    let Base { environment, config, .. } = base;
    let reader = store.reader();
    let mut checkpointer = store.checkpointer();
    if store.opening().from_index_file {
        checkpointer.check_rows()?;
    }
    let (storage, thread) = StorageThread::start(
        checkpointer,
        store.applied(),
        base.fault.clone(),
        log.log.clone(),
        base.metrics.clone(),
        environment.index_files,
        &environment.executor,
    )?;
    let pending = Arc::new(Mutex::new(PendingProposals::new(config.id, log.incarnation)));
    let (applied_sender, applied) = watch::channel((store.applied(), reader.revision()));
    let (revision_sender, revisions) = watch::channel(reader.revision());
    let (membership_sender, membership) = watch::channel(Arc::default());
    let (lease_sender, lease_changes) = mpsc::unbounded_channel();
    let hashes = Arc::new(StateHashes::default());
    let state_machine = StateMachine::new(StateMachineParts {
        store,
        log: log.log.clone(),
        feeds: Feeds {
            pending: pending.clone(),
            applied: applied_sender,
            revisions: revision_sender,
            membership: membership_sender,
            leases: lease_sender,
            hashes: hashes.clone(),
        },
        storage: storage.clone(),
        environment: environment.clone(),
        database: config.database(),
        cache: config.cache(),
        fault: base.fault.clone(),
        warning_apply_duration: config.warning_apply_duration,
        metrics: base.metrics.clone(),
    })?;
    let layer = StateLayer {
        space: Arc::default(),
        holds: Arc::new(Holds::new(reader.clone())),
        reader,
        storage,
        thread,
        pending,
        applied,
        revisions,
        membership,
        lease_changes,
        hashes,
    };
    Ok((layer, state_machine))
}
