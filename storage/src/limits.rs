//! Size limits and memory budgets, each with its unit and, where it comes from etcd, its source.

/// Largest client request, in bytes. Source: etcd `DefaultMaxRequestBytes`.
pub const REQUEST_BYTES_DEFAULT: usize = 1536 * 1024;

/// Most bytes of commands that share one Raft entry. A single larger command gets an entry of its own.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// Most commands that share one Raft entry.
pub const BATCH_COMMANDS_MAX: usize = 1024;

/// Largest lease TTL, in seconds. Source: etcd `MaxLeaseTTL`.
pub const LEASE_TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// Maximum size of a WAL segment, in bytes, and the unit of `--max-wals`.
pub const WAL_SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

/// Most bytes one WAL write and sync may cover before the queue is looked at again.
pub const WAL_GROUP_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Bytes of records that the database does not hold yet. Past it apply waits, as nothing of it can be
/// dropped.
pub const UNWRITTEN_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Default size of a member's caches, in bytes. A smaller cache makes lagging watchers, slow followers and
/// reads of older data more expensive.
///
/// At 500 puts of 2 KiB per second, a member's resident memory is 52 MiB with this size, and 86 MiB with a
/// cache of 96 MiB. The larger cache makes gets only 4% faster, and puts slower.
pub const CACHE_BYTES_DEFAULT: u64 = 32 * 1024 * 1024;

/// How a member's cache is divided, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheBudget {
    /// Pages of the database.
    pub tables: usize,
    /// Newest records.
    pub overlay: usize,
    /// Newest events, for watchers that keep up; who falls further behind reads history. They share the
    /// records' bytes.
    pub event_ring: usize,
    /// Newest entries of the log, while a follower lacks them.
    pub log: usize,
}

impl CacheBudget {
    /// Divides `bytes`.
    pub fn of(bytes: u64) -> Self {
        let part = |of_twelve: u64| usize::try_from(bytes / 12 * of_twelve).unwrap_or(usize::MAX);
        Self { tables: part(4), overlay: part(2), event_ring: part(2), log: part(4) }
    }
}

impl Default for CacheBudget {
    fn default() -> Self {
        Self::of(CACHE_BYTES_DEFAULT)
    }
}

/// Rows that a compaction deletes per transaction. Half of etcd's `--compaction-batch-limit`, so that one
/// batch occupies a core for less than the latency of a put. Batches of 2,000 rows take about 30% less time
/// per row, but puts would wait longer for each batch.
pub const COMPACTION_ROWS_PER_BATCH: usize = 500;

/// Steps for which a compaction waits for a long read that still needs the rows it would delete. The count
/// restarts whenever a cursor of such a read advances. A read for which the compaction has stopped waiting is
/// rejected as compacted.
///
/// The store has no clock, so this is its only bound. A member steps at most every 4 ms, and ends the wait
/// after one minute.
pub const COMPACTION_DEFERRALS_MAX: u32 = 15_000;

/// Bytes of one frame of a snapshot image.
pub const SNAPSHOT_FRAME_BYTES: usize = 1024 * 1024;
