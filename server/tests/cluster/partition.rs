//! A leader whose peer link goes dead while its clients still reach it: the majority goes on, the old leader
//! neither answers from the past nor acknowledges what it cannot replicate, and comes back by itself.

use std::time::Duration;

use kelson_launcher::client::{bytes, kv_pairs, put, single};
use kelson_launcher::eventually;
use kelson_proto::v3lockpb::LockRequest;
use tokio::time::Instant;

use crate::cluster::load::{Load, Route, errors, fresh_writers};
use crate::cluster::members::Members;
use crate::cluster::netns;
use crate::cluster::settings::{MEMBERS, kelson};
use crate::cluster::verdict::judge;
use crate::daemon::status::browser::Browser;

/// How long the link stays dead: several election timeouts, and longer than a client's request may take.
const CUT_FOR: Duration = Duration::from_secs(9);

/// Writes that show that the majority goes on.
const WRITES: u64 = 500;

#[tokio::test]
async fn a_partitioned_leader_is_replaced_and_never_answers_from_the_past() {
    let Some((_only, networks)) = netns::exclusive().await else {
        return;
    };
    let cluster = Members::start_apart(&kelson(), networks).await;
    let old = cluster.leader(0).await;
    let survivor = (old + 1) % MEMBERS;
    cluster.client(old).put("z/marker", "before").await;
    let load = Load::start(&cluster, fresh_writers(), 0, Route::Pinned);
    load.shared.progress(WRITES).await;

    load.shared.fault_begins(old);
    load.shared.pulse.restart();
    let cut_at = Instant::now();
    cluster.networks().cut(old);
    // Asked of the old leader from the first moment on, while it may still believe that it leads.
    let doubtful = cluster.client(old);
    let mut asked_early = tokio::task::JoinSet::new();
    asked_early.spawn(async move { doubtful.put_request(put("z/lonely", "x")).await });
    let new = cluster.leader_after(survivor, old).await;
    load.shared.progress(WRITES).await;
    let gap = load.shared.pulse.longest();
    let marked_at = cluster.client(survivor).put("z/marker", "after").await;

    let lonely = asked_early.join_next().await.expect("one was asked").expect("no panic");
    let refused = lonely.expect_err("nobody but the old leader has seen this put");
    let stale = cluster.client(old).range(single("z/marker")).await;
    assert!(stale.is_err(), "a linearizable read without a quorum: {stale:?}");
    let mut serializable = single("z/marker");
    serializable.serializable = true;
    let local = cluster.client(old).range(serializable).await.expect("needs no quorum");
    let found = kv_pairs(&local.kvs).pop().expect("the key exists");
    assert_eq!(found.value.as_ref(), b"before");
    // The length of the fault, not a wait for anything.
    tokio::time::sleep_until(cut_at + CUT_FOR).await;

    cluster.networks().heal(old);
    let healed_at = Instant::now();
    let client = cluster.client(old);
    let answer =
        eventually("a read through the old leader", || async { client.range(single("z/marker")).await.ok() })
            .await;
    let back_after = healed_at.elapsed();
    let pair = kv_pairs(&answer.kvs).pop().expect("the key exists");
    assert_eq!(
        (pair.value.as_ref(), pair.mod_revision),
        (b"after".as_slice(), marked_at),
        "a read from the past"
    );
    load.shared.fault_ends(old);
    load.shared.progress(WRITES).await;
    let summary = load.stop().await;
    assert_eq!(summary.unexcused, 0, "{}", errors(&summary.writers));
    let mut revision = 0;
    for member in 0..MEMBERS {
        (revision, _) = judge(&cluster.client(member), &summary.writers, 0..=0).await;
    }
    cluster.assert_equal_hashes(revision).await;
    println!(
        "leader {old} cut off for {} s: {new} leads, {} ms without an OK write, {} ms from healing to a read through it, \
         its lonely put: {} {:?}; {} writes OK, {} failed at the others, {} at the one cut off ({})",
        CUT_FOR.as_secs(),
        gap.as_millis(),
        back_after.as_millis(),
        refused.code(),
        refused.message(),
        summary.succeeded,
        summary.unexcused,
        summary.excused,
        errors(&summary.writers)
    );
}

