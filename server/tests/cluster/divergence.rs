//! A member whose state is not the others': it finds out by itself and stops, and the others go on.

use std::collections::BTreeMap;
use std::future::ready;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kelson_launcher::{command, eventually};
use kelson_storage::disk::os::RealDisk;
use kelson_storage::limits::{CacheBudget, WAL_SEGMENT_BYTES};
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{Store, StoreOptions};
use kelson_storage::wal::{Wal, WalOptions};
use tokio::time::Instant;

use crate::cluster::load::{Load, Route, errors, fresh_writers};
use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};
use crate::cluster::verdict::judge;
use crate::cluster::writer::Writer;

/// Writes before the fault go on for longer than the database may lag behind, so that there is a checkpoint,
/// however quick they are. It used to be a number of writes, and a faster server was killed before its first
/// checkpoint each time.
const LOADED: Duration = Duration::from_secs(3);
/// Writes between two looks at the clock.
const WRITES: u64 = 500;

/// Longest time that a diverged member may keep serving before it stops itself.
const FOUND_WITHIN: Duration = Duration::from_secs(10);

/// Times a member is killed in the hope that its log is ahead of its checkpoint.
const ATTEMPTS: u64 = 20;

/// What a member logs when it begins to serve clients.
const SERVES: &str = "ready to serve client requests";

/// Kills a follower and makes it skip a log entry. Returns it with the writers and that entry.
async fn diverge(cluster: &mut Members) -> (usize, Vec<Writer>, LogPosition) {
    let victim = (cluster.leader(0).await + 1) % MEMBERS;
    let header = cluster.status(victim).await.and_then(|status| status.header);
    let ids = header
        .map(|header| (header.cluster_id, header.member_id))
        .expect("a member of a healthy cluster answers");
    let mut writers = fresh_writers();
    let mut skipped = None;
    for round in 0..ATTEMPTS {
        let load = Load::start(cluster, writers, round, Route::Pinned);
        let loaded = Instant::now();
        while loaded.elapsed() < LOADED {
            load.shared.progress(WRITES).await;
        }
        load.shared.fault_begins(victim);
        cluster.kill(victim);
        // Nobody may ask the member that is made to differ: until it has found out, it answers wrongly.
        let summary = load.stop().await;
        assert_eq!(summary.unexcused, 0, "{}", errors(&summary.writers));
        writers = summary.writers;
        skipped = skip_one_entry(cluster.data(victim), ids);
        if skipped.is_some() {
            break;
        }
        cluster.spawn(victim);
        cluster.wait_until_healthy().await;
    }
    let skipped = skipped.expect("a killed member's checkpoint is behind its log");
    (victim, writers, skipped)
}

#[tokio::test]
async fn a_member_whose_state_differs_stays_stopped_and_the_others_go_on() {
    let mut cluster = Members::start(&kelson(), &[]).await;
    let (victim, writers, skipped) = diverge(&mut cluster).await;
    cluster.spawn(victim);
    let started = Instant::now();
    let status = eventually("the member that differs to stop", || {
        let ended = cluster[victim].exit_status();
        async move { ended }
    })
    .await;
    let found_after = started.elapsed();
    assert!(!status.success(), "{status}");
    assert!(found_after < FOUND_WITHIN, "it went on for {found_after:?}");
    let said = cluster.log(victim);
    assert!(said.contains("is not the one of member"), "{said}");
    let served = cluster.logged(victim, SERVES).len();
    for _ in 0..2 {
        cluster.spawn(victim);
        assert_eq!(cluster.exit_code(victim).await, Some(1));
    }
    assert_eq!(cluster.logged(victim, SERVES).len(), served);
    let mut export = command(kelson());
    export.args(["snapshot", "export"]).arg(cluster.data(victim).with_extension("db"));
    let export = export.arg("--data-dir").arg(cluster.data(victim)).output().expect("the binary starts");
    let refusal = String::from_utf8_lossy(&export.stderr);
    assert!(!export.status.success() && refusal.contains("differs from a peer's"), "{refusal}");

    let mut revision = 0;
    for member in (0..MEMBERS).filter(|&member| member != victim) {
        (revision, _) = judge(&cluster.client(member), &writers, 0..=ATTEMPTS).await;
    }
    cluster.assert_equal_hashes(revision).await;
    println!(
        "a member that skipped log entry {} stopped {} ms after its start",
        skipped.index,
        found_after.as_millis()
    );
}

#[tokio::test]
async fn two_members_that_differ_serve_nothing_until_the_third_decides() {
    let mut cluster = Members::start(&kelson(), &[]).await;
    let (wrong, writers, _) = diverge(&mut cluster).await;
    let [right, third] = [1, 2].map(|step| (wrong + step) % MEMBERS);
    cluster.kill(third);
    cluster.spawn(wrong);

    // The one that notices first stops, and the other notices when it is back.
    let mut served = BTreeMap::new();
    eventually("both members to stop once", || {
        for member in [wrong, right] {
            if cluster[member].exit_status().is_some() {
                assert!(cluster.log(member).contains("no quorum agrees on either"));
                assert!(served.insert(member, cluster.logged(member, SERVES).len()).is_none());
                cluster.spawn(member);
            }
        }
        ready((served.len() == 2).then_some(()))
    })
    .await;
    tokio::time::sleep(LOADED).await;
    for member in [wrong, right] {
        assert_eq!(cluster.logged(member, SERVES).len(), served[&member]);
    }

    cluster.spawn(third);
    assert_eq!(cluster.exit_code(wrong).await, Some(1));
    assert_eq!(cluster.logged(wrong, SERVES).len(), served[&wrong]);
    // The third member may have stopped too, if the wrong one was the first to respond to it.
    eventually("the right members to serve", || {
        if cluster[third].exit_status().is_some() {
            cluster.spawn(third);
        }
        ready((cluster.logged(right, SERVES).len() > served[&right]).then_some(()))
    })
    .await;
    judge(&cluster.client(right), &writers, 0..=ATTEMPTS).await;
    assert!(!cluster.data(right).join("member/diverged").exists());
}

/// Makes the database of a dead member hold one log entry as applied that it has not applied. None if the log
/// has no entry beyond the checkpoint: then the member would be refused at its start instead.
fn skip_one_entry(data: &Path, ids: (u64, u64)) -> Option<LogPosition> {
    let options = StoreOptions { database: data.join("member/snap/db"), cache: CacheBudget::default() };
    let mut store =
        Store::open(Arc::new(RealDisk::new()), options).expect("a killed member's database opens");
    let applied = store.applied()?;
    let next = LogPosition { index: applied.index + 1, ..applied };
    (next <= newest_of_log(data, ids)?).then(|| {
        store.apply_blank(next).expect("the position follows");
        store.checkpointer().step(true).expect("the disk is sound");
        next
    })
}

/// The newest position in a dead member's log.
fn newest_of_log(data: &Path, (cluster_id, member_id): (u64, u64)) -> Option<LogPosition> {
    let options = WalOptions {
        directory: data.join("member/wal"),
        cluster_id,
        member_id,
        segment_bytes: WAL_SEGMENT_BYTES,
    };
    let (_log, recovered) =
        Wal::open(Arc::new(RealDisk::new()), options, false).expect("a killed member's log opens");
    recovered.last
}
