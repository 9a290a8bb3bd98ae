//! Runs the shell blocks of the manual's sections on snapshots and of its migration pages, in order, on a
//! cluster of three. One member has a separate WAL directory. Each step that changes a member is done twice.

use std::path::Path;
use std::process::Command;

use kelson_launcher::{Member, Page, command_in, eventually, outcome};

use crate::backup::data::{Client, state};
use crate::backup::leave::cluster_id;
use crate::backup::member::{cluster, start_all};
use crate::backup::shadow_process::{EQUAL, Shadow};
use crate::backup::short_move::TAKEN;
use crate::backup::tools::{etcd, kelson, number_after, shell};

/// The shell blocks of a page, and the variables that the operator chooses while following them.
struct Runbook {
    page: Page,
    /// The value of `$REVISION`.
    revision: i64,
    /// The value of `$NEW_REVISION`.
    new_revision: i64,
}

impl Runbook {
    fn new(text: &str) -> Self {
        Self { page: Page::new(text, "sh"), revision: 0, new_revision: 0 }
    }

    /// Runs the block `name` for each of `members`. Returns the output.
    fn run(&self, name: &str, members: &[Member]) -> String {
        let block = self.page.block(name);
        assert!(!block.contains("etcdctl"), "{name} must not need etcdctl");
        self.run_block(block, members)
    }

    /// Runs the block `name` twice for each of `members`. Returns the first output.
    fn run_twice(&self, name: &str, members: &[Member]) -> String {
        let output = self.run(name, members);
        self.run(name, members);
        output
    }

    /// Sets `$NEW_REVISION` by the manual's command, which has a resolution of 1 s.
    async fn choose_revision(&mut self, members: &[Member]) {
        let later = eventually("a later revision", async || {
            let revision = number_after(&self.run("Restore a snapshot 1", &members[..1]), "");
            (revision > self.new_revision).then_some(revision)
        });
        self.new_revision = later.await;
        assert!(self.new_revision < 10_i64.pow(14));
    }

    fn run_block(&self, block: &str, members: &[Member]) -> String {
        let run =
            |member| outcome(&mut self.shell(block, member)).unwrap_or_else(|error| panic!("{block}{error}"));
        members.iter().map(run).collect()
    }

    /// Returns the command that runs `block` on the machine of `member`.
    fn shell(&self, block: &str, member: &Member) -> Command {
        let directories =
            [kelson(), etcd("etcd")].map(|path| path.parent().expect("a file").display().to_string());
        let path = format!("{}:{}", directories.join(":"), std::env::var("PATH").expect("PATH"));
        let own = |extension| member.scratch.join(&member.name).with_extension(extension);
        let mut shell = command_in(Path::new("sh"), &member.scratch);
        shell
            .args(["-euc", block])
            .envs([
                ("DATA_DIR", member.data_dir.clone()),
                ("WAL_DIR", member.wal_dir.clone().unwrap_or_default()),
                ("SHADOW_DIR", own("shadow")),
            ])
            .envs([
                ("NEW_REVISION", &self.new_revision.to_string()),
                ("PATH", &path),
                ("ETCDCTL_ENDPOINTS", &member.client_url),
                ("NAME", &member.name),
                ("PEER_URL", &member.peer_url),
                ("CLUSTER", &member.initial_cluster),
                ("REVISION", &self.revision.to_string()),
                ("PID", &member.process().map(|it| it.pid().to_string()).unwrap_or_default()),
            ]);
        shell
    }
}

