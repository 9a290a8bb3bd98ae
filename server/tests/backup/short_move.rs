//! Adoptions that start from a shadow's copy, with `--shadow-dir`.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use kelson_launcher::{Member, command_in};

use crate::backup::auth::{enable, etcdctl};
use crate::backup::data::{Client, state};
use crate::backup::member::{cluster, start_all};
use crate::backup::shadow::lone_etcd;
use crate::backup::shadow_process::{Shadow, directory};
use crate::backup::tools::{etcd, import_points, kelson, shell};
use crate::backup::traffic::Traffic;

pub const TAKEN: &str = "took over the shadow's copy";
const IGNORED: &str = "ignoring the shadow's copy";

fn start_on(member: &mut Member, copy: &Path) {
    member.start(&kelson(), &[&format!("--shadow-dir={}", copy.display())]);
}

/// One log is shorter than the others, one shadow is killed, and the others stop before the last writes.
#[tokio::test]
#[ignore = "needs etcd"]
async fn a_cluster_of_any_version_moves_on_its_copies_without_a_snapshot() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &etcd("etcd"), &[]).await;
    Client::of(&members[0]).await.fill(1).await;
    let mut shadows = Vec::new();
    for member in &members {
        shadows.push(Shadow::of(member, &[]).await);
    }
    let mut traffic = Traffic::new(&members[1], 1, false).await;
    traffic.send(200).await;
    traffic.compact().await;
    drop(shadows.pop());
    for shadow in shadows {
        shadow.stop().await;
    }
    traffic.send(100).await;
    members[0].kill();
    traffic.compact().await;
    traffic.send(100).await;
    let expected = state(&members[1]).await;
    members.iter_mut().for_each(Member::kill);
    for member in &mut members {
        start_on(member, &directory(member));
    }
    for member in &members {
        member.ready().await;
        assert_eq!(state(member).await, expected);
        let log = member.log();
        assert!(log.contains(TAKEN) && !log.contains("starts empty"), "{log}");
    }
    assert!(members[0].log().contains("took the missing entries"));
    // The flag can stay.
    members[0].stop().await;
    let copy = directory(&members[0]);
    start_on(&mut members[0], &copy);
    members[0].ready().await;
    assert!(Client::of(&members[0]).await.put("after", b"the move", 0).await > expected.revision);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_copy_that_is_damaged_foreign_or_of_another_history_is_ignored() {
    let scratch = tempfile::tempdir().unwrap();
    let foreign = lone_etcd(scratch.path(), "foreign", &[]).await;
    Shadow::of(&foreign, &[]).await.stop().await;
    // The same flags give the same ids, and the same requests the same positions and revisions.
    let mut member = lone_etcd(scratch.path(), "m", &[]).await;
    let mut expected = None;
    for (name, value) in [("earlier", b"old"), ("good", b"new")] {
        member.kill();
        member.wipe();
        member.start(&etcd("etcd"), &[]);
        member.ready().await;
        let client = Client::of(&member).await;
        client.put("history", value, 0).await;
        client.fill(1).await;
        // The copy ends with a change of members, whose entry is the same in both histories.
        let id = client.ids_and_alarms().await.0;
        etcdctl(&member, &format!("member update {id:x} --peer-urls {}", member.peer_url)).unwrap();
        Shadow::of(&member, &[]).await.stop().await;
        fs::rename(directory(&member), scratch.path().join(name)).unwrap();
        client.put("last", b"", 0).await;
        expected = Some(client.state().await);
    }
    let running = Shadow::of(&member, &[]).await;
    member.kill();
    shell(scratch.path(), "cp -a m0 original; for name in rows state empty; do cp -a good $name; done");
    shell(scratch.path(), "sed s/true/null/ good/state > state/state; : > empty/copy/db");
    let mut database = fs::read(scratch.path().join("rows/copy/db")).unwrap();
    (8192..database.len()).step_by(1021).for_each(|place| database[place] ^= 1);
    fs::write(scratch.path().join("rows/copy/db"), database).unwrap();
    for (copy, reason) in [
        ("foreign0.shadow", "it is a copy of member"),
        ("earlier", "not a copy of this member's log"),
        ("m0.shadow", "still running"),
        ("rows", "damaged"),
        ("state", "corrupt"),
        ("empty", "db"),
        ("missing", "missing"),
    ] {
        start_on(&mut member, Path::new(copy));
        member.ready().await;
        let log = member.log();
        assert!(log.lines().any(|line| line.contains(IGNORED) && line.contains(reason)), "{copy}: {log}");
        assert_eq!(Some(state(&member).await), expected, "{copy}");
        member.kill();
        shell(scratch.path(), "rm -r m0; cp -a original m0");
    }
    running.stop().await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_move_on_a_copy_that_crashes_at_any_step_can_be_repeated() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = lone_etcd(scratch.path(), "m", &[]).await;
    Client::of(&member).await.fill(1).await;
    Shadow::of(&member, &[]).await.stop().await;
    Traffic::new(&member, 1, false).await.send(50).await;
    let expected = state(&member).await;
    member.kill();
    shell(scratch.path(), "mv m0 original");
    let points = import_points().filter(|point| *point != "importAfterMoveSegment");
    for point in points.chain(["adoptAfterTakeCopy"]) {
        shell(scratch.path(), "rm -rf m0 copy; cp -a original m0; cp -a m0.shadow copy");
        let mut crashing = command_in(&kelson(), scratch.path());
        member
            .start_with(crashing.arg("--shadow-dir=copy").env("GOFAIL_FAILPOINTS", format!("{point}=panic")));
        assert_eq!(member.ended().await.signal(), Some(libc::SIGABRT), "{point}");
        assert!(!member.log().contains(IGNORED), "{point}");
        start_on(&mut member, Path::new("copy"));
        member.ready().await;
        assert_eq!(state(&member).await, expected, "{point}");
        member.kill();
    }
}

