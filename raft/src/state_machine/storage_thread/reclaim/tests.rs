//! A real storage thread as a simulated task. The clock is paused, so elapsed time counts the thread's pauses
//! and nothing else.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kelson_storage::background::{BATCH_PAUSE, IndexFilePolicy, STEP_PAUSE};
use kelson_storage::command::codec::encode_batch;
use kelson_storage::command::{Command, CommandId, DeleteRange, Proposal, Put, Range};
use kelson_storage::disk::Disk;
use kelson_storage::limits::{COMPACTION_ROWS_PER_BATCH, CacheBudget};
use kelson_storage::mvcc::range::SortLimits;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{StepEvent, Store, StoreOptions};
use kelson_storage::testing::FaultyDisk;
use kelson_storage::wal::{Wal, WalOptions};
use tokio::time::{Instant, sleep, timeout};

use super::super::StorageThread;
use crate::log::LogStorage;
use crate::runtime::executor::Executor;
use crate::runtime::fault::FaultSignal;
use crate::runtime::sim_process::SimProcess;

const DATABASE: &str = "/d/db";
/// Delete batches that compacting the whole history takes.
const BATCHES: u32 = 30;
const ROWS: u64 = BATCHES as u64 * COMPACTION_ROWS_PER_BATCH as u64;
const MINUTE: Duration = Duration::from_secs(60);

/// A store whose history is [`ROWS`] versions of one key, and its storage thread.
struct Fixture {
    disk: FaultyDisk,
    store: Store,
    log: LogStorage,
    thread: StorageThread,
    commands: u64,
}

impl Fixture {
    async fn new() -> Self {
        let disk = FaultyDisk::new();
        disk.create_directory(Path::new("/d")).unwrap();
        let options = StoreOptions { database: DATABASE.into(), cache: CacheBudget::default() };
        let store = Store::open(Arc::new(disk.clone()), options).unwrap();
        let options =
            WalOptions { directory: "/d/wal".into(), cluster_id: 1, member_id: 1, segment_bytes: 1 << 20 };
        let (wal, recovered) = Wal::open(Arc::new(disk.clone()), options, true).unwrap();
        let executor = Executor::simulated(SimProcess::new(0, || Duration::ZERO));
        let fault = FaultSignal::default();
        let (log, _) =
            LogStorage::start(1, wal, &recovered, 0, fault.clone(), Arc::default(), &executor).unwrap();
        let policy = IndexFilePolicy::default();
        let (thread, _) = StorageThread::start(
            store.checkpointer(),
            None,
            fault,
            log.clone(),
            Arc::default(),
            policy,
            &executor,
        )
        .unwrap();
        let mut fixture = Self { disk, store, log, thread, commands: 0 };
        for _ in 0..ROWS {
            fixture.apply(Command::Put(Put {
                key: "key".into(),
                value: vec![1; 500].into(),
                ..Put::default()
            }));
        }
        fixture.thread.checkpoint().await.unwrap();
        fixture
    }

    fn apply(&mut self, command: Command) {
        let at = LogPosition { term: 1, index: self.commands };
        self.commands += 1;
        let id = CommandId { origin: 1, session: 1, seq: self.commands };
        let batch = encode_batch(&[Proposal { id, low: id.seq, command }]);
        self.log.watermarks().committed(at.index);
        self.log.watermarks().applying(at.index);
        self.store.apply_batch(at, &batch, &mut ()).unwrap();
        self.thread.wake();
    }

    /// Compacts at the current revision and returns it.
    fn compact(&mut self) -> Option<u64> {
        let revision = self.store.reader().revision().cast_signed();
        self.apply(Command::Compact { revision });
        self.store.reader().compacted()
    }

    fn rows(&self) -> u64 {
        self.store.reader().tables().contents().rows
    }

