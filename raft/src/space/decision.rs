//! [`decide`]: the rules about space. They perform no I/O, read no clock and remember nothing.
//!
//! A member gives things up in this order:
//!
//! 1. Spare segments, and log that a checkpoint covers.
//! 2. Readers that keep old pages alive, the oldest first.
//! 3. History, if a quorum would otherwise run out of space.
//! 4. Puts, on the same condition.
//!
//! Each step counts what the earlier steps can release as free, which puts them in that order.
//!
//! A compaction waits for a streamed response as long as its client keeps reading. It stops waiting if the
//! database has grown by a third of the remaining free space, or, above 90% of the quota, by half of the
//! remaining quota.
//!
//! History and puts concern the whole cluster. A voter that is down, needs a snapshot or is far behind still
//! counts towards the quorum at first, because it may only be restarting. The leader keeps the history if
//! discarding it would not free enough space to accept puts.

use std::time::Duration;

pub(crate) use kelson_proto::peer::Pressure;
use kelson_storage::disk::DiskSpace;
use kelson_storage::mutant;

use super::holds::Pinned;

/// Share of the quota below which there is room, in percent: so far below it that the next put does not raise
/// the alarm again.
pub const QUOTA_ROOM_PERCENT: u64 = 90;
/// Share of the quota from which history is discarded, in percent. The rest is room for the writes that
/// arrive meanwhile.
const QUOTA_NEAR_PERCENT: u64 = 80;
/// Share of the quota, or of a database that fills its disk, that history must take to be worth a compaction,
/// in percent.
const HISTORY_PERCENT: u64 = 10;

/// Divisor of the reserve above the quota. With less than that part left, even light writers wait for a
/// compaction.
const LAST_QUOTA_RESERVE_DIVISOR: u64 = 16;

/// Time for which a compaction waits for long reads of which none advances.
const READ_IDLE_MAX: Duration = Duration::from_secs(60);
/// Time for which a compaction waits for long reads while puts are refused. An ordinary list ends within it.
const READ_GRACE: Duration = Duration::from_secs(2);

/// Segments that the log has besides the retained ones: the active one, two spares, and one that is partly
/// purged.
const WORKING_SEGMENTS: u64 = 4;
/// Segments that remain of a log that has released all it can.
const SMALLEST_LOG_SEGMENTS: u64 = WORKING_SEGMENTS + 2;
/// Ratio of the largest size of a segment to that of a new log's.
const FIRST_SEGMENT_DIVISOR: u64 = 8;
/// Ratio of the largest size of a segment to the smallest.
const SEGMENT_SHRINK_FACTOR: u64 = 64;

/// Least time in which clients may write a quorum's free space, in seconds. A peer's report is up to a second
/// old, and a write can take three times its size in the log and the database.
const FILL_SECONDS_MIN: u64 = 5;
/// Disk space below which a full voter cannot take the paced writes until an unreachable voter returns.
const ROOM_BYTES_MIN: u64 = 1 << 20;

/// Bytes of the database's free pages that count for each free byte of the volume. The log and the small
/// files cannot use those pages.
const REUSABLE_PER_FREE_BYTE_MAX: u64 = 16;
/// Bytes of the database for each byte that is left, above which space is short. It then takes 80% of what it
/// can get.
const SHORT_USED_PER_FREE_BYTE: u64 = 4;
/// The same, above which rows are deleted at full speed.
const HURRIED_USED_PER_FREE_BYTE: u64 = 2;
/// Number of reserves below which space is critical.
const CRITICAL_RESERVES: u64 = 2;
/// Divisor of the reserve that paced writes approach. It lies within the reserve, so that they are refused
/// instead of slowing down for ever.
const PACED_RESERVE_DIVISOR: u64 = 2;
/// Divisor of the log's size that gives what a log on its own volume can release in time.
const RELEASABLE_LOG_DIVISOR: u64 = 2;
/// Free bytes for each byte of history above which a compaction is not worth its cost.
const FREE_PER_HISTORY_BYTE_MAX: u64 = 3;
/// Divisor of the member's own share of a volume that gives its reserve, if other programs have taken the
/// rest.
const OWN_RESERVE_DIVISOR: u64 = 8;
/// Divisor of the reserve that a follower keeps from entries. One that is held back needlessly falls behind,
/// and has no disk space for a snapshot.
const INTAKE_RESERVE_DIVISOR: u64 = 8;
/// Bytes that an entry takes in the database for each of its own, unless its values are tiny.
const DATABASE_BYTES_PER_ENTRY_BYTE: u64 = 2;
/// Divisor of the free space that a follower may accept between two decisions. The rest is for the database
/// and for spare segments.
const INTAKE_DIVISOR: u64 = 4;
/// Divisor of the reserve that a follower may always have pending, so that small writes do not each wait for
/// a checkpoint.
const SMALL_WRITES_DIVISOR: u64 = 128;

