//! What `kelson snapshot restore --replace` does with users who have changed since the snapshot.

use std::fs;
use std::path::Path;

use kelson_commands::backup::snapshot::read_users;
use kelson_commands::backup::snapshot::users::{PresentUsers, Rules};
use kelson_launcher::{Member, copy};
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::etcd::{Database, Status, write_copy};

use crate::backup::member::{cluster, start_all};
use crate::backup::tools::{etcd, kelson, run, shell};

const FLAGS: &[&str] = &["--bcrypt-cost=4"];
const KEPT: &str = "keep their present passwords, and not the snapshot's: app.";
const OLD_PASSWORD: &str = "these users get the snapshot's passwords: app";

fn root_flags(member: &Member) -> String {
    format!("--endpoints {} --user root:r00t --dial-timeout 1m --command-timeout 1m", member.client_url)
}

/// Runs the client command `line` as root.
fn as_root(member: &Member, line: &str) -> String {
    run(&kelson(), &member.scratch, &format!("{line} {}", root_flags(member))).expect(line)
}

fn set_password(member: &Member, password: &str) {
    let command =
        format!("{} user passwd app --interactive=false {}", kelson().display(), root_flags(member));
    shell(&member.scratch, &format!("echo {password} | {command}"));
}

/// Returns the passwords with which the user app can log in, out of all that the tests use.
async fn passwords(member: &Member) -> Vec<&'static str> {
    let mut accepted = Vec::new();
    for password in ["leaked", "second", "present"] {
        accepted.extend(member.client().log_in("app", password).await.ok().map(|_| password));
    }
    accepted
}

/// Starts a cluster of `server` in which the user app has the password `leaked`, and saves it as `s.db`.
async fn saved<const N: usize>(scratch: &Path, server: &Path) -> [Member; N] {
    let mut members = cluster(scratch, "m");
    start_all(&mut members, server, FLAGS).await;
    members[0].client().enable_auth("r00t").await;
    for line in ["user add app:leaked", "put key value", "snapshot save s.db"] {
        as_root(&members[0], line);
    }
    members
}

/// Restores the stopped `member` with `line`, and starts it. Returns the restore's output.
async fn restore(member: &mut Member, line: &str) -> String {
    let output = member.restore(&kelson(), &format!("{line} --replace")).expect(line);
    start_all(std::slice::from_mut(member), &kelson(), FLAGS).await;
    output
}

fn assert_refused(member: &Member, line: &str, why: &str) {
    let error = member.restore(&kelson(), &format!("{line} --replace")).expect_err(line);
    assert!(error.contains(why) && error.contains("--allow-weaker-auth"), "{line}: {error}");
}

#[tokio::test]
async fn a_single_member_keeps_the_present_passwords_and_gets_no_deleted_user_unasked() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = saved(scratch.path(), &kelson()).await;
    for line in ["user add gone:pw", "snapshot save later.db"] {
        as_root(&member, line);
    }
    set_password(&member, "present");
    member.kill();
    // The second restore replaces data that no member has started on.
    member.restore(&kelson(), "s.db --replace --new-revision 5000").unwrap();
    assert!(restore(&mut member, "s.db --new-revision 5000").await.contains(KEPT));
    assert_eq!(passwords(&member).await, ["present"]);

    member.kill();
    assert_refused(&member, "later.db --new-revision 6000", "the deleted user gone returns");
    restore(&mut member, "later.db --new-revision 6000 --allow-weaker-auth").await;
    assert_eq!(passwords(&member).await, ["present"]);
    member.client().log_in("gone", "pw").await.unwrap();

    for line in ["user delete app", "user add app --no-password"] {
        as_root(&member, line);
    }
    member.kill();
    restore(&mut member, "s.db --new-revision 7000").await;
    assert_eq!(passwords(&member).await, [""; 0]);

    member.kill();
    shell(scratch.path(), "echo corrupt > m0/member/snap/db");
    assert!(
        restore(&mut member, "s.db --new-revision 8000")
            .await
            .contains("Repeat any later change of a password")
    );
    assert_eq!(passwords(&member).await, ["leaked"]);
}

#[tokio::test]
async fn older_data_passes_no_password_on_to_a_newer_snapshot() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = saved(scratch.path(), &kelson()).await;
    member.stop().await;
    copy(&member.data_dir, &scratch.path().join("older"));
    start_all(std::slice::from_mut(&mut member), &kelson(), FLAGS).await;
    set_password(&member, "present");
    for line in ["user add added:pw", "snapshot save newer.db"] {
        as_root(&member, line);
    }
    member.kill();
    shell(scratch.path(), "rm -r m0; mv older m0");
    restore(&mut member, "newer.db --new-revision 5000").await;
    assert_eq!(passwords(&member).await, ["present"]);

    // The first restore takes the wrong file. Nothing shows the second one that its own file is newer.
    member.kill();
    member.wipe();
    member.restore(&kelson(), "s.db --new-revision 6000").unwrap();
    assert_refused(&member, "newer.db --new-revision 7000", OLD_PASSWORD);
    restore(&mut member, "newer.db --new-revision 7000 --allow-weaker-auth").await;
    assert_eq!(passwords(&member).await, ["present"]);
}

