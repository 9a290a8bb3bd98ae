//! `docs/by-hand.md`, "Restore from disk snapshots". Deleting `member/incarnations`, as releases before
//! 0.4.0 need, is tested beside `--restored`.

use std::sync::atomic::{AtomicU64, Ordering};

use rand::RngExt;

use crate::procedures::drill::{ALL, Drill, seeds};

/// Why a member stops whose copy has writes that the running cluster lacks.
const IS_AHEAD: &str = "has another history";

/// Why a member stops that a peer knows from a later run.
const IS_OLD: &str = "is older than that run";

/// The members from the oldest copy to the newest, and a revision that two of the copies have.
struct Copies {
    members: [usize; 3],
    floor: i64,
}

/// Copies the members one after the other, with elections and restarts in between, so that the copies differ
/// in terms, sessions and entries.
async fn take_copies(drill: &mut Drill) -> Copies {
    let members = drill.shuffled();
    let mut applied = Vec::new();
    for member in members {
        applied.push(drill.write_through(member).await);
        drill.stop(member).await;
        drill.copy_out(member, &format!("copy-{member}"));
        drill.spawn(member);
        drill.write_through_all(&ALL).await;
        // A restored member skips one incarnation, so it takes two more restarts to put a later session into
        // the other copies.
        for _ in (0..2).filter(|_| member == members[0]) {
            drill.stop(member).await;
            drill.spawn(member);
            drill.write_through_all(&ALL).await;
        }
        let leader = drill.cluster.leader().await.unwrap_or(member);
        drill.stop(leader).await;
        drill.write_through((leader + 1) % ALL.len()).await;
        drill.spawn(leader);
        drill.write_through_all(&ALL).await;
    }
    Copies { members, floor: applied[1] }
}

fn delete_records(drill: &Drill, member: usize) {
    std::fs::remove_file(drill.cluster.data(member).join("member/incarnations")).expect("the file exists");
}

async fn restore(drill: &mut Drill, copies: &Copies, members: &[usize]) {
    drill.stop_and_lose(&ALL, copies.floor).await;
    let (flag, revision) = (new_token(drill), new_revision());
    for member in members {
        drill.copy_in(*member, &format!("copy-{member}"));
        drill.cluster.set_flags(*member, &[&flag, &revision]);
    }
}

/// Returns `--restored` with a token that no member has seen.
fn new_token(drill: &mut Drill) -> String {
    format!("--restored={}", drill.rng.random::<u64>())
}

/// Returns `--new-revision` with a revision far above that of every earlier call.
fn new_revision() -> String {
    static RESTORES: AtomicU64 = AtomicU64::new(1);
    format!("--new-revision={}000000000", RESTORES.fetch_add(1, Ordering::Relaxed))
}

/// Requires that at most the newest copy is refused, and replaces it then.
async fn finish(mut drill: Drill, [oldest, middle, newest]: [usize; 3]) {
    drill.write_through_all(&[oldest, middle]).await;
    if !drill.serves_or_is_refused(newest, IS_AHEAD).await {
        // The verdict is durable.
        drill.spawn(newest);
        drill.assert_refused(newest, IS_AHEAD).await;
        drill.replace(newest, oldest).await;
    }
    drill.finish().await;
}

#[tokio::test]
async fn in_any_order() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let copies = take_copies(&mut drill).await;
        restore(&mut drill, &copies, &ALL).await;
        drill.spawn_in_any_order(&ALL).await;
        finish(drill, copies.members).await;
    }
}

#[tokio::test]
async fn with_the_oldest_copy_last() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let copies = take_copies(&mut drill).await;
        let [oldest, middle, newest] = copies.members;
        restore(&mut drill, &copies, &ALL).await;
        drill.spawn_in_any_order(&[middle, newest]).await;
        drill.write_through_all(&[middle, newest]).await;
        drill.spawn(oldest);
        drill.finish().await;
    }
}

#[tokio::test]
async fn with_the_newest_copy_last() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let copies = take_copies(&mut drill).await;
        let [oldest, middle, newest] = copies.members;
        restore(&mut drill, &copies, &ALL).await;
        drill.spawn_in_any_order(&[oldest, middle]).await;
        drill.write_through_all(&[oldest, middle]).await;
        // Without the middle one, the newest copy would win an election against the writes after the restore.
        drill.stop(middle).await;
        drill.spawn(newest);
        drill.assert_refused(newest, IS_AHEAD).await;
        drill.spawn_with_a_kill(middle).await;
        drill.spawn(newest);
        finish(drill, copies.members).await;
    }
}

#[tokio::test]
async fn with_the_newest_copy_slowest_to_campaign() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let copies = take_copies(&mut drill).await;
        let [oldest, middle, newest] = copies.members;
        restore(&mut drill, &copies, &ALL).await;
        let (flag, revision) = (new_token(&mut drill), new_revision());
        (drill.cluster).set_flags(newest, &[&flag, &revision, "--election-timeout=4000"]);
        drill.spawn(newest);
        drill.wait_for_log(newest, "waiting to resume from a copy").await;
        for member in [oldest, middle] {
            drill.cluster.set_flags(member, &[&flag, &revision]);
            drill.spawn(member);
        }
        drill.write_through_all(&ALL).await;
        drill.finish().await;
    }
}