/// What a member reports to its peers about its space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Room {
    pub(crate) pressure: Pressure,
    /// Bytes that it can write without giving up anything; `None` if that is unknown.
    pub(crate) bytes: Option<u64>,
    /// The [reserve](DiskSpace::reserve_bytes) of its volume, or 0 if that is unknown.
    pub(crate) reserve_bytes: u64,
}

/// The long reads that a compaction waits for. They count as one reader, because no row is deleted while any
/// of them remains.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LongReads {
    pub(crate) waited: Duration,
    /// Time since any of them advanced.
    pub(crate) idle: Duration,
    /// Growth of the rows on the disk during the wait.
    pub(crate) disk_bytes: u64,
    /// Growth of the rows during the wait, as the quota counts them.
    pub(crate) quota_bytes: u64,
}

/// The database as the quota counts it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Data {
    pub(crate) quota_bytes: Option<u64>,
    /// Bytes above the quota that the server lets writes use.
    pub(crate) quota_reserve_bytes: u64,
    pub(crate) in_use_bytes: u64,
    /// A lower and an upper bound on the bytes that would be in use without any history.
    pub(crate) live_bytes: (u64, u64),
    /// Whether a member, and not an operator, has raised a NOSPACE alarm.
    pub(crate) has_alarm: bool,
    /// Whether a compaction has yet to delete rows.
    pub(crate) is_deleting: bool,
}

/// All that the decision depends on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    /// The file system of the database; `None` if it reports no size.
    pub(crate) data_volume: Option<DiskSpace>,
    /// The file system of the log; `None` if it reports no size.
    pub(crate) log_volume: Option<DiskSpace>,
    /// Bytes of all files of the log.
    pub(crate) log_bytes: u64,
    /// Maximum size of a WAL segment.
    pub(crate) segment_bytes: u64,
    /// Bytes of the database's pages that are not free.
    pub(crate) used_bytes: u64,
    /// Bytes of the database's free pages that take disk space.
    pub(crate) reusable_bytes: u64,
    /// Bytes of the log after the newest checkpoint. The database must take them before the log can release
    /// them.
    pub(crate) pending_bytes: u64,
    /// Whether a rewrite has a second copy of the database. It abandons the copy before the disk is full.
    pub(crate) is_rewriting: bool,
    pub(crate) data: Data,
    pub(crate) pinned: Pinned,
    pub(crate) long_reads: Option<LongReads>,
    pub(crate) is_voter: bool,
    /// The report of each other voter; `None` for one that is unreachable or far behind.
    pub(crate) other_voters: Vec<Option<Room>>,
}

/// How large the log may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogLimit {
    /// Bytes of all its files.
    pub(crate) file_bytes: u64,
    /// Bytes of the full segments that are retained although a checkpoint covers them.
    pub(crate) retained_bytes: u64,
}

impl Default for LogLimit {
    fn default() -> Self {
        Self { file_bytes: u64::MAX, retained_bytes: u64::MAX }
    }
}

