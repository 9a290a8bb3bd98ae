//! `kelson snapshot restore --replace`.

use std::path::Path;

use kelson_launcher::Member;

use crate::backup::data::{Client, state};
use crate::backup::member::{cluster, start_all};
use crate::backup::restore::saved;
use crate::backup::tools::{at_each_crash, files, kelson, number_after, shell, tree};

const LINE: &str = "s.db --replace --new-revision 5000";

/// Requires that the restore `line` fails with `why`, and changes nothing.
fn assert_refused(member: &Member, line: &str, why: &str) {
    let before = files(member);
    let error = member.restore(&kelson(), line).expect_err(line);
    assert!(error.contains(why), "{line}: {error}");
    assert_eq!(files(member), before, "{line}");
}

#[tokio::test]
async fn any_stopped_member_is_set_aside_and_nothing_is_deleted() {
    let (scratch, _source, saved) = saved().await;
    let leave = format!("{} leave --data-dir m0 --wal-dir wal", kelson().display());
    for harm in [
        ":",
        "echo corrupt > m0/member/snap/db",
        "rm m0/member/identity",
        "rm m0/member/snap/db",
        "rm -r wal",
        "rm -r m0",
        "rm -r m0/* wal/*",
        &leave,
    ] {
        let mut members = cluster::<1>(scratch.path(), "m");
        members[0].wal_dir = Some(scratch.path().join("wal"));
        start_all(&mut members, &kelson(), &[]).await;
        members[0].kill();
        shell(scratch.path(), &format!("{harm}; mkdir -p m0 wal; echo 1 > m0/foreign; echo 2 > wal/foreign"));
        let before = files(&members[0]);
        for _ in 0..2 {
            members[0].restore(&kelson(), LINE).expect(harm);
        }
        let after = files(&members[0]);
        for (path, checksum) in before.iter().filter(|(_, checksum)| checksum.is_some()) {
            let text = path.to_string_lossy();
            let kept = text.replace("/m0/member/", "/m0/member.replaced/");
            let is_log = path.parent() == members[0].wal_dir.as_deref() && !path.ends_with("foreign");
            let kept = kept.replacen("/wal/", if is_log { "/wal/wal.replaced/" } else { "/wal/" }, 1);
            assert_eq!(after.get(Path::new(&kept)), Some(checksum), "{harm}: {kept}");
        }
        start_all(&mut members, &kelson(), &[]).await;
        let restored = state(&members[0]).await;
        assert_eq!((restored.keys, restored.revision), (saved.keys, 5000), "{harm}");
        members[0].kill();
        shell(scratch.path(), "rm -r m0 wal");
    }
}

#[tokio::test]
async fn a_revision_that_clients_may_have_seen_is_refused() {
    let (scratch, mut source, saved) = saved().await;
    let error = source.restore(&kelson(), LINE).unwrap_err();
    assert!(error.contains("stop the member first"), "{error}");
    let [mut other] = cluster(scratch.path(), "other");
    other.wal_dir = Some(source.data_dir.join("member/wal"));
    assert!(other.restore(&kelson(), LINE).unwrap_err().contains("stop the member first"));
    source.kill();
    assert_refused(&source, "s.db", "pass --replace");
    assert_refused(&source, "missing.db --replace", "No such file");
    assert_refused(&source, "s.db --replace --keep-revision", "nothing is left to do");
    let output = source.restore_unchanged(&kelson(), "s.db --replace --initial-cluster-token new").unwrap();
    assert_eq!(number_after(&output, "revision:"), saved.revision);

    let mut members = [source];
    members[0].restore(&kelson(), LINE).unwrap();
    assert_refused(&members[0], "s.db --replace --new-revision 4999", "is at revision 5000");
    start_all(&mut members, &kelson(), &[]).await;
    members[0].kill();
    assert_refused(&members[0], LINE, "is at revision 5000");
    start_all(&mut members, &kelson(), &[]).await;
    Client::of(&members[0]).await.put("only in", b"the log", 0).await;
    members[0].kill();
    let [member] = members;
    assert_refused(&member, "s.db --replace --new-revision 5001", "is at revision 5001");
    let restore = |flags: &str| member.restore(&kelson(), &format!("s.db --replace {flags}")).unwrap();
    assert!(!restore("--new-revision 5002").contains("14 digits"));
    let rollback = format!("--to-revision {}", saved.revision);
    assert!((5003..10_i64.pow(14)).contains(&number_after(&restore(&rollback), "revision:")));

    assert!(restore("--new-revision 1700000000000000").contains("more than 14 digits"));
    assert_refused(&member, "s.db --replace --new-revision 9000000000000", "date +%s000000");
    assert!(number_after(&restore(&rollback), "revision:") > 1_700_000_000_000_000);
}

