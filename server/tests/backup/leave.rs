//! `kelson leave`. The tests that need no etcd let Kelson adopt its result.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use kelson_launcher::{Member, command_in, eventually, outcome};
use kelson_proto::etcdserverpb as pb;

use crate::backup::auth;
use crate::backup::data::{Client, save, state};
use crate::backup::member::{cluster, start_all};
use crate::backup::tools::{at_each_crash, etcd, files, kelson, number_after, run, shell, tree};

/// Returns `kelson` with the words of `line` and the directories of `member`.
fn tool(member: &Member, line: &str) -> Command {
    let mut command = command_in(&kelson(), &member.scratch);
    command.args(line.split_whitespace());
    command.arg("--data-dir").arg(&member.data_dir);
    command.arg("--wal-dir").arg(member.wal_dir.clone().unwrap_or_default());
    command
}

fn leave(member: &Member, line: &str) -> Result<String, String> {
    outcome(&mut tool(member, &format!("leave {line}")))
}

/// Requires that `line` fails with `why`, and changes nothing.
fn assert_refused(member: &Member, line: &str, why: &str) {
    let before = files(member);
    let error = leave(member, line).expect_err(line);
    assert!(error.contains(why), "{line}: {error}");
    assert_eq!(files(member), before, "{line}");
}

/// Returns the id of the etcd cluster in the output of a leave.
pub(super) fn cluster_id(output: &str) -> String {
    let rest = output.split_once("of etcd cluster ").expect(output).1;
    rest.split_once(':').expect(output).0.to_owned()
}

/// Returns a running single member with a few keys. Its directory's name needs quoting in a shell.
async fn single(scratch: &Path, has_wal_dir: bool) -> Member {
    let [mut member] = cluster(scratch, "m");
    member.data_dir = scratch.join("it's data");
    member.wal_dir = has_wal_dir.then(|| scratch.join("wal"));
    start_all(std::slice::from_mut(&mut member), &kelson(), &[]).await;
    Client::of(&member).await.fill(0).await;
    member
}

async fn restart(member: &mut Member, program: &Path) {
    start_all(std::slice::from_mut(member), program, &[]).await;
}

