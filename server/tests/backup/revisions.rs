//! The revision and the term of a cluster that is restored from one file several times.

use kelson_launcher::{Member, outcome, shifted_clock};

use crate::backup::data::{Client, save, state};
use crate::backup::member::{cluster, start_all};
use crate::backup::restore::saved;
use crate::backup::tools::{kelson, number_after};

/// Restores `members` from `s.db`, and returns their common revision and whether they were warned.
fn restore(members: &[Member], flags: &str) -> (i64, bool) {
    let restore = |member: &Member| {
        if member.data_dir.exists() {
            member.wipe();
        }
        let output = member.restore(&kelson(), &format!("s.db {flags}")).expect(flags);
        (number_after(&output, "revision:"), output.contains("pass --new-revision"))
    };
    let results: Vec<_> = members.iter().map(restore).collect();
    assert!(results.iter().all(|result| *result == results[0]), "{results:?}");
    results[0]
}

#[tokio::test]
async fn each_restore_of_a_single_member_is_above_the_last() {
    let (scratch, _source, saved) = saved().await;
    let mut members = cluster::<1>(scratch.path(), "m");
    let mut seen = saved.revision;
    let rollback = |dropped: i64| format!("--to-revision {}", saved.revision - dropped);
    for flags in [String::new(), rollback(2), rollback(4), String::new(), rollback(1)] {
        let (revision, warned) = restore(&members, &flags);
        start_all(&mut members, &kelson(), &[]).await;
        assert!(revision > seen && revision < 10_i64.pow(14) && !warned);
        assert_eq!(state(&members[0]).await.compact_revision, revision);
        seen = Client::of(&members[0]).await.put("k", b"v", 0).await;
        members[0].kill();
    }
}

#[tokio::test]
async fn several_members_are_restored_only_with_a_revision_that_they_share() {
    let (scratch, _source, saved) = saved().await;
    let mut members = cluster::<3>(scratch.path(), "m");
    let rollback = format!("--to-revision {}", saved.revision);
    for flags in ["", "--bump-revision 0", &rollback] {
        let refusal = members[0].restore(&kelson(), &format!("s.db {flags}")).unwrap_err();
        assert!(!members[0].data_dir.exists());
        let advice = refusal.split([' ', ',']).find(|word| word.starts_with("--new-revision="));
        let (revision, warned) = restore(&members, advice.expect(&refusal));
        assert!(revision > saved.revision + 1_000_000 && !warned);
        members.iter().for_each(Member::wipe);
    }
    assert_eq!(restore(&members, "--keep-revision"), (saved.revision, false));
    let far =
        members[0].restore(&kelson(), "s.db --replace --bump-revision 100000000000000 --mark-compacted");
    assert!(far.unwrap().contains("more than 14 digits"));
    assert_eq!(
        restore(&members, &format!("{rollback} --new-revision 1700000000000000")),
        (1_700_000_000_000_000, false)
    );
    start_all(&mut members, &kelson(), &[]).await;
    for member in &members {
        let restored = state(member).await;
        assert_eq!((restored.keys, restored.compact_revision), (saved.keys, 1_700_000_000_000_000));
    }
}

/// Starts `members`, and returns their term once they are stopped again. A snapshot is saved as `s.db` if
/// `saves` is set.
async fn term_of_run(members: &mut [Member], saves: bool) -> u64 {
    start_all(members, &kelson(), &[]).await;
    if saves {
        save(&members[0], "s.db").await;
    }
    let term = members[0].client().status().await.expect("a status").raft_term;
    members.iter_mut().for_each(Member::kill);
    term
}

#[tokio::test]
async fn each_restore_of_a_single_member_has_a_higher_term() {
    let (scratch, _source, _) = saved().await;
    let mut members = cluster::<1>(scratch.path(), "m");
    let mut seen = 0;
    for flags in ["", "", "--keep-revision", "--keep-revision", "--bump-revision 9 --mark-compacted"] {
        restore(&members, flags);
        let term = term_of_run(&mut members, false).await;
        assert!(term > seen, "{term} after {seen} with {flags:?}");
        seen = term;
    }
}

#[tokio::test]
async fn each_restore_of_several_members_has_a_higher_term() {
    let (scratch, _source, _) = saved().await;
    let mut members = cluster::<3>(scratch.path(), "m");
    let mut seen = 0;
    for (flags, saves) in
        [("--new-revision 1000000", false), ("--new-revision 1100000", true), ("--keep-revision", false)]
    {
        restore(&members, flags);
        // The margin exceeds the random part of a restore's term.
        let term = term_of_run(&mut members, saves).await;
        assert!(term > seen + (1 << 19), "{term} after {seen} with {flags:?}");
        seen = term;
    }
}

#[tokio::test]
async fn a_forced_start_on_a_restored_snapshot_keeps_the_revision_of_the_restore() {
    let (scratch, _source, saved) = saved().await;
    let mut members = cluster::<1>(scratch.path(), "m");
    restore(&members, "--keep-revision");
    start_all(&mut members, &kelson(), &["--force-new-cluster"]).await;
    assert_eq!(state(&members[0]).await, saved);
}

#[tokio::test]
async fn a_restore_takes_no_revision_from_a_clock_that_is_far_off() {
    let (scratch, _source, _) = saved().await;
    let ([single], [of_three, ..]) = (cluster::<1>(scratch.path(), "m"), cluster::<3>(scratch.path(), "n"));
    for offset in ["-26y", "+40y"] {
        let Some(clock) = shifted_clock(offset) else { return };
        let restore = |member: &Member, line| outcome(member.restoring(&kelson(), line).envs(clock.clone()));
        for member in [&single, &of_three] {
            let refusal = restore(member, "s.db").unwrap_err();
            assert!(refusal.contains("clock") && refusal.contains("pass --new-revision with"), "{refusal}");
            assert!(!member.data_dir.exists());
            for line in ["s.db --new-revision 1000000", "s.db --keep-revision"] {
                restore(member, line).unwrap();
                member.wipe();
            }
        }
    }
    // A cluster that has 15 digits already keeps following the clock.
    let long = 10_i64.pow(14);
    single.restore(&kelson(), &format!("s.db --new-revision {long}")).unwrap();
    assert!(number_after(&single.restore(&kelson(), "s.db --replace").unwrap(), "revision:") > 10 * long);
}