/// What the cluster must do about space, as one member sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterDecision {
    /// Whether history should be discarded, because it fills the quota.
    pub history_fills_quota: bool,
    /// Whether history should be discarded, because the database is in the reserve above its quota, and
    /// history takes a quarter of the room that the live keys leave.
    pub history_fills_reserve: bool,
    /// Whether history takes half of that room, from which on writes can be waiting for a compaction.
    pub history_delays_writes: bool,
    /// Whether history should be discarded, because it fills the disk of a voter that the quorum needs.
    pub history_fills_disks: bool,
    /// Whether puts must be refused, because the disk of a voter that the quorum needs is full.
    pub disks_are_full: bool,
    /// The same as `disks_are_full`, because the size of a put does not matter.
    pub refuses_large_puts: bool,
    /// The rate that writes must not exceed, so that the members can act before a disk is full.
    pub write_bytes_per_second: Option<u64>,
}

/// What a member must do about space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Decision {
    pub(crate) log: LogLimit,
    pub(crate) gives_up_oldest_hold: bool,
    pub(crate) gives_up_long_reads: bool,
    /// Whether deleting rows and freeing pages matters more than the latency of writes.
    pub(crate) hurries: bool,
    /// Bytes of entries that a follower may accept until the next decision; `None` if there is no limit.
    pub(crate) intake_bytes: Option<u64>,
    pub(crate) room: Room,
    /// Bytes that this member's volume lacks for puts; `None` if they fit.
    shortfall_bytes: Option<u64>,
    pub(crate) cluster: ClusterDecision,
}

/// Decides what to give up.
pub(crate) fn decide(facts: &Facts) -> Decision {
    let mut decision = Decision::default();
    if let Some(mut volume) = facts.log_volume {
        if facts.data_volume.is_some_and(|data| data.device == volume.device) {
            volume.free_bytes = volume.free_bytes.saturating_sub(facts.pending_bytes);
        }
        decision.log = log_limit(volume, facts.log_bytes, facts.segment_bytes);
    }
    if let Some(volume) = facts.data_volume {
        judge_volume(facts, volume, &mut decision);
    }
    judge_quorum(facts, &mut decision);
    if let Some(quota_bytes) = facts.data.quota_bytes {
        judge_quota(facts, quota_bytes, &mut decision);
    }
    decision.gives_up_long_reads |= facts.long_reads.is_some_and(|reads| {
        reads.idle >= READ_IDLE_MAX || (facts.data.has_alarm && reads.waited >= READ_GRACE)
    });
    decision
}

/// Returns how many bytes the log or a reader may keep, if `available_bytes` would be free without it. It may
/// always keep a quarter of them, so that it is not given up for space that something else has taken.
fn allowance(volume: DiskSpace, available_bytes: u64) -> u64 {
    available_bytes.saturating_sub(volume.margin_bytes()).max(available_bytes / 4)
}

/// Returns the limit of a log whose files take `log_bytes` of `volume`.
pub(crate) fn log_limit(volume: DiskSpace, log_bytes: u64, segment_bytes: u64) -> LogLimit {
    let file_bytes = allowance(volume, volume.free_bytes.saturating_add(log_bytes));
    let retained_bytes = file_bytes - (file_bytes / 2).min(segment_bytes.saturating_mul(WORKING_SEGMENTS));
    LogLimit { file_bytes, retained_bytes }
}

