//! [`WritePace`]: holds writes to the rate that the disks of a quorum can take.
//!
//! Members need a second or two to learn of each other's space and to free some. Without a limit, a burst
//! could fill a small volume in less time. The limit is a token bucket whose rate falls with the free space.
//!
//! A write is charged in two parts. The data that it adds is charged with the quota, and is refused once the
//! disks are full. The rest of its log entry, such as the keys of deletions and the reads of a transaction,
//! is charged just before the proposal. That part passes even on full disks, because deleting is how a client
//! frees space, unless it is too large for the space that is left. The same holds for the tombstones of a
//! range deletion, which the database writes in one commit. Their size is estimated from the number of keys
//! and the length of the first one. The keys of a lease that ends are not checked.

use std::time::Duration;

use kelson_raft::node::Node;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::{Command, Txn, TxnOp, codec};
use kelson_storage::store::ReadView;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::Call;

/// The time's worth of writes that pass without a wait.
const BURST: Duration = Duration::from_millis(500);

/// Longest wait of one write in its turn. The rate is out of date after that.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Lowest rate, in bytes per second. Small writes, such as those of leader elections, then still pass.
const RATE_MIN: u64 = 32 * 1024;

/// Cost up to which a write may overtake the waiting ones, in bytes.
const SMALL_BYTES_MAX: u64 = 4 * 1024;

/// Divisor of the rate for the writes that overtake. The token bucket counts their bytes once they are
/// applied.
const OVERTAKING_RATE_PART: u64 = 8;

/// Bytes of an entry besides its data up to which they are not charged. They cover a deletion by Kubernetes,
/// and every command with which an operator frees space.
const UNCHARGED_BYTES_MAX: u64 = 512;

/// Bytes of an entry besides its data that pass however little space is left: 128 deletions by Kubernetes.
const ALWAYS_FITTING_BYTES: u64 = 64 * 1024;

/// Bytes of an entry besides its data up to which they may take half of the free space: the deletions of a
/// request of the default maximum size. The reserve covers one such entry from each member at a time.
const LARGE_DELETION_BYTES: u64 = 2 * 1024 * 1024;

/// One member's token bucket. Writes take their turns in the order of their arrival, apart from a few small
/// ones.
#[derive(Default)]
pub(super) struct WritePace {
    bucket: Mutex<Option<Bucket>>,
    /// When the rate will have covered the writes that have overtaken.
    overtaking_paid_until: parking_lot::Mutex<Option<Instant>>,
}

impl WritePace {
    /// Returns whether a write of `cost` bytes may pass without taking its turn, and charges it if so.
    fn try_overtake(&self, cost: u64, rate: u64, now: Instant) -> bool {
        let mut paid_until = self.overtaking_paid_until.lock();
        let start = paid_until.map_or(now, |until| until.max(now));
        let passes = cost <= SMALL_BYTES_MAX && start < now + BURST;
        if passes {
            *paid_until = Some(start + time_for(cost, RATE_MIN.max(rate / OVERTAKING_RATE_PART)));
        }
        passes
    }

    /// Waits until a write that adds `cost` bytes of data may proceed. It fails if the disks are full, or the
    /// member's backlog of waiting requests is.
    pub(super) async fn wait(&self, call: &Call, cost: u64) -> Result<(), ClientError> {
        // The alarm would refuse the write too, but only at its apply, after it has taken space in the log.
        self.take_turn(call, cost, &|_| !call.node.disks_are_full()).await
    }

    /// Waits until the log may take the part of the entry of `command` that [`WritePace::wait`] has not
    /// charged. It fails if that part or the command's tombstones are too large for the free space, or if the
    /// backlog is full.
    pub(super) async fn wait_for_entry(&self, call: &Call, command: &Command) -> Result<(), ClientError> {
        wait_for_tombstones(call, command).await?;
        let besides_data = match command {
            Command::Put(_) => 0,
            command => {
                let data_bytes = if let Command::Txn(txn) = command { data_bytes(txn) } else { 0 };
                codec::logged_bytes(command, call.reader().compresses()).saturating_sub(data_bytes)
            }
        };
        let cost = (besides_data + call.actor().map_or(0, |actor| actor.name.len())) as u64;
        if cost <= UNCHARGED_BYTES_MAX {
            return Ok(());
        }
        self.take_turn(call, cost, &|rate| cost <= entry_bytes_max(rate)).await
    }

    /// Charges `cost` bytes and waits for them. `fits` says whether the write is possible at a given rate.
    async fn take_turn(
        &self,
        call: &Call,
        cost: u64,
        fits: &(dyn Fn(u64) -> bool + Sync),
    ) -> Result<(), ClientError> {
        let current_rate = || match call.node.write_bytes_per_second() {
            Some(rate) if !fits(rate) => Err(ClientError::NoSpace),
            rate => Ok(rate),
        };
        if current_rate()?.is_none_or(|rate| self.try_overtake(cost, rate, Instant::now())) {
            return Ok(());
        }
        let turn = async {
            let mut bucket = self.bucket.lock().await;
            let Some(rate) = current_rate()? else {
                return Ok(());
            };
            let (now, put_bytes) = (Instant::now(), call.reader().put_bytes());
            let bucket = bucket.get_or_insert(Bucket { paid_until: now, put_bytes, prepaid_bytes: 0 });
            let wait = bucket.charge(cost, put_bytes, rate.max(RATE_MIN), now);
            if !wait.is_zero() {
                sleep(wait).await;
            }
            Ok(())
        };
        call.waiter().wait_for(turn).await?
    }
}