/// etcd does not save its position after a login, and keeps a repeated grant that Kelson would replace.
#[tokio::test]
#[ignore = "needs etcd"]
async fn a_copy_of_any_version_is_used_only_if_it_has_etcds_permissions() {
    let grants = ["read /g", "read /g --prefix", "write /g --prefix"]
        .map(|grant| format!("role grant-permission app {grant}"));
    // Older releases do not check the lease of a put in a transaction. A failed comparison hides that in the
    // revision.
    let lock =
        |value: &str, lease: &str| format!("ver(\"app/lock\") = \"0\"\n\nput app/lock {value} {lease}\n\n\n");
    for history in ["plain", "grants", "lock"] {
        let scratch = tempfile::tempdir().unwrap();
        let mut member = lone_etcd(scratch.path(), "m", &["--bcrypt-cost=4"]).await;
        enable(&member);
        let root =
            |member: &Member, line: &str| etcdctl(member, &format!("--user root:r00t {line}")).unwrap();
        let granted = root(&member, "lease grant 900");
        let lease = format!("--lease={}", granted.split(' ').nth(1).unwrap());
        root(&member, &format!("put foreign 1 {lease}"));
        Shadow::of(&member, &["--user=root:r00t"]).await.stop().await;
        grants.iter().filter(|_| history == "grants").for_each(|line| drop(root(&member, line)));
        for txn in [lock("first", &lease), lock("second", "")].iter().filter(|_| history == "lock") {
            fs::write(scratch.path().join("txn"), txn).unwrap();
            let (program, url) = (etcd("etcdctl"), &member.client_url);
            shell(
                scratch.path(),
                &format!("{} --endpoints {url} --user app:s3cret txn < txn || true", program.display()),
            );
        }
        root(&member, "put last 1");
        let seen = |member: &Member| [root(member, "role get app"), root(member, "get a --from-key")];
        let expected = seen(&member);
        member.stop().await;
        start_on(&mut member, Path::new("m0.shadow"));
        member.ready().await;
        assert_eq!(seen(&member), expected, "{history}");
        assert_eq!(member.log().contains(TAKEN), history == "plain", "{history}");
    }
}