/// Adds what the database's `volume` demands to `decision`.
fn judge_volume(facts: &Facts, volume: DiskSpace, decision: &mut Decision) {
    let reusable = facts.reusable_bytes.min(volume.free_bytes.saturating_mul(REUSABLE_PER_FREE_BYTE_MAX));
    let free = volume.free_bytes.saturating_add(reusable);
    let (shared_log, log_room) = match facts.log_volume {
        Some(log) if log.device == volume.device => (facts.log_bytes, u64::MAX),
        Some(log) => (0, log.free_bytes.saturating_add(facts.log_bytes / RELEASABLE_LOG_DIVISOR)),
        None => (0, u64::MAX),
    };
    let reserve = volume.reserve_bytes();
    let writable = free.saturating_sub(facts.pending_bytes + reserve / PACED_RESERVE_DIVISOR);
    decision.room.bytes = Some(writable.min(log_room));
    decision.room.reserve_bytes = reserve;
    decision.intake_bytes = Some(intake_bytes(facts, free.saturating_sub(reserve / INTAKE_RESERVE_DIVISOR)));

    let without_log = free.saturating_add(shared_log).saturating_sub(facts.pending_bytes);
    let keeps_too_much = |bytes| bytes > allowance(volume, without_log.saturating_add(bytes));
    decision.gives_up_long_reads = facts.long_reads.is_some_and(|reads| keeps_too_much(reads.disk_bytes));

    let left = without_log.saturating_add(facts.pinned.bytes);
    let smallest_log = shared_log.min(facts.segment_bytes / SEGMENT_SHRINK_FACTOR * SMALLEST_LOG_SEGMENTS);
    // If other programs have taken most of the volume, the database is small and needs less than the reserve
    // to keep running.
    let own_bytes = free.saturating_add(facts.used_bytes + shared_log);
    let own_reserve = (own_bytes / OWN_RESERVE_DIVISOR).max(volume.last_reserve_bytes());
    // So little space leaves none for the smaller segment that would replace the active one.
    let stuck_log = shared_log.min(smallest_log + facts.segment_bytes / FIRST_SEGMENT_DIVISOR);
    let full_bytes = (own_reserve + stuck_log).min(reserve + smallest_log);
    // A reader that has caused no growth still goes if only its pages keep puts from being refused.
    let spares_puts = without_log < full_bytes && left >= full_bytes;
    decision.gives_up_oldest_hold = keeps_too_much(facts.pinned.growth_bytes) || spares_puts;
    decision.hurries =
        without_log < (facts.used_bytes / HURRIED_USED_PER_FREE_BYTE).max(CRITICAL_RESERVES * reserve);
    decision.room.pressure = if facts.is_rewriting {
        Pressure::None
    } else if left < full_bytes {
        decision.shortfall_bytes = Some(full_bytes - left);
        Pressure::Full
    } else if left < CRITICAL_RESERVES * reserve {
        Pressure::Critical
    } else if left < facts.used_bytes / SHORT_USED_PER_FREE_BYTE {
        Pressure::Short
    } else {
        Pressure::None
    };
}

/// Returns how many bytes of entries a follower may accept, if its database can grow by `database_bytes`.
fn intake_bytes(facts: &Facts, database_bytes: u64) -> u64 {
    let for_database =
        database_bytes.saturating_sub(facts.pending_bytes.saturating_mul(DATABASE_BYTES_PER_ENTRY_BYTE));
    // The log cannot use the database's free pages. Pending entries get half of its space, which leaves the
    // rest for spare segments.
    let log_bytes = facts.log_volume.map_or(u64::MAX, |log| log.free_bytes);
    let for_log = log_bytes.saturating_sub(facts.pending_bytes);
    let small_writes = facts.data_volume.map_or(0, |volume| volume.reserve_bytes() / SMALL_WRITES_DIVISOR);
    (for_database.min(for_log) / INTAKE_DIVISOR).max(small_writes.saturating_sub(facts.pending_bytes))
}