/// Runs the command that Kelson names when it refuses the directory of `member`.
///
/// Without a plan nothing has changed and Kelson would start, so the operator repeats `line` unprompted.
async fn finish_as_told(member: &mut Member, line: &str) {
    if !member.data_dir.join("member.leaving/exchange.json").exists() {
        leave(member, line).expect("the repeated command succeeds");
        return;
    }
    let log = member.refusal(&kelson()).await;
    let command = log.split_once("run `kelson ").and_then(|(_, rest)| rest.split_once('`'));
    let command = command.expect(&log).0.replace("\\\"", "\"");
    shell(Path::new("/"), &format!("{} {command}", kelson().display()));
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn a_leave_that_crashes_at_any_step_is_finished_by_the_command_that_kelson_names() {
    for has_wal_dir in [false, true] {
        let scratch = tempfile::tempdir().unwrap();
        let mut member = single(scratch.path(), has_wal_dir).await;
        let expected = state(&member).await;
        member.stop().await;
        let original = tree(&member.data_dir.join("member"));
        let mut results = Vec::new();
        let check = async |member: &mut Member, is_committed: bool| {
            if !is_committed {
                finish_as_told(member, "").await;
            }
            assert!(leave(member, "").unwrap().contains("member.kelson\n"));
            assert_eq!(tree(&member.data_dir.join("member.kelson")), original);
            results.push(files(member));
        };
        at_each_crash(&mut member, |member| tool(member, "leave"), check).await;
        assert!(results.iter().all(|files| *files == results[0]));
        restart(&mut member, &kelson()).await;
        assert_eq!(state(&member).await, expected);
    }
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn an_undo_that_crashes_at_any_step_puts_back_the_same_files() {
    for has_wal_dir in [false, true] {
        let scratch = tempfile::tempdir().unwrap();
        let mut member = single(scratch.path(), has_wal_dir).await;
        member.kill();
        leave(&member, "").unwrap();
        let etcds = files(&member);
        restart(&mut member, &kelson()).await;
        let lost = Client::of(&member).await.put("lost", b"v", 0).await;
        member.stop().await;
        if let Some(wal_dir) = member.wal_dir.take() {
            assert_refused(&member, "--undo", "--wal-dir");
            member.wal_dir = Some(wal_dir);
        }
        let check = async |member: &mut Member, is_committed: bool| {
            if !is_committed {
                finish_as_told(member, "--undo").await;
            }
            assert!(leave(member, "--undo").unwrap().contains("nothing was changed"));
            let mut found = files(member);
            found.retain(|path, _| !path.to_string_lossy().contains(".kelson.1"));
            assert_eq!(found, etcds);
            let export = "snapshot export e.db --data-dir";
            let kept = member.data_dir.join("member.kelson.1/snap/db");
            let exported = outcome(command_in(&kelson(), &member.scratch).args(export.split(' ')).arg(kept));
            assert!(exported.unwrap().contains(&format!("revision {lost} ")));
            fs::remove_file(member.scratch.join("e.db")).unwrap();
        };
        at_each_crash(&mut member, |member| tool(member, "leave --undo"), check).await;
    }
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn a_leave_that_finds_an_undo_or_cannot_use_its_file_does_not_report_success() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = single(scratch.path(), false).await;
    member.kill();
    leave(&member, "").unwrap();
    restart(&mut member, &kelson()).await;
    Client::of(&member).await.put("lost", b"v", 0).await;
    member.stop().await;
    outcome(&mut tool(&member, "snapshot export newest.db")).unwrap();
    outcome(tool(&member, "leave --undo").env("GOFAIL_FAILPOINTS", "exchangeAfterMove=panic")).unwrap_err();
    let error = leave(&member, "").unwrap_err();
    assert!(error.contains("lack the writes") && error.contains("member.kelson.1"), "{error}");

    // Without the record of the first leave, these are etcd's own files.
    fs::remove_file(member.data_dir.join("member/left")).unwrap();
    assert_refused(&member, "newest.db", "which no snapshot replaces");

    // What an undo has left behind after its commit point is no reason to skip a later one.
    for point in ["exchangeAfterCommit=panic", ""] {
        restart(&mut member, &kelson()).await;
        Client::of(&member).await.put("lost", b"v", 0).await;
        member.stop().await;
        drop(outcome(tool(&member, "leave --undo").env("GOFAIL_FAILPOINTS", point)));
        assert!(!member.data_dir.join("member/identity").exists(), "{point}");
    }
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn a_member_that_has_logged_nothing_since_its_adoption_gets_etcds_files_back() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = single(scratch.path(), true).await;
    member.kill();
    let id = cluster_id(&leave(&member, "").unwrap());
    let etcds = tree(&member.data_dir.join("member"));
    for point in ["importAfterSetAside", "importAfterMoveSegment", "importAfterInstall"] {
        let mut crashing = command_in(&kelson(), scratch.path());
        member.start_with(crashing.env("GOFAIL_FAILPOINTS", format!("{point}=panic")));
        assert!(!member.ended().await.success());
        let output = leave(&member, "").unwrap();
        assert!(output.contains("put back") && !output.contains("lost"), "{output}");
        assert_eq!(cluster_id(&output), id);
        assert_eq!(tree(&member.data_dir.join("member")), etcds, "{point}");
    }

    restart(&mut member, &kelson()).await;
    let revision = Client::of(&member).await.put("k", b"v", 0).await;
    member.kill();
    shell(scratch.path(), "mkdir copy; cp -a it* wal copy");
    let output = leave(&member, "--undo").unwrap();
    let loss = format!("has revision {}, and Kelson had revision {revision}\n", revision - 1);
    assert!(output.contains(&loss), "{output}");

    (member.data_dir, member.wal_dir) =
        (scratch.path().join("copy/it's data"), Some(scratch.path().join("copy/wal")));
    assert!(leave(&member, "").unwrap().contains(&format!("revision {revision},")));
    assert_refused(&member, "--undo", "does not take back");
}

#[tokio::test]
async fn members_with_other_data_get_other_cluster_ids_until_all_take_the_newest_export() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    members[0].wal_dir = Some(scratch.path().join("wal"));
    start_all(&mut members, &kelson(), &[]).await;
    Client::of(&members[0]).await.fill(0).await;
    members[0].kill();
    Client::of(&members[1]).await.put("acknowledged", b"by two", 0).await;
    let expected = state(&members[1]).await;
    members.iter_mut().for_each(Member::kill);
    let ids = members.each_ref().map(|member| cluster_id(&leave(member, "").unwrap()));
    assert!(ids[0] != ids[1] && ids[1] == ids[2], "{ids:?}");

    let mut exports = [0, 1, 2].map(|index| {
        let output = outcome(&mut tool(&members[index], &format!("snapshot export {index}.db"))).unwrap();
        let position = ["term ", "index "].map(|word| number_after(&output, word));
        (position, format!("{index}.db"))
    });
    exports.sort();
    assert_refused(&members[1], "0.db", "older than this member's log");
    let agreeing = files(&members[1]);
    for member in members.iter().chain(&members) {
        assert_eq!(cluster_id(&leave(member, &exports[2].1).unwrap()), ids[1]);
    }
    assert_eq!(files(&members[1]), agreeing);
    start_all(&mut members, &kelson(), &[]).await;
    assert_eq!(state(&members[0]).await, expected);
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs fail points")]
async fn a_second_conversion_that_crashes_at_any_step_ends_with_the_newer_data() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = single(scratch.path(), true).await;
    member.kill();
    shell(scratch.path(), "mkdir copy; cp -a it* wal copy");
    restart(&mut member, &kelson()).await;
    Client::of(&member).await.put("k", b"newer", 0).await;
    let expected = state(&member).await;
    save(&member, "newer.db").await;
    member.kill();
    shell(scratch.path(), "rm -r it* wal; mv copy/* .");
    leave(&member, "").unwrap();
    let check = async |member: &mut Member, is_committed: bool| {
        if !is_committed {
            let wal_dir = member.wal_dir.take();
            let has_plan = member.data_dir.join("member.leaving/exchange.json").exists();
            if has_plan {
                assert_refused(member, "newer.db", "the same --wal-dir");
            }
            member.wal_dir = wal_dir;
            finish_as_told(member, "newer.db").await;
        }
        restart(member, &kelson()).await;
        assert_eq!(state(member).await, expected);
        member.kill();
    };
    at_each_crash(&mut member, |member| tool(member, "leave newer.db"), check).await;
}

#[tokio::test]
async fn an_old_copy_that_a_peer_has_refused_does_not_leave() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &[]).await;
    members[0].kill();
    shell(scratch.path(), "cp -a m0 old");
    restart(&mut members[0], &kelson()).await;
    Client::of(&members[0]).await.put("k", b"v", 0).await;
    members[0].kill();
    shell(scratch.path(), "mv m0 new; mv old m0");
    members[0].refusal(&kelson()).await;
    assert_refused(&members[0], "", "a peer has refused");
    members[0].data_dir = scratch.path().join("new");
    leave(&members[0], "").unwrap();
}

