//! Users, roles and passwords on their way from etcd to Kelson and back.

use crate::member::{Member, cluster, start_all};
use crate::tools::{etcd, etcdutl, kelson, run};

fn etcdctl(member: &Member, line: &str) -> Result<String, String> {
    let flags = format!(
        "--endpoints {} --dial-timeout 30s --command-timeout 30s",
        member.client_url
    );
    run(&etcd("etcdctl"), &member.scratch, &format!("{flags} {line}"))
}

/// Enables auth with the users root and app, which may use the keys below `app/`.
fn enable(member: &Member) {
    for line in [
        "user add root:r00t",
        "user add app:s3cret",
        "user add certified --no-password",
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "user grant-role app app",
        "auth enable",
    ] {
        etcdctl(member, line).expect(line);
    }
}

/// Checks what the users of [`enable`] may do, and returns what root sees of them.
fn check(member: &Member) -> Vec<String> {
    etcdctl(member, "--user app:s3cret put app/k v").expect("its own key");
    for (line, error) in [
        ("--user app:s3cret put other v", "permission denied"),
        ("--user app:wrong get app/k", "invalid user ID or password"),
        ("--user certified:any get app/k", "no password user"),
        ("get app/k", "user name is empty"),
    ] {
        let refusal = etcdctl(member, line).expect_err(line);
        assert!(refusal.contains(error), "{line}: {refusal}");
    }
    let lines = [
        "user list",
        "role list",
        "user get app",
        "role get app",
        "auth status",
    ];
    Vec::from(lines.map(|line| etcdctl(member, &format!("--user root:r00t {line}")).expect(line)))
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn users_of_an_adopted_cluster_log_in_with_their_passwords() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &etcd("etcd"), &[]).await;
    enable(&members[0]);
    let expected = check(&members[0]);
    for member in &mut members {
        member.stop().await;
    }
    start_all(&mut members, &kelson(), &[]).await;
    // Two of them have received the users in a snapshot.
    for member in &members {
        assert_eq!(check(member), expected);
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_tail_of_etcds_log_is_applied_with_the_permissions_of_its_time() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    member.start(&etcd("etcd"), &["--backend-batch-interval=1h", "--bcrypt-cost=4"]);
    member.ready().await;
    // Each auth change makes etcd commit, so only its WAL has what follows.
    enable(&member);
    for (line, is_permitted) in [
        ("--user app:s3cret put app/own v", true),
        ("--user app:s3cret put foreign v", false),
        ("put anonymous v", false),
        ("--user root:r00t put roots v", true),
        ("--user app:s3cret del roots", false),
        ("--user app:s3cret user add intruder:x", false),
    ] {
        assert_eq!(etcdctl(&member, line).is_ok(), is_permitted, "{line}");
    }
    member.kill();
    member.start(&kelson(), &[]);
    member.ready().await;
    assert!(crate::adoption::tail_length(&member) >= 6);
    let words = |line| {
        let output = etcdctl(&member, line).unwrap();
        output.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        words("--user root:r00t get a --from-key --keys-only"),
        "app/own roots"
    );
    assert_eq!(words("--user root:r00t user list"), "app certified root");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn passwords_survive_snapshots_in_both_directions() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut first] = cluster(scratch.path(), "first");
    first.start(&kelson(), &["--bcrypt-cost=4"]);
    first.ready().await;
    enable(&first);
    let expected = check(&first);
    let mut source = first;
    for (name, tool, server) in [("etcd", etcdutl(), etcd("etcd")), ("kelson", kelson(), kelson())] {
        etcdctl(&source, &format!("--user root:r00t snapshot save {name}.db")).unwrap();
        let [mut restored] = cluster(scratch.path(), name);
        restored.restore(&tool, &format!("{name}.db")).unwrap();
        restored.start(&server, &[]);
        restored.ready().await;
        assert_eq!(check(&restored), expected, "{name}");
        source = restored;
    }
}