async fn stop_all(members: &mut [Member]) {
    for member in members {
        member.stop().await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn back_up_and_restore() {
    let mut runbook = Runbook::new(
        &[
            Page::section(include_str!("../../../docs/backup.md"), "Take a snapshot"),
            Page::section(include_str!("../../../docs/sizing.md"), "Quota"),
            Page::section(include_str!("../../../docs/by-hand.md"), "Restore a snapshot"),
        ]
        .concat(),
    );
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    members[0].wal_dir = Some(scratch.path().join("wal"));
    start_all(&mut members, &kelson(), &[]).await;
    let client = Client::of(&members[0]).await;
    client.fill(1).await;
    let saved = client.keys_at(0).await;
    assert!(runbook.run("Take a snapshot 1", &members[1..2]).contains("TOTAL KEYS"));
    assert!(runbook.run("Quota 1", &members[1..2]).contains("\nbulk/0/ "));
    client.put("after", b"the backup", 0).await;
    stop_all(&mut members).await;
    runbook.choose_revision(&members).await;
    runbook.run_twice("Restore a snapshot 2", &members);
    start_all(&mut members, &kelson(), &[]).await;
    let client = Client::of(&members[0]).await;
    assert_eq!(client.keys_at(0).await, saved);

    let mut tries = Vec::new();
    for value in ["created", "active"] {
        let revision = client.put("/registry/namespaces/shop", value.as_bytes(), 0).await;
        tries.push((revision, client.keys_at(0).await));
    }
    let mut seen = client.delete_prefix("/registry/").await;
    // The production guide exports the endpoints of all members.
    let endpoints = members.each_ref().map(|member| member.client_url.as_str()).join(",");
    let block = runbook.page.block("Restore to a revision 1");
    assert!(
        runbook
            .run_block(&format!("ETCDCTL_ENDPOINTS={endpoints}\n{block}"), &members[..1])
            .contains(&format!("{seen}\tDELETE"))
    );
    for (revision, wanted) in tries {
        stop_all(&mut members).await;
        runbook.revision = revision;
        runbook.choose_revision(&members).await;
        runbook.run("Restore to a revision 2", &members);
        start_all(&mut members, &kelson(), &[]).await;
        for member in &members {
            let restored = state(member).await;
            assert!(restored.keys == wanted && restored.compact_revision > seen);
        }
        seen = Client::of(&members[0]).await.put("after", b"the rollback", 0).await;
    }

    stop_all(&mut members).await;
    let exported = runbook.run("Export from a stopped member 1", &members);
    assert!(exported.contains(&format!("revision {seen}")) && !exported.contains("warning"));
    let kept = runbook.run("Export from a stopped member 2", &members);
    assert!(kept.matches("exported revision").count() == 3 && !kept.contains("warning"));
    runbook.choose_revision(&members).await;
    runbook.run("Keep the present passwords 1", &members[..1]);
    runbook.page.assert_all_used();
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn move_from_etcd_and_back() {
    let mut runbook = Runbook::new(concat!(
        include_str!("../../../docs/migration.md"),
        include_str!("../../../docs/migration-by-hand.md"),
    ));
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    members[0].wal_dir = Some(scratch.path().join("wal"));
    start_all(&mut members, &etcd("etcd"), &[]).await;
    Client::of(&members[0]).await.fill(1).await;
    let original = state(&members[0]).await;
    runbook.revision = original.revision;
    let hash = original.hash_kv.to_string();
    assert_eq!(runbook.run("Migrate by hand 1", &members).matches("free space: ok").count(), 3);
    let block = format!("exec {}", runbook.page.block("Try Kelson with a shadow 1"));
    let shadows = members.each_ref().map(|member| Shadow::spawn(member, &mut runbook.shell(&block, member)));
    assert!(runbook.run("Migrate by hand 2", &members[..1]).contains(&hash));
    for mut shadow in shadows {
        shadow.prints(EQUAL).await;
        shadow.stop().await;
    }
    for member in &mut members {
        let copy = member.scratch.join(&member.name).with_extension("shadow");
        member.kill();
        member.start(&kelson(), &[&format!("--shadow-dir={}", copy.display())]);
    }
    for member in &members {
        member.ready().await;
        assert!(member.log().contains(TAKEN));
    }
    Client::of(&members[1]).await.put("written", b"to Kelson", 0).await;
    assert_eq!(runbook.run("Migrate by hand 3", &members[..1]).matches(&hash).count(), 3);

    members[0].kill();
    Client::of(&members[1]).await.put("missed", b"by one", 0).await;
    let latest = state(&members[1]).await;
    stop_all(&mut members[1..]).await;
    shell(scratch.path(), "mkdir copy; cp -a m0 m1 m2 wal copy");
    let ids = |output: &str| -> Vec<_> {
        output.lines().filter(|line| line.starts_with("member ")).map(cluster_id).collect()
    };
    let output = runbook.run_twice("Roll back by hand 1", &members);
    assert_ne!(ids(&output)[0], ids(&output)[1]);
    let positions = output.split("last entry").skip(1);
    let positions = positions.map(|text| ["term ", "index "].map(|word| number_after(text, word)));
    let (_, newest) = positions.zip(0..).max().unwrap();
    runbook.run("Roll back by hand 2", &members[newest..=newest]);
    let ids = ids(&runbook.run_twice("Roll back by hand 3", &members));
    assert!(ids.len() == 3 && ids.iter().all(|id| *id == ids[0]));
    start_all(&mut members, &etcd("etcd"), &[]).await;
    assert_eq!(state(&members[0]).await, latest);

    members.iter_mut().for_each(Member::kill);
    shell(scratch.path(), "rm -r m0 m1 m2 wal; mv copy/* .");
    runbook.run_twice("Undo the adoption 1", &members);
    start_all(&mut members, &etcd("etcd"), &[]).await;
    assert_eq!(state(&members[0]).await, original);
    // These need hosts, so they are left to the tests in `e2e/migration/`.
    for name in ["Migrate from etcd 1", "kelson-move 1", "kelson-move 2"] {
        runbook.page.block(name);
    }
    runbook.page.assert_all_used();
}