#[tokio::test]
async fn a_directory_that_may_lack_acknowledged_writes_is_refused_unchanged() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = single(scratch.path(), true).await;
    assert!(leave(&member, "").unwrap_err().contains("stop the member first"));
    save(&member, "old.db").await;
    member.kill();

    // A restore with the same flags has the same ids, and soon a higher position.
    let (data_dir, wal_dir) = (member.data_dir.clone(), member.wal_dir.take());
    member.data_dir = scratch.path().join("other");
    member.restore_unchanged(&kelson(), "old.db").unwrap();
    for _ in 0..3 {
        restart(&mut member, &kelson()).await;
        Client::of(&member).await.put("k", b"of another history", 0).await;
        member.kill();
    }
    outcome(&mut tool(&member, "snapshot export other.db")).unwrap();
    member.data_dir = data_dir;
    assert_refused(&member, "", "the log is incomplete");
    member.wal_dir = wal_dir;
    restart(&mut member, &kelson()).await;
    Client::of(&member).await.put("k", b"newer", 0).await;
    member.kill();

    shell(scratch.path(), "head -c $(($(wc -c < old.db) - 32)) old.db > cut.db; : > empty.db");
    for (line, why) in [
        ("old.db", "older than this member's log"),
        ("other.db", "another history"),
        ("cut.db", "digest is missing"),
        ("empty.db", "not an etcd snapshot"),
        ("old.db other.db", "it takes only [FILE]"),
        ("old.db --undo", "takes no file"),
        ("--undo", "no adoption has kept"),
        ("--quota-backend-bytes 100000", "larger --quota-backend-bytes"),
    ] {
        assert_refused(&member, line, why);
    }
    for (mark, why) in [("removed", "was removed"), ("diverged", "differs from a peer's")] {
        let path = member.data_dir.join("member").join(mark);
        fs::write(&path, "marked").unwrap();
        assert_refused(&member, "", why);
        fs::remove_file(path).unwrap();
    }
    fs::create_dir(scratch.path().join("empty")).unwrap();
    for (directory, why) in [("empty", "holds no member"), ("missing", "no such directory")] {
        let error = run(&kelson(), scratch.path(), &format!("leave --data-dir {directory}"));
        assert!(error.unwrap_err().contains(why));
    }
    assert!(tree(&scratch.path().join("empty")).is_empty() && !scratch.path().join("missing").exists());
    leave(&member, "--quota-backend-bytes 10000000").unwrap();
}

