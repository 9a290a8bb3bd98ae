//! The revision of a cluster that is restored from one file several times.

use kelson_launcher::Member;

use crate::backup::data::{Client, state};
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