#[tokio::test]
async fn a_cut_off_member_withdraws_its_waiters_but_not_one_that_has_asked_again_or_got_its_lock() {
    let Some((_only, networks)) = netns::exclusive().await else {
        return;
    };
    let cluster = Members::start_apart(&kelson(), networks).await;
    let leader = cluster.leader(0).await;
    let (follower, client) = ((leader + 1) % MEMBERS, cluster.client(leader));
    let (holder, lease) = (client.grant(600).await, client.grant(600).await);
    let request = |name, lease| LockRequest { name: bytes(name), lease };
    let is_queued = async |name: &str| client.get(&format!("{name}/{lease:x}")).await.is_some();
    let mut waiters = tokio::task::JoinSet::new();
    for name in ["taken", "busy", "released", "repeated"] {
        client.lock().lock(request(name, holder)).await.unwrap();
        let (mut service, request) = (cluster.client(follower).lock(), request(name, lease));
        waiters.spawn(async move { service.lock(request).await });
        eventually("the waiter's key", async || is_queued(name).await).await;
    }
    // Two calls share this key, and the one that stays has created it.
    client.lock().lock(request("shared", holder)).await.unwrap();
    let (mut service, shared) = (client.lock(), request("shared", lease));
    let mut staying = tokio::task::JoinSet::new();
    staying.spawn(async move { service.lock(shared).await });
    eventually("the waiter's key", async || is_queued("shared").await).await;
    let (mut service, shared) = (cluster.client(follower).lock(), request("shared", lease));
    waiters.spawn(async move { service.lock(shared).await });
    cluster.client(follower).put("after", "the second call").await;
    // The follower has applied all keys, so their callers wait.
    cluster.client(follower).revision().await;

    cluster.networks().cut(follower);
    eventually("the loss of the leader", async || {
        cluster.status(follower).await.is_some_and(|status| status.leader == 0)
    })
    .await;
    waiters.shutdown().await;
    for name in ["taken", "released", "shared"] {
        client.delete(&format!("{name}/{holder:x}")).await;
    }
    client.lock().lock(request("taken", lease)).await.unwrap();
    staying.join_all().await.remove(0).unwrap();
    let (mut service, again) = (client.lock(), request("repeated", lease));
    let mut repeated = tokio::task::JoinSet::new();
    repeated.spawn(async move { service.lock(again).await });
    let waiting_key = async || client.get(&format!("repeated/{lease:x}")).await;
    eventually("the claim", async || waiting_key().await.is_some_and(|own| own.version == 2)).await;
    let claimed = waiting_key().await;
    // The length of the fault, not a wait for anything.
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.networks().heal(follower);

    for name in ["busy", "released"] {
        eventually("the withdrawal", async || !is_queued(name).await).await;
    }
    cluster.client(follower).put("after", "all withdrawals").await;
    assert!(is_queued("taken").await && is_queued("shared").await);
    client.delete(&format!("repeated/{holder:x}")).await;
    repeated.join_all().await.remove(0).unwrap();
    // The call has kept its place, and has needed no write at its turn, which a NOSPACE alarm would refuse.
    assert_eq!(waiting_key().await, claimed);
}

#[tokio::test]
async fn the_page_of_a_cut_off_member_shows_that_it_has_no_quorum_and_advises_no_recovery() {
    let Some((_only, networks)) = netns::exclusive().await else {
        return;
    };
    let cluster = Members::start_apart(&kelson(), networks).await;
    let (host, _) = cluster.endpoint(0).split_once(':').expect("a host and a port");
    let Some(mut browser) = Browser::start_for(host).await else {
        return;
    };
    browser.open(&format!("http://{}/status", cluster.endpoint(0))).await;
    browser.wait_until_healthy().await;

    cluster.networks().cut(0);
    let first = "#health .banner.critical:first-child";
    browser.wait_for(first, "No quorum: this member reaches only 1 of 3 voters.").await;
    browser.wait_for(first, "may be serving").await;
    browser.assert_not_healthy().await;
    let advises_recovery = "/lost-quorum|force-new-cluster/.test(document.body.innerText)";
    assert_eq!(browser.evaluate(advises_recovery).await, false);
    browser.screenshot("partitioned").await;
    eventually("a write of the others", async || cluster.client(1).put_request(put("k", "v")).await.is_ok())
        .await;

    cluster.networks().heal(0);
    browser.wait_until_healthy().await;
    browser.close().await;
}