#[tokio::test]
async fn an_encrypted_member_leaves_with_its_key_a_warning_and_its_owner() {
    let scratch = tempfile::tempdir().unwrap();
    shell(scratch.path(), "umask 077; head -c 32 /dev/zero | base64 > keys");
    let mut members = cluster::<1>(scratch.path(), "m");
    members[0].wal_dir = Some(scratch.path().join("wal"));
    start_all(&mut members, &kelson(), &["--encryption-key-file=keys"]).await;
    let [mut member] = members;
    Client::of(&member).await.fill(0).await;
    let expected = state(&member).await;
    member.kill();
    assert_refused(&member, "", "key");
    // Only root can give files away.
    shell(scratch.path(), "[ $(id -u) != 0 ] || chown -R 4242:4243 m0 wal");
    let owner = |path: &Path| path.metadata().map(|file| (file.uid(), file.gid())).unwrap();
    let before = owner(&member.data_dir);
    assert!(leave(&member, "--encryption-key-file=keys").unwrap().contains("plaintext"));
    for path in files(&member).keys() {
        assert_eq!(owner(path), before, "{path:?}");
    }
    restart(&mut member, &kelson()).await;
    assert_eq!(state(&member).await, expected);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_of_any_version_serves_what_has_left_with_a_learner_and_users_and_is_adopted_again() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = Vec::from(cluster::<3>(scratch.path(), "m"));
    members[0].wal_dir = Some(scratch.path().join("wal"));
    start_all(&mut members, &kelson(), &[]).await;
    Client::of(&members[0]).await.fill(2).await;
    let removed = add_learner(&mut members, "removed", &kelson()).await;
    members.pop();
    members[0].client().remove_member(removed).await.unwrap();
    let learner = add_learner(&mut members, "learner", &kelson()).await;
    auth::enable(&members[0]);
    auth::etcdctl(&members[0], "--user root:r00t auth disable").unwrap();
    let expected = state(&members[0]).await;
    let listed = members[0].client().member_list().await.members;
    save(&members[3], "caught-up.db").await;
    for member in &members[1..3] {
        assert_eq!(state(member).await, expected);
    }
    members.iter_mut().for_each(Member::kill);
    let ids: Vec<_> = members.iter().map(|member| cluster_id(&leave(member, "").unwrap())).collect();
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");

    start_all(&mut members, &etcd("etcd"), &[]).await;
    assert_eq!(members[0].client().member_list().await.members, listed);
    for member in &members[..3] {
        assert_eq!(state(member).await, expected);
    }
    assert!(leave(&members[0], "").unwrap_err().contains("stop the member first"));
    let client = members[0].client();
    eventually("the promotion", async || client.promote_member(learner).await.ok()).await;
    let added = add_learner(&mut members, "added", &etcd("etcd")).await;
    eventually("the promotion", async || client.promote_member(added).await.ok()).await;
    auth::etcdctl(&members[0], "auth enable").unwrap();
    auth::etcdctl(&members[1], "--user app:s3cret put app/k v").unwrap();
    auth::etcdctl(&members[1], "--user app:s3cret put other v").unwrap_err();
    auth::etcdctl(&members[0], "--user root:r00t auth disable").unwrap();
    Client::of(&members[4]).await.put("on", b"etcd", 0).await;
    let expected = state(&members[4]).await;

    for program in [etcd("etcd"), kelson()] {
        members.iter_mut().for_each(Member::kill);
        let before = files(&members[0]);
        for line in ["", "--undo"] {
            assert!(leave(&members[0], line).unwrap().contains("nothing was changed"));
        }
        assert_refused(&members[0], "caught-up.db", "nothing is left to do");
        assert_eq!(files(&members[0]), before);
        start_all(&mut members, &program, &[]).await;
        for member in &members {
            assert_eq!(state(member).await, expected, "{}", member.name);
        }
    }
}

