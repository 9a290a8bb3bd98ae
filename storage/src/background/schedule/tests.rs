//! The schedule's decisions as tables: from the last step's result and the demand, to a plan or a pause.

use super::*;
use crate::background::test_start;

/// A change to the default result of a step.
type Change = fn(&mut CheckpointStep);

const IDLE: Demand =
    Demand { has_new_rows: false, commit: false, checkpoint: false, reclaim: false, stop: false };
const ROWS: Demand = Demand { has_new_rows: true, ..IDLE };
const CHECKPOINT: Demand = Demand { checkpoint: true, ..IDLE };
const RECLAIM: Demand = Demand { reclaim: true, ..IDLE };
const STOP: Demand = Demand { stop: true, ..IDLE };

const COMMIT: Plan =
    Plan { is_durable: false, starts_index_file: false, is_throttled: true, commit_delay: Duration::ZERO };
const DURABLE: Plan = Plan { is_durable: true, ..COMMIT };
const INDEX_FILE: Plan = Plan { starts_index_file: true, ..DURABLE };

const LIGHT: Change = |_| ();
const BUSY: Change = |step| step.unsynced_bytes = THROTTLED_BYTES_MAX;
const HEAVY: Change = |step| step.unsynced_bytes = THROTTLED_BYTES_MAX + 1;
const FULL: Change = |step| step.unsynced_bytes = DURABLE_BYTES_MAX;
const FREEING: Change = |step| step.space_pending = true;
const VERIFYING: Change = |step| step.check_pending = true;
const PUNCHING: Change = |step| step.space_is_free = true;
const COMPACTING: Change = |step| (step.compaction_pending, step.space_pending) = (true, true);
const DEFERRED: Change = |step| (step.compaction_pending, step.compaction_waits) = (true, true);
const NO_INDEX: Change = |step| (step.index_file.void, step.index_file.rows) = (true, 1000);
const INDEXING: Change = |step| step.index_file_pending = true;
const INDEX_LAGS: Change = |step| (step.index_file_pending, step.index_file.behind) = (true, 20_000);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn unthrottled(plan: Plan) -> Plan {
    Plan { is_throttled: false, ..plan }
}

fn delayed(millis: u64) -> Plan {
    Plan { commit_delay: ms(millis), ..COMMIT }
}

/// Records a step that took no time.
fn record(schedule: &mut Schedule, plan: Plan, change: Change, at: Instant) {
    let mut step = CheckpointStep { unsynced_file_bytes: Some(0), ..CheckpointStep::default() };
    change(&mut step);
    schedule.record_commit(plan, &step, 0, at..at);
}

/// Returns a schedule after its first step, and the time of that step.
fn after(plan: Plan, change: Change) -> (Schedule, Instant) {
    let start = test_start();
    let policy = IndexFilePolicy { from_rows: 1000, every: Duration::from_secs(2) };
    let mut schedule = Schedule::new(policy, start);
    record(&mut schedule, plan, change, start);
    (schedule, start)
}