/// Adds to `decision` what the cluster must do so that a quorum of its voters keeps running.
fn judge_quorum(facts: &Facts, decision: &mut Decision) {
    let own = facts.is_voter.then_some(decision.room);
    let mut reachable: Vec<Room> = facts.other_voters.iter().flatten().copied().chain(own).collect();
    let voters = facts.other_voters.len() + usize::from(facts.is_voter);
    let quorum = voters / 2 + 1;
    let Some(dispensable) = reachable.len().checked_sub(quorum) else {
        return;
    };
    reachable.sort_by_key(|room| room.bytes.unwrap_or(u64::MAX));
    let under = |pressure| reachable.iter().filter(|room| room.pressure >= pressure).count();
    // The fullest voter of the quorum that has the most space.
    let needed = reachable[dispensable];
    let free = needed.bytes.unwrap_or(u64::MAX);

    // An unreachable voter may only be restarting, so it counts as lost only beside a disk that is about to
    // be full.
    let is_short = under(Pressure::Short) > voters - quorum || under(Pressure::Critical) > dispensable;
    let history = facts.data.history_bytes();
    let is_worth_it = history >= free / FREE_PER_HISTORY_BYTE_MAX
        && reaches(history, HISTORY_PERCENT, facts.data.in_use_bytes);
    // On a volume that something else has filled, puts may be refused even without the history. Peers do not
    // report what they lack, so that is an estimate: a small database needs only a part of the reserve, and
    // the voters' databases have about the same size.
    let reserve = needed.reserve_bytes;
    let for_puts = (facts.used_bytes / OWN_RESERVE_DIVISOR).clamp(reserve / PACED_RESERVE_DIVISOR, reserve);
    let shortfall = (for_puts.saturating_sub(free)).min(decision.shortfall_bytes.unwrap_or(u64::MAX));
    let can_help = history > 0 && facts.on_disk(history) >= shortfall;
    let full = under(Pressure::Full);
    let cluster = &mut decision.cluster;
    cluster.disks_are_full = full > voters - quorum || (full > dispensable && free < ROOM_BYTES_MIN);
    cluster.refuses_large_puts = cluster.disks_are_full;
    cluster.history_fills_disks = can_help && ((is_short && is_worth_it) || cluster.disks_are_full);
    cluster.write_bytes_per_second =
        (free < DiskSpace::PACED_BELOW_BYTES).then_some((free / FILL_SECONDS_MIN).max(1));
}

/// Adds what the quota demands to `decision`.
fn judge_quota(facts: &Facts, quota_bytes: u64, decision: &mut Decision) {
    let data = facts.data;
    let reaches = |bytes, percent| reaches(bytes, percent, quota_bytes);
    let lacks_room = reaches(data.in_use_bytes, QUOTA_ROOM_PERCENT);
    let ceiling = quota_bytes.saturating_add(data.quota_reserve_bytes);
    let left = ceiling.saturating_sub(data.in_use_bytes);
    decision.hurries |= lacks_room && data.is_deleting;
    decision.gives_up_long_reads |=
        lacks_room && facts.long_reads.is_some_and(|reads| reads.quota_bytes > left / 2);

    let prevents_alarm =
        reaches(data.in_use_bytes, QUOTA_NEAR_PERCENT) && reaches(data.history_bytes(), HISTORY_PERCENT);
    // Under an alarm no put succeeds, so any history goes if that may be enough to clear it.
    let may_clear_alarm = data.has_alarm && lacks_room && !reaches(data.live_bytes.0, QUOTA_ROOM_PERCENT);
    decision.cluster.history_fills_quota = prevents_alarm || may_clear_alarm;

    if data.quota_reserve_bytes > 0 && data.in_use_bytes >= quota_bytes {
        let room = ceiling.saturating_sub(data.live_bytes.1);
        let history = data.history_bytes();
        // Without any room, only a deletion helps.
        decision.cluster.history_fills_reserve = room > 0 && history >= room / 4;
        decision.cluster.history_delays_writes = room > 0 && history >= room / 2;
        decision.gives_up_long_reads |= left <= data.quota_reserve_bytes / LAST_QUOTA_RESERVE_DIVISOR
            && facts.long_reads.is_some_and(|reads| reads.waited >= READ_GRACE);
    }
}

impl Facts {
    /// Returns about how much disk space the rows take that count as `quota_bytes`. It is less if they are
    /// compressed.
    fn on_disk(&self, quota_bytes: u64) -> u64 {
        let stored = u128::from(self.used_bytes + self.pending_bytes);
        let share = u128::from(quota_bytes) * stored / u128::from(self.data.in_use_bytes.max(1));
        u64::try_from(share).unwrap_or(u64::MAX).min(quota_bytes)
    }
}

impl Data {
    /// Returns the bytes that are certainly history, so that a database of live keys keeps its few old
    /// revisions.
    fn history_bytes(self) -> u64 {
        // Mutant: all data counts as history.
        let live_bytes = if mutant!("live-data-as-history") { 0 } else { self.live_bytes.1 };
        self.in_use_bytes.saturating_sub(live_bytes)
    }
}

fn reaches(bytes: u64, percent: u64, whole: u64) -> bool {
    u128::from(bytes) * 100 >= u128::from(whole) * u128::from(percent)
}