/// Adds a learner that runs `program` to `members`, and returns its id.
async fn add_learner(members: &mut Vec<Member>, name: &str, program: &Path) -> u64 {
    let [mut learner] = cluster(&members[0].scratch, name);
    for member in &*members {
        learner.initial_cluster += &format!(",{}={}", member.name, member.peer_url);
    }
    let add = pb::MemberAddRequest { peer_ur_ls: vec![learner.peer_url.clone()], is_learner: true };
    let client = members[0].client();
    let added = eventually("the addition", async || client.cluster().member_add(add.clone()).await.ok());
    let id = added.await.into_inner().member.expect("a member").id;
    learner.start(program, &["--initial-cluster-state=existing"]);
    learner.ready().await;
    members.push(learner);
    id
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_of_any_version_refuses_a_leave_before_its_commit_point() {
    for has_wal_dir in [false, true] {
        let scratch = tempfile::tempdir().unwrap();
        let mut member = single(scratch.path(), has_wal_dir).await;
        let expected = state(&member).await;
        member.kill();
        let check = async |member: &mut Member, is_committed: bool| {
            if !is_committed {
                member.start(&etcd("etcd"), &[]);
                assert!(!member.ended().await.success() && !member.log().contains("ready to serve"));
                leave(member, "").unwrap();
            }
            restart(member, &etcd("etcd")).await;
            assert_eq!(state(member).await, expected);
            member.kill();
        };
        at_each_crash(&mut member, |member| tool(member, "leave"), check).await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_cluster_with_a_witness_goes_back_to_etcd() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    members[2].is_witness = true;
    start_all(&mut members, &kelson(), &[]).await;
    let revision = Client::of(&members[0]).await.put("k", b"v", 0).await;
    let etcdctl = crate::backup::tools::etcd("etcdctl");
    let line = format!("--endpoints={} endpoint health --cluster -w json", members[0].client_url);
    let health = crate::backup::tools::run(&etcdctl, scratch.path(), &line).unwrap();
    assert_eq!(health.matches(r#""health":true"#).count(), 2, "{health}");
    for member in &members {
        assert_eq!(member.client().revision().await, revision);
    }
    members.iter_mut().for_each(Member::kill);
    members[2].is_witness = false;
    for member in &members {
        leave(member, "").unwrap();
    }
    start_all(&mut members, &crate::backup::tools::etcd("etcd"), &[]).await;
    assert_eq!(members[2].client().get("k").await.unwrap().mod_revision, revision);
}