#[test]
fn the_plan_follows_from_the_last_step_the_demand_and_the_time() {
    // The last step's result, the demand, milliseconds since that step; the plan.
    let table = [
        (LIGHT, ROWS, 0, COMMIT),
        // Checkpoints come every 4 s under light load, and every second otherwise.
        (LIGHT, ROWS, 3999, COMMIT),
        (LIGHT, ROWS, 4000, DURABLE),
        (BUSY, ROWS, 999, COMMIT),
        (BUSY, ROWS, 1000, DURABLE),
        (FREEING, IDLE, 1000, DURABLE),
        (COMPACTING, IDLE, 1000, COMMIT),
        // Many bytes disable throttling, and more force a checkpoint.
        (HEAVY, ROWS, 0, unthrottled(COMMIT)),
        (FULL, ROWS, 0, unthrottled(DURABLE)),
        // So does a waiting caller.
        (LIGHT, CHECKPOINT, 0, unthrottled(DURABLE)),
        (LIGHT, STOP, 0, unthrottled(DURABLE)),
        (LIGHT, RECLAIM, 0, unthrottled(COMMIT)),
        // Background work commits at most every 50 ms, unless a checkpoint is due.
        (COMPACTING, ROWS, 10, delayed(40)),
        (COMPACTING, ROWS, 50, COMMIT),
        (COMPACTING, CHECKPOINT, 10, unthrottled(DURABLE)),
        (VERIFYING, IDLE, 0, delayed(50)),
        // A missing index file waits for its interval, except at shutdown.
        (NO_INDEX, IDLE, 1999, COMMIT),
        (NO_INDEX, IDLE, 2000, INDEX_FILE),
        (NO_INDEX, CHECKPOINT, 0, unthrottled(DURABLE)),
        (NO_INDEX, STOP, 0, unthrottled(INDEX_FILE)),
    ];
    for (row, (last, demand, millis, expected)) in table.into_iter().enumerate() {
        let (schedule, start) = after(COMMIT, last);
        assert_eq!(schedule.plan(demand, start + ms(millis)), expected, "row {row}");
    }
}

#[test]
fn the_pause_follows_from_the_last_step_and_the_demand() {
    // The last step's plan and result, the demand; the pause in milliseconds.
    let table = [
        (DURABLE, LIGHT, IDLE, None),
        (DURABLE, LIGHT, RECLAIM, None),
        (DURABLE, LIGHT, ROWS, Some(50)),
        (DURABLE, LIGHT, CHECKPOINT, Some(0)),
        (DURABLE, LIGHT, STOP, Some(0)),
        (DURABLE, FREEING, IDLE, Some(1000)),
        (DURABLE, NO_INDEX, IDLE, Some(1000)),
        (COMMIT, LIGHT, IDLE, Some(4000)),
        (COMMIT, BUSY, IDLE, Some(1000)),
        (COMMIT, VERIFYING, ROWS, Some(4)),
        (COMMIT, PUNCHING, IDLE, Some(4)),
        (COMMIT, COMPACTING, IDLE, Some(20)),
        (COMMIT, COMPACTING, RECLAIM, Some(0)),
        (COMMIT, DEFERRED, RECLAIM, Some(4)),
        (COMMIT, INDEXING, IDLE, Some(4)),
        (COMMIT, INDEX_LAGS, IDLE, Some(0)),
    ];
    for (row, (plan, last, demand, expected)) in table.into_iter().enumerate() {
        let (schedule, _) = after(plan, last);
        assert_eq!(schedule.next_pause(demand), expected.map(ms), "row {row}");
    }
}

#[test]
fn throttling_resumes_after_a_whole_checkpoint_interval_without_heavy_writes() {
    let (mut schedule, now) = after(COMMIT, HEAVY);
    for is_throttled in [false, true] {
        record(&mut schedule, DURABLE, LIGHT, now);
        assert_eq!(schedule.plan(ROWS, now).is_throttled, is_throttled);
    }
}

#[test]
fn scans_and_quiet_load_shorten_a_compactions_pause() {
    let (mut schedule, start) = after(COMMIT, COMPACTING);
    schedule.record_scan();
    assert_eq!(schedule.next_pause(IDLE), Some(ms(10)));
    record(&mut schedule, DURABLE, COMPACTING, start + ms(4000));
    record(&mut schedule, COMMIT, COMPACTING, start + ms(4020));
    assert_eq!(schedule.next_pause(IDLE), Some(ms(5)));
}

#[test]
fn a_slow_index_file_delays_the_next_one() {
    let (mut schedule, start) = after(INDEX_FILE, INDEXING);
    record(&mut schedule, COMMIT, NO_INDEX, start + ms(1000));
    let starts = |millis| schedule.plan(IDLE, start + ms(millis)).starts_index_file;
    assert_eq!([29_999, 30_000].map(starts), [false, true]);
}