#[tokio::test]
async fn twice_and_with_one_member_forgotten() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let copies = take_copies(&mut drill).await;
        let [oldest, middle, newest] = copies.members;
        restore(&mut drill, &copies, &ALL).await;
        // The newest copy wins if it runs when the others start.
        drill.spawn(newest);
        drill.wait_for_log(newest, "waiting to resume from a copy").await;
        drill.spawn_in_any_order(&[oldest, middle]).await;
        drill.write_through_all(&ALL).await;

        restore(&mut drill, &copies, &[oldest, middle]).await;
        drill.spawn_in_any_order(&[oldest, middle]).await;
        drill.write_through_all(&[oldest, middle]).await;
        drill.spawn(newest);
        finish(drill, copies.members).await;
    }
}

#[tokio::test]
async fn without_the_flag_at_first_and_then_by_deleting_the_records() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let copies = take_copies(&mut drill).await;
        let [oldest, middle, newest] = copies.members;
        drill.stop_and_lose(&ALL, copies.floor).await;
        for member in [newest, middle, oldest] {
            drill.copy_in(member, &format!("copy-{member}"));
            drill.spawn(member);
            let text = if member == newest { "serving peer traffic" } else { "looks restored" };
            drill.wait_for_log(member, text).await;
        }
        for member in ALL {
            drill.cluster.kill(member);
            delete_records(&drill, member);
        }
        drill.spawn_in_any_order(&ALL).await;
        finish(drill, copies.members).await;
    }
}

#[tokio::test]
async fn on_one_member_of_a_running_cluster() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let [oldest, middle, _] = take_copies(&mut drill).await.members;
        drill.stop(oldest).await;
        drill.copy_in(oldest, &format!("copy-{oldest}"));
        // Beside a quorum the flag is only recorded, however often it is given.
        let flag = new_token(&mut drill);
        for _ in 0..2 {
            drill.restart_with(oldest, &[&flag]).await;
            drill.assert_refused(oldest, IS_OLD).await;
        }
        // Each attempt raises the incarnation and the term, until only the log gives the copy away.
        for _ in 0..6 {
            delete_records(&drill, oldest);
            drill.spawn(oldest);
            drill.assert_refused(oldest, IS_OLD).await;
        }
        drill.replace(oldest, middle).await;
        drill.finish().await;
    }
}

#[tokio::test]
async fn with_the_flag_forgotten_on_one_member_and_then_renewed_on_all() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let copies = take_copies(&mut drill).await;
        let [forgotten, middle, newest] = copies.members;
        restore(&mut drill, &copies, &ALL).await;
        let (flag, revision) = (new_token(&mut drill), new_revision());
        drill.cluster.set_flags(forgotten, &[]);
        for member in [newest, middle] {
            drill.restart_with(member, &[&flag, &revision]).await;
        }
        drill.write_through_all(&[middle, newest]).await;
        drill.spawn(forgotten);
        drill.assert_refused(forgotten, IS_AHEAD).await;
        drill.restart_with(forgotten, &[&flag]).await;
        drill.write_through(forgotten).await;

        // The last step again, with another token and without the copies, loses nothing.
        let flag = new_token(&mut drill);
        for member in ALL {
            drill.stop(member).await;
            drill.cluster.set_flags(member, &[&flag, "--keep-revision"]);
        }
        drill.spawn_in_any_order(&ALL).await;
        drill.finish().await;
    }
}

#[tokio::test]
async fn with_a_forgotten_member_that_returns_after_the_log_was_purged() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &["--snapshot-count=20", "--snapshot-catchup-entries=5"]).await;
        let copies = take_copies(&mut drill).await;
        let [oldest, middle, forgotten] = copies.members;
        let lost = drill.write_through(forgotten).await;
        // The commit index is saved with a later entry.
        for _ in 0..3 {
            drill.write_through(forgotten).await;
        }
        restore(&mut drill, &copies, &[oldest, middle]).await;
        drill.spawn_in_any_order(&[oldest, middle]).await;
        while drill.write_through(oldest).await < 4 * lost {}
        // The log is purged after the next checkpoint.
        tokio::time::sleep(std::time::Duration::from_secs(6)).await;
        drill.spawn(forgotten);
        // It either stops with its directory intact, or keeps its database.
        let mut source = drill.cluster.data(forgotten);
        let serves = drill.serves_or_is_refused(forgotten, IS_AHEAD).await;
        if serves {
            let files = std::fs::read_dir(source.join("member")).expect("own data").flatten();
            let mut kept =
                files.filter(|file| file.file_name().to_string_lossy().starts_with("before-restore-"));
            source = kept.next().expect("the former database").path();
        }
        let mut export = std::process::Command::new(&*crate::procedures::drill::KELSON);
        export.args(["snapshot", "export"]).arg(drill.path("kept.db")).arg("--data-dir").arg(source);
        let output = export.output().expect("the binary starts");
        let revision = crate::procedures::snapshots::number_after("revision ", &output);
        assert!(revision >= lost as u64, "{output:?}");
        if !serves {
            drill.replace(forgotten, oldest).await;
        }
        drill.finish().await;
    }
}

#[tokio::test]
async fn a_leader_that_has_handed_over_starts_without_its_records() {
    for seed in seeds() {
        let mut drill = Drill::start(seed, &[]).await;
        let leader = drill.cluster.leader().await.expect("a leader");
        drill.clients.stop(true).await;
        drill
            .cluster
            .terminate(leader, std::time::Duration::from_secs(60))
            .await
            .expect("a graceful shutdown");
        delete_records(&drill, leader);
        drill.clients.start();
        drill.spawn(leader);
        drill.finish().await;
    }
}