/// Waits until the tombstones of `command` fit beside the rows that are still on their way to the disk, and
/// fails if they cannot fit. Every member would otherwise stop at its next commit, and again when it replays
/// the command at each start.
async fn wait_for_tombstones(call: &Call, command: &Command) -> Result<(), ClientError> {
    if call.node.write_bytes_per_second().is_none() {
        return Ok(());
    }
    let bytes = match command.inner() {
        Command::DeleteRange(deletion) => call.reader().view().tombstone_bytes(deletion),
        Command::Txn(txn) => tombstone_bytes(&call.reader().view(), txn),
        _ => 0,
    };
    if bytes <= ALWAYS_FITTING_BYTES {
        return Ok(());
    }
    let turn = async {
        while let Some(bytes_max) = tombstone_bytes_max(&call.node) {
            if bytes > bytes_max {
                return Err(ClientError::NoSpace);
            }
            if bytes + call.reader().unsynced_bytes() <= bytes_max {
                break;
            }
            call.node.next_space_decision().await;
        }
        Ok(())
    };
    call.waiter().wait_for(turn).await?
}

/// Returns half of a quorum's free space, including the reserve; `None` if space is plentiful. The other half
/// is for the error of the estimate, and for the compaction that must follow.
fn tombstone_bytes_max(node: &Node) -> Option<u64> {
    // The rate is a fifth of the free space per second, and leaves out up to half of the reserve.
    let [volume, _] = node.volumes();
    let left_out = volume.map_or(0, |volume| volume.free_bytes.min(volume.reserve_bytes() / 2));
    Some((node.write_bytes_per_second()? * 5 + left_out) / 2)
}

/// Estimates the disk space of the tombstones that the larger branch of `txn` writes for its ranges, in
/// bytes. Single keys are left out, because their tombstones are about as large as their part of the log
/// entry.
fn tombstone_bytes(view: &ReadView, txn: &Txn) -> u64 {
    let of_operation = |operation: &TxnOp| match operation {
        TxnOp::DeleteRange(deletion) if !deletion.range_end.is_empty() => view.tombstone_bytes(deletion),
        TxnOp::Txn(nested) => tombstone_bytes(view, nested),
        TxnOp::Put(_) | TxnOp::Range(_) | TxnOp::DeleteRange(_) => 0,
    };
    let of_branch = |branch: &[TxnOp]| branch.iter().map(of_operation).sum::<u64>();
    of_branch(&txn.success).max(of_branch(&txn.failure))
}

/// Returns the most bytes that an entry may have besides its data. The `rate` is a fifth of the free space
/// per second.
fn entry_bytes_max(rate: u64) -> u64 {
    let half_of_free = rate.saturating_mul(5) / 2;
    rate.max(half_of_free.clamp(ALWAYS_FITTING_BYTES, LARGE_DELETION_BYTES))
}

/// Returns the bytes of the keys and values that the larger branch of `txn` puts.
fn data_bytes(txn: &Txn) -> usize {
    let of_operation = |operation: &TxnOp| match operation {
        TxnOp::Put(put) => put.key.len() + put.value.len(),
        TxnOp::Txn(nested) => data_bytes(nested),
        TxnOp::Range(_) | TxnOp::DeleteRange(_) => 0,
    };
    let of_branch = |branch: &[TxnOp]| branch.iter().map(of_operation).sum::<usize>();
    of_branch(&txn.success).max(of_branch(&txn.failure))
}

fn time_for(bytes: u64, rate: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / rate)
}

struct Bucket {
    /// When the rate will have covered all bytes that were charged.
    paid_until: Instant,
    /// The bytes that the cluster had put at the last charge.
    put_bytes: u64,
    /// Bytes of this member's writes that were charged and are not applied yet.
    prepaid_bytes: u64,
}

impl Bucket {
    /// Charges a write of `cost` bytes and what the other members' clients have put meanwhile, at `rate`
    /// bytes per second. Returns how long the write must wait.
    fn charge(&mut self, cost: u64, put_bytes: u64, rate: u64, now: Instant) -> Duration {
        let applied = put_bytes.saturating_sub(std::mem::replace(&mut self.put_bytes, put_bytes));
        let of_others = applied.saturating_sub(self.prepaid_bytes);
        // A write that fails is never applied, so the credit is bounded.
        self.prepaid_bytes = self.prepaid_bytes.saturating_sub(applied).min(rate) + cost;
        let paid_until = (self.paid_until + time_for(of_others, rate)).max(now) + time_for(cost, rate);
        self.paid_until = paid_until.min(now + BURST + WAIT_MAX);
        self.paid_until.saturating_duration_since(now + BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_small_writes_overtake_and_only_at_their_share_of_the_rate() {
        let (pace, now) = (WritePace::default(), Instant::now());
        assert!(!pace.try_overtake(SMALL_BYTES_MAX + 1, 800_000, now));
        let passed = |at| (0..1000).take_while(|_| pace.try_overtake(1000, 800_000, at)).count();
        assert_eq!(
            [0, 0, 100, 9000].map(|millis| passed(now + Duration::from_millis(millis))),
            [50, 0, 10, 50]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn writes_wait_only_above_the_rate_which_all_members_share() {
        // 1,000 writes of 100 bytes through each member, at 1,000 bytes per second.
        for (members, pause_millis, seconds_waited) in [(1, 100, 0), (3, 400, 0), (1, 0, 99), (3, 0, 299)] {
            let (mut now, mut waited) = (Instant::now(), Duration::ZERO);
            let mut bucket = Bucket { paid_until: now, put_bytes: 0, prepaid_bytes: 0 };
            for write in 0..1000 {
                let wait = bucket.charge(100, write * members * 100, 1000, now);
                waited += wait;
                now += wait + Duration::from_millis(pause_millis);
            }
            assert_eq!(waited.as_secs(), seconds_waited, "{members} {pause_millis}");
        }
    }
}