#[tokio::test]
async fn a_rebuilt_cluster_keeps_the_passwords_that_were_set_again() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = saved::<1>(scratch.path(), &kelson()).await;
    members[0].kill();
    members[0].wipe();
    start_all(&mut members, &kelson(), FLAGS).await;
    members[0].client().enable_auth("r00t").await;
    as_root(&members[0], "user add app:present");
    members[0].stop().await;
    restore(&mut members[0], "s.db --new-revision 5000").await;
    assert_eq!(passwords(&members[0]).await, ["present"]);
}

/// Returns a stopped cluster whose members have the passwords `present`, `present` and `second`.
async fn with_lagging_member(scratch: &Path) -> [Member; 3] {
    let mut members = saved::<3>(scratch, &kelson()).await;
    set_password(&members[2], "second");
    members[2].stop().await;
    set_password(&members[0], "present");
    members.iter_mut().for_each(Member::kill);
    members
}

/// Starts the restored `members`, and checks that each accepts only `password`.
async fn assert_all_have(members: &mut [Member], password: &str) {
    start_all(members, &kelson(), FLAGS).await;
    for member in members.iter() {
        assert_eq!(passwords(member).await, [password], "{}", member.name);
        assert_eq!(as_root(member, "auth status"), as_root(&members[0], "auth status"));
        assert_eq!(as_root(member, "get key"), "key\nvalue\n");
    }
    members.iter_mut().for_each(Member::kill);
}

#[tokio::test]
async fn several_members_get_the_same_passwords_although_their_data_differs() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = with_lagging_member(scratch.path()).await;
    shell(scratch.path(), "echo corrupt > m1/member/snap/db");
    for member in [&members[0], &members[2]] {
        assert_refused(member, "s.db --new-revision 5000", OLD_PASSWORD);
    }

    // The steps that the refusal points to.
    for line in ["restore s.db --replace --new-revision 4999", "export with-passwords.db"] {
        run(&kelson(), scratch.path(), &format!("snapshot {line} --data-dir m0")).expect(line);
    }
    for (member, flag) in members.iter().zip(["", "", "--allow-weaker-auth"]) {
        member
            .restore(&kelson(), &format!("with-passwords.db --replace --new-revision 5000 {flag}"))
            .unwrap();
    }
    assert_all_have(&mut members, "present").await;

    members[1].wipe();
    for member in &members {
        member.restore(&kelson(), "s.db --replace --new-revision 6000 --allow-weaker-auth").unwrap();
    }
    assert_all_have(&mut members, "leaked").await;
    for member in &members {
        member.restore(&kelson(), "s.db --replace --new-revision 7000").expect("no password differs");
    }
}

/// Does what `kelson cluster restore` does, without its hosts. Returns the path of the changed snapshot.
fn copy_with_passwords(members: &[Member]) -> &'static str {
    let scratch = &members[0].scratch;
    let read = |member: &Member| {
        let users = read_users(&[format!("--data-dir={}", member.data_dir.display())]).expect("readable");
        serde_json::from_str(&serde_json::to_string(&users).expect("JSON")).expect("the same JSON")
    };
    let present = PresentUsers::newest(members.iter().map(read).collect()).expect("a member");
    let open = |name| Database::open(&ReadOnlyDisk::new(), &scratch.join(name)).expect("a snapshot");
    let mut snapshot = open("s.db");
    let rules = Rules { may_keep_passwords: true, allows_weaker_auth: false };
    assert!(present.carry_over(&mut snapshot, rules).expect("no gain").has_changed);
    let mut file = Vec::new();
    write_copy(&snapshot, &mut file).expect("a copy");
    fs::write(scratch.join("copy.db"), file).expect("writable");
    let copy = open("copy.db");
    assert_eq!(copy.header(), snapshot.header());
    let keys = |database| Status::of(database, &mut |_| ()).map(|status| (status.revision, status.keys));
    assert_eq!(keys(&copy).expect("intact"), keys(&snapshot).expect("intact"));
    "copy.db"
}

#[tokio::test]
async fn a_copy_of_the_snapshot_gets_the_passwords_of_the_newest_member() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = with_lagging_member(scratch.path()).await;
    let file = copy_with_passwords(&members);
    for member in &members {
        member
            .restore(&kelson(), &format!("{file} --replace --new-revision 5000 --allow-weaker-auth"))
            .unwrap();
    }
    assert_all_have(&mut members, "present").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_passwords_in_etcds_data_are_kept() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = saved::<1>(scratch.path(), &etcd("etcd")).await;
    set_password(&members[0], "present");
    members[0].stop().await;
    copy_with_passwords(&members);
    assert!(restore(&mut members[0], "s.db --new-revision 5000").await.contains(KEPT));
    assert_eq!(passwords(&members[0]).await, ["present"]);
}