    fn bytes_on_disk(&self) -> u64 {
        self.disk.bytes_taken(Path::new(DATABASE)).unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn rows_and_their_space_are_gone_on_return_and_no_pause_was_taken() {
    let mut fixture = Fixture::new().await;
    let full = fixture.bytes_on_disk();
    let target = fixture.compact();
    let began = Instant::now();
    fixture.thread.reclaim(target).await.unwrap();
    assert_eq!(fixture.rows(), 1);
    assert!(fixture.store.reader().compaction_finished(target.unwrap()));
    let left = fixture.bytes_on_disk();
    assert!(left < full / 8, "{left} of {full} bytes are left");
    assert!(began.elapsed() < BATCH_PAUSE * BATCHES, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_physical_compaction_is_durable_on_return_and_no_pause_was_taken() {
    let mut fixture = Fixture::new().await;
    sleep(MINUTE).await;
    let target = fixture.compact().unwrap();
    let began = Instant::now();
    fixture.thread.finish_compaction(target).await.unwrap();
    assert_eq!(fixture.rows(), 1);
    assert!(fixture.store.reader().compaction_finished(target));
    assert!(began.elapsed() < STEP_PAUSE, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_long_read_keeps_its_rows_and_a_cancelled_call_restores_the_pacing() {
    let mut fixture = Fixture::new().await;
    let view = fixture.store.reader().pinned_view();
    fixture.apply(Command::Put(Put { key: "key".into(), ..Put::default() }));
    let target = fixture.compact();
    let cancelled = timeout(MINUTE / 2, fixture.thread.reclaim(target)).await;
    assert!(cancelled.is_err(), "the compaction waits for the read");
    assert_eq!(fixture.rows(), ROWS + 1);
    drop(view);
    sleep(BATCH_PAUSE * BATCHES / 2).await;
    assert!(fixture.rows() > 1, "the compaction is paced");
    sleep(MINUTE).await;
    assert_eq!(fixture.rows(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_call_returns_when_the_thread_ends_or_has_ended() {
    let mut fixture = Fixture::new().await;
    let target = fixture.compact();
    fixture.thread.stop();
    for _ in 0..2 {
        assert_eq!(timeout(MINUTE, fixture.thread.reclaim(target)).await, Ok(None));
    }
}

#[tokio::test(start_paused = true)]
async fn defragmentations_wait_briefly_and_once_for_a_long_read_which_keeps_its_rows() {
    let mut fixture = Fixture::new().await;
    let _view = fixture.store.reader().pinned_view();
    fixture.apply(Command::Put(Put { key: "key".into(), ..Put::default() }));
    let (target, began) = (fixture.compact(), Instant::now());
    for _ in 0..3 {
        fixture.thread.defragment(target).await.unwrap();
    }
    assert_eq!(began.elapsed().as_secs(), 3);
    assert_eq!(fixture.rows(), ROWS + 1);
}

#[tokio::test(start_paused = true)]
async fn a_physical_compaction_does_not_wait_for_the_index_file_that_frees_its_tombstones() {
    let mut fixture = Fixture::new().await;
    let put = |number: u64| Command::Put(Put { key: number.to_string().into(), ..Put::default() });
    let keys = IndexFilePolicy::default().from_rows;
    for number in 0..keys {
        fixture.apply(put(number));
    }
    tokio::time::sleep(2 * MINUTE).await;
    fixture.apply(Command::DeleteRange(DeleteRange { key: "key".into(), ..DeleteRange::default() }));
    fixture.apply(put(0));
    let (target, began) = (fixture.compact().unwrap(), Instant::now());
    fixture.thread.finish_compaction(target).await.unwrap();
    assert!(fixture.store.reader().compaction_finished(target));
    assert!(began.elapsed() < Duration::from_millis(100));

    // The index file that this compaction has caused is too recent for another one to be due.
    fixture.apply(put(keys));
    fixture.apply(Command::DeleteRange(DeleteRange { key: "1".into(), ..DeleteRange::default() }));
    fixture.apply(put(0));
    let target = fixture.compact().unwrap();
    fixture.thread.finish_compaction(target).await.unwrap();
    assert_eq!(fixture.rows(), keys + 1);
    tokio::time::sleep(MINUTE / 6).await;
    assert_eq!(fixture.rows(), keys);
}

#[tokio::test(start_paused = true)]
async fn neither_a_wait_for_apply_nor_advancing_work_is_a_stall() {
    let fixture = Fixture::new().await;
    let shared = &fixture.thread.shared;
    let stalls = || {
        let later = shared.disk.state(Duration::ZERO, Instant::now() + MINUTE);
        later.database_delay >= MINUTE
    };
    shared.activity().expect();
    shared.observe(StepEvent::WaitsForApply);
    assert!(!stalls());
    shared.observe(StepEvent::Advanced);
    assert!(stalls());

    let began = Instant::now();
    let writing = async {
        for _ in 0..4 {
            tokio::time::sleep(MINUTE / 2).await;
            shared.observe(StepEvent::Advanced);
        }
    };
    tokio::join!(writing, fixture.thread.no_progress_for(MINUTE));
    assert_eq!(began.elapsed().as_secs(), 180);
}

#[tokio::test(start_paused = true)]
async fn a_defragmentation_waits_for_a_long_read_that_advances() {
    let mut fixture = Fixture::new().await;
    let range = Range { key: "key".into(), ..Range::default() };
    let query = fixture.store.reader().pinned_view().pinned_query(&range).unwrap();
    fixture.apply(Command::Put(Put { key: "key".into(), ..Put::default() }));
    let target = fixture.compact();
    let reading = async move {
        for _ in 0..10 {
            sleep(Duration::from_secs(1)).await;
            query.cursor().next_batch(1, SortLimits::new(1, 1)).unwrap();
        }
    };
    let defragmenting = async {
        fixture.thread.defragment(target).await.unwrap();
        assert_eq!(fixture.rows(), 1);
    };
    tokio::join!(biased; reading, defragmenting);
}
