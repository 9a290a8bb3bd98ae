//! Recoveries that lose writes, and must not use their revisions again.

use std::time::Duration;

use kelson_jepsen::sim::script::Script;
use kelson_storage::error::Rejected;
use kelson_storage::store::ReadError;
use tokio::time::sleep;

const MEMBERS: [u64; 3] = [1, 2, 3];

/// Calls to the disk at which a recovering member loses its power. The first lets it finish.
fn power_cuts() -> impl Iterator<Item = u64> {
    [u64::MAX / 2].into_iter().chain((1..120).step_by(9))
}

/// Requires that a watch that has seen revision `seen` is told to list again, and that the next write is
/// above that revision.
async fn assert_not_misled(cluster: &Script, member: u64, seen: u64) {
    assert_eq!(cluster.get(member).await.as_deref(), Ok("kept"));
    let node = cluster.node(member).expect("the member runs");
    let missed = node.reader().history(seen + 1, 1024);
    assert!(matches!(missed, Err(ReadError::Rejected(Rejected::Compacted))), "{missed:?}");
    cluster.put(member, "kept").await;
    assert!(cluster.revision(member) > seen);
}

/// Makes writes that a recovery will lose, stops all members, and returns the revision that clients have
/// seen.
async fn write_and_stop(cluster: &Script) -> u64 {
    let leader = cluster.leader().await;
    for _ in 0..3 {
        cluster.put(leader, "lost").await;
    }
    let seen = cluster.revision(leader);
    MEMBERS.into_iter().for_each(|member| cluster.kill(member));
    seen
}

#[test]
fn a_forced_member_reuses_no_revision_wherever_its_power_fails() {
    for call in power_cuts() {
        Script::run(async |cluster| {
            let survivor = cluster.leader().await % 3 + 1;
            cluster.put(survivor, "kept").await;
            cluster.kill(survivor);
            let seen = write_and_stop(cluster).await;
            cluster.begin_force(survivor);
            cluster.cut_power_in_call(survivor, call);
            sleep(Duration::from_secs(10)).await;
            // The operator repeats the step, whether or not it has taken effect.
            cluster.kill(survivor);
            cluster.force(survivor).await;
            assert_not_misled(cluster, survivor, seen).await;
        });
    }
}

#[test]
fn restored_members_reuse_no_revision_wherever_the_power_of_one_fails() {
    for call in power_cuts() {
        Script::run(async |cluster| {
            cluster.put(1, "kept").await;
            sleep(Duration::from_secs(1)).await;
            let copies = MEMBERS.map(|member| (member, cluster.copy_disk(member)));
            let seen = write_and_stop(cluster).await;
            for (member, copy) in copies {
                cluster.begin_restore(member, copy, 1_000_000);
            }
            cluster.cut_power_in_call(1, call);
            sleep(Duration::from_secs(15)).await;
            // This also ends the wait for a call that has not come.
            cluster.kill(1);
            cluster.start(1).await;
            for member in MEMBERS {
                assert_not_misled(cluster, member, seen).await;
            }
            assert_eq!(cluster.revision(3), 1_000_003);
        });
    }
}

#[test]
fn the_newest_copy_is_kept_although_its_raise_is_slow() {
    Script::run(async |cluster| {
        cluster.put(1, "older").await;
        sleep(Duration::from_secs(1)).await;
        let older = [2, 3].map(|member| (member, cluster.copy_disk(member)));
        cluster.put(1, "kept").await;
        sleep(Duration::from_secs(1)).await;
        let newest = cluster.copy_disk(1);
        let seen = write_and_stop(cluster).await;
        cluster.begin_restore(1, newest, 1_000_000);
        sleep(Duration::from_secs(1)).await;
        cluster.slow_down_calls(1, Duration::from_secs(30));
        for (member, copy) in older {
            cluster.begin_restore(member, copy, 1_000_000);
        }
        sleep(Duration::from_secs(10)).await;
        cluster.slow_down_calls(1, Duration::ZERO);
        sleep(Duration::from_secs(40)).await;
        for member in MEMBERS {
            assert_not_misled(cluster, member, seen).await;
        }
    });
}
