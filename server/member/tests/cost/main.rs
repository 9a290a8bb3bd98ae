//! The test of cost: what a request may take of a member's memory, work and log.
//!
//! A request is generated from a kind (`Workload`) and a size in each dimension (`Shape`), and sent to a real
//! member that runs on the test's thread. The test counts bytes and steps, never time, so a seed always gives
//! the same result. `bounds.rs` states what is asserted:
//!
//! * The cost is at most a multiple of the request, the response and the visited keys, plus a constant.
//! * Ten times the size in one dimension costs at most about ten times as much.
//! * A dimension that the request does not touch costs nearly nothing.
//!
//! The threads of the WAL and the database, replication and HTTP/2 are not counted.
//!
//! `KELSON_SEED` is the first seed, and `KELSON_COST_SEEDS` their number. `--nocapture` prints every cost.

// Steps are counted only with debug assertions.
#![cfg(debug_assertions)]
#![allow(clippy::unwrap_used, reason = "this is a test")]

mod bounds;
mod full_volume;
mod member;
mod meter;
mod requests;
mod scattered;
mod shape;
mod trial;

use kelson_storage::testing::Random;

use self::shape::Operation::{Create, Delete, GuardedPut, Put, Range};
use self::shape::{Selection, Shape, Workload};
use self::trial::Trials;

fn seeds() -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).map_or(1, |text| text.parse::<u64>().unwrap());
    number("KELSON_SEED")..number("KELSON_SEED") + number("KELSON_COST_SEEDS")
}

/// For each seed, checks `workloads` with each dimension on its own, and with `pairs` of the pairs.
async fn check(pairs: usize, workloads: impl Fn(&mut Random) -> Vec<Workload>) {
    for seed in seeds() {
        let (mut random, mut trials, mut failures) = (Random::new(seed), Trials::start().await, Vec::new());
        for workload in workloads(&mut random) {
            let mut shapes = Shape::pairs();
            while shapes.len() > pairs {
                shapes.swap_remove(random.place(shapes.len()));
            }
            shapes.extend(Shape::singles());
            failures.extend(bounds::check(&mut trials, &workload, shapes).await);
        }
        assert!(failures.is_empty(), "KELSON_SEED={seed}:\n{}", failures.join("\n"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_random_transaction_in_all_pairs_of_dimensions() {
    check(usize::MAX, |random| vec![Workload::random_txn(random)]).await;
}

#[tokio::test(start_paused = true)]
async fn reads_between_the_writes_of_a_transaction() {
    let filtered = Range(Selection::Filtered);
    let mixes = [vec![filtered], vec![filtered, Create]];
    check(3, |_| mixes.clone().map(Workload::Txn).into()).await;
}

#[tokio::test(start_paused = true)]
async fn transactions_of_writes() {
    let mixes = [
        vec![Put { prev_kv: true, ignore_lease: false }],
        vec![Delete { prev_kv: false, as_range: false }, Put { prev_kv: false, ignore_lease: true }],
        vec![GuardedPut],
    ];
    check(2, |_| mixes.clone().map(Workload::Txn).into()).await;
}

#[tokio::test(start_paused = true)]
async fn single_operations_leases_and_roles() {
    check(3, |random| {
        let others = [Workload::LeaseKeys, Workload::LeaseRevoke, Workload::RoleAdd, Workload::RoleDelete];
        (0..3).map(|_| Workload::random_single(random)).chain(others).collect()
    })
    .await;
}