#[tokio::test]
async fn a_snapshot_without_auth_replaces_a_member_with_auth_only_on_request() {
    let (scratch, _source, _) = saved().await;
    let mut members = cluster::<1>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &[]).await;
    let [mut member] = members;
    member.client().enable_auth("p").await;
    member.kill();
    assert_refused(&member, LINE, "--allow-weaker-auth");
    member.restore(&kelson(), &format!("{LINE} --allow-weaker-auth")).unwrap();
    member.restore(&kelson(), LINE).unwrap();
}

#[tokio::test]
async fn the_flags_of_another_member_are_refused() {
    let (scratch, _source, _) = saved().await;
    let mut members = cluster::<2>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &[]).await;
    members.iter_mut().for_each(Member::kill);
    let own = std::mem::replace(&mut members[0].data_dir, scratch.path().join("m1"));
    assert_refused(&members[0], LINE, "another member's");
    shell(scratch.path(), &format!("{} leave --data-dir m1", kelson().display()));
    assert_refused(&members[0], LINE, "another member's");
    members[0].data_dir = own;
    members[0].restore(&kelson(), LINE).unwrap();
    // A member may get a new address.
    let [mut moved] = cluster(scratch.path(), "moved");
    moved.data_dir.clone_from(&members[1].data_dir);
    moved.restore(&kelson(), LINE).unwrap();
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn a_replacement_that_crashes_at_any_step_can_be_repeated() {
    let (scratch, _source, saved) = saved().await;
    for has_wal_dir in [false, true] {
        let mut members = cluster::<1>(scratch.path(), &format!("{has_wal_dir}"));
        members[0].wal_dir = has_wal_dir.then(|| scratch.path().join("wal"));
        start_all(&mut members, &kelson(), &[]).await;
        let [mut member] = members;
        member.stop().await;
        let original = tree(&member.data_dir.join("member"));
        let check = async |member: &mut Member, is_committed: bool| {
            if !is_committed {
                // `slips.rs` starts a member whose restore has ended before its plan.
                if member.data_dir.join("member.restoring/exchange.json").exists() {
                    assert!(member.refusal(&kelson()).await.contains("was interrupted"));
                }
                member.restore(&kelson(), LINE).unwrap();
            }
            assert_eq!(tree(&member.data_dir.join("member.replaced")), original);
            start_all(std::slice::from_mut(member), &kelson(), &[]).await;
            assert_eq!(Client::of(member).await.keys_at(0).await, saved.keys);
            member.kill();
        };
        at_each_crash(&mut member, |member| member.restoring(&kelson(), LINE), check).await;
    }
}

#[tokio::test]
async fn a_restore_that_lacked_the_wal_dir_can_be_repeated_with_it() {
    let (scratch, _source, saved) = saved().await;
    let mut members = cluster::<1>(scratch.path(), "m");
    members[0].wal_dir = Some(scratch.path().join("wal"));
    start_all(&mut members, &kelson(), &[]).await;
    members[0].kill();
    let wal_dir = members[0].wal_dir.take();
    members[0].restore(&kelson(), LINE).unwrap();
    members[0].wal_dir = wal_dir;
    assert!(members[0].refusal(&kelson()).await.contains("--replace"));
    members[0].restore(&kelson(), LINE).unwrap();
    start_all(&mut members, &kelson(), &[]).await;
    assert_eq!(state(&members[0]).await.keys, saved.keys);
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn a_plan_that_has_changed_nothing_is_dropped_although_its_wal_is_gone() {
    let (scratch, _source, _) = saved().await;
    let mut members = cluster::<1>(scratch.path(), "m");
    members[0].wal_dir = Some(scratch.path().join("wal"));
    let mut crashing = members[0].restoring(&kelson(), LINE);
    kelson_launcher::outcome(crashing.env("GOFAIL_FAILPOINTS", "exchangeAfterPhase=panic")).unwrap_err();
    // etcd replaces a WAL directory that has no segment.
    shell(scratch.path(), "rm -r wal/wal.restoring");
    members[0].restore(&kelson(), LINE).unwrap();
    start_all(&mut members, &kelson(), &[]).await;
}

#[tokio::test]
async fn a_member_without_its_database_or_its_records_keeps_its_owner_and_its_identity() {
    let (scratch, _source, _) = saved().await;
    let mut members = cluster::<2>(scratch.path(), "m");
    members.iter().for_each(|member| drop(member.restore(&kelson(), LINE).unwrap()));
    start_all(&mut members, &kelson(), &[]).await;
    members.iter_mut().for_each(Member::kill);
    shell(scratch.path(), "rm m1/member/incarnations m0/member/snap/db");
    let own = std::mem::replace(&mut members[0].data_dir, scratch.path().join("m1"));
    assert_refused(&members[0], LINE, "another member's");

    if !rustix::process::geteuid().is_root() {
        return kelson_launcher::skip("a change of owner needs root");
    }
    members[0].data_dir = own;
    shell(scratch.path(), "chown -R 65534 m0/member");
    members[0].restore(&kelson(), LINE).unwrap();
    shell(scratch.path(), "find m0/member/snap/db -user 65534 | grep -q db");
}
