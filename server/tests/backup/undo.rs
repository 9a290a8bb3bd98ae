//! `kelson snapshot undo` on Kelson and on etcd, and the hazards that it shares with `put-back`.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use flate2::write::DeflateEncoder;
use kelson_launcher::Member;
use serde_json::{Value, json};

use crate::backup::data::{Client, save};
use crate::backup::member::cluster;
use crate::backup::tools::{etcd, kelson, run};

async fn single(scratch: &Path, program: &Path) -> (Member, Client) {
    let [mut member] = cluster(scratch, "m");
    member.start(program, &[]);
    member.ready().await;
    let client = Client::of(&member).await;
    (member, client)
}

/// Runs `kelson snapshot` with `line` on the last snapshot of `member`.
fn snapshot(member: &Member, line: &str) -> Result<String, String> {
    run(&kelson(), &member.scratch, &format!("snapshot {line} s.db --endpoints {}", member.client_url))
}

async fn value(member: &Member, key: &str) -> Option<Vec<u8>> {
    Some(member.client().get(key).await?.value.to_vec())
}

fn object(metadata: Value) -> Vec<u8> {
    json!({"apiVersion": "v1", "kind": "Kind", "metadata": metadata}).to_string().into_bytes()
}

fn owned_by(name: &str, uid: &str) -> Vec<u8> {
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": uid});
    object(json!({"uid": "dependent", "ownerReferences": [owner]}))
}

/// Returns `plain` as kube-apiserver compresses it. The commands do not read the checksum.
fn compressed(plain: &[u8]) -> Vec<u8> {
    let mut value = b"\0k8s\x01\0\0\0\0".to_vec();
    prost::encoding::encode_varint(plain.len() as u64, &mut value);
    let mut encoder = DeflateEncoder::new(value, flate2::Compression::fast());
    encoder.write_all(plain).expect("a vector");
    encoder.finish().expect("a vector")
}

async fn a_bad_deployment_is_undone(program: &Path) {
    let scratch = tempfile::tempdir().expect("a directory");
    let (member, client) = single(scratch.path(), program).await;
    for key in ["/changed", "/deleted", "/fixed", "/late", "/binary"] {
        client.put(key, b"old", 0).await;
    }
    let first = client.put("/changed", b"new\x1b[2J\xc2\x9b", 0).await;
    client.delete_prefix("/deleted").await;
    client.put("/created", "né\u{202e}w".as_bytes(), 0).await;
    client.put("/leased", b"new", member.client().grant(600).await).await;
    client.put("/binary", &[0xff; 9], 0).await;
    client.put("/late", b"new", 0).await;
    let last = client.put("/fixed", b"new", 0).await;
    client.put("/fixed", b"good", 0).await;
    save(&member, "s.db").await;
    client.put("/late", b"good", 0).await;

    let undo =
        |flags| snapshot(&member, &format!("undo --from-revision {first} --to-revision {last} {flags}"));
    let before = client.keys_at(0).await;
    assert!(undo("--apply").expect_err("conflicts").contains("touched too: 2"));
    assert!(undo("--skip-conflicts").expect_err("a live lease").contains("would be left as they are: 1"));
    let line = format!("snapshot undo s.db --from-revision {first} --to-revision {last} --skip-conflicts");
    let mut plan = kelson_launcher::command_in(&kelson(), scratch.path());
    let plan =
        plan.args(line.split(' ')).args(["--endpoints", &member.client_url]).output().expect("it starts");
    let plan = String::from_utf8(plan.stdout).expect("text");
    assert_eq!(client.keys_at(0).await, before);
    for part in [
        "delete\t/created",
        "create\t/deleted",
        "leased\t/leased\tits lease is alive",
        "skip\t/late",
        "9 bytes, not text",
        "+ old",
        "- né",
    ] {
        assert!(plan.contains(part), "{part}: {plan}");
    }
    assert!(!plan.contains(['\x1b', '\u{9b}', '\u{202e}']), "{plan:?}");

    let revision = member.client().revision().await;
    assert!(undo("--skip-conflicts --apply").expect_err("a live lease").contains("were left as they are: 1"));
    assert_eq!(member.client().revision().await, revision + 1);
    for (key, expected) in [
        ("/changed", Some("old")),
        ("/deleted", Some("old")),
        ("/created", None),
        ("/leased", Some("new")),
        ("/fixed", Some("good")),
        ("/late", Some("good")),
    ] {
        assert_eq!(value(&member, key).await.as_deref(), expected.map(str::as_bytes), "{key}");
    }
    client.compact(first).await;
    save(&member, "s.db").await;
    assert!(undo("").expect_err("a compaction").contains("lacks the state before revision"));
}

#[tokio::test]
async fn a_bad_deployment_is_undone_on_kelson() {
    a_bad_deployment_is_undone(&kelson()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_bad_deployment_is_undone_on_etcd() {
    a_bad_deployment_is_undone(&etcd("etcd")).await;
}

#[tokio::test]
async fn an_object_is_deleted_only_without_finalizers_and_dependents() {
    let scratch = tempfile::tempdir().unwrap();
    let (member, client) = single(scratch.path(), &kelson()).await;
    let key = |name| format!("/registry/configmaps/shop/{name}");
    let with_finalizer = object(json!({"uid": "1", "finalizers": ["example.com/clean"]}));
    let first = client.put("/registry/namespaces/shop", &object(json!({"uid": "0"})), 0).await;
    for (name, value) in [
        ("final", with_finalizer.clone()),
        ("packed", compressed(&with_finalizer)),
        ("owner", object(json!({"uid": "2"}))),
        ("dependent", owned_by("owner", "2")),
        ("plain", object(json!({"uid": "3"}))),
    ] {
        client.put(&key(name), &value, 0).await;
    }
    save(&member, "s.db").await;
    let undo = |keys: &[String]| {
        let flags: String = keys.iter().flat_map(|key| [" --exact ", key]).collect();
        snapshot(&member, &format!("undo --from-revision {first} --apply{flags}"))
    };
    let before = client.keys_at(0).await;
    for (key, refusal) in [
        (key("final"), "has the finalizer example.com/clean"),
        (key("packed"), "has the finalizer example.com/clean"),
        (key("owner"), &*key("dependent")),
        ("/registry/namespaces/shop".to_owned(), "has objects that would stay behind"),
    ] {
        let error = undo(&[key]).unwrap_err();
        assert!(error.contains(refusal), "{error}");
    }
    assert_eq!(client.keys_at(0).await, before);
    let harmless = ["plain", "owner", "dependent"].map(key);
    assert!(undo(&harmless).unwrap().contains("deleted 3"));
}

#[tokio::test]
async fn owners_are_written_first_and_several_transactions_wait_for_the_controller_manager() {
    const LEASE: &str = "/registry/leases/kube-system/kube-controller-manager";
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    member.start(&kelson(), &["--max-request-bytes=50000"]);
    member.ready().await;
    let client = Client::of(&member).await;
    let key = |name: &str| format!("/registry/configmaps/shop/{name}");
    client.put("/registry/namespaces/shop", &object(json!({"uid": "0"})), 0).await;
    for name in ["large-1", "large-2"] {
        let large = object(json!({"annotations": {"a": "x".repeat(30_000)}}));
        client.put(&key(name), &large, 0).await;
    }
    // The dependent is older than the owner that has adopted it.
    client.put(&key("dependent"), &owned_by("owner", "2"), 0).await;
    for number in 0..130 {
        client.put(&key(&number.to_string()), &object(json!({})), 0).await;
    }
    client.put(&key("owner"), &object(json!({"uid": "2"})), 0).await;
    save(&member, "s.db").await;
    client.delete_prefix("/registry/configmaps/").await;

    client.put(LEASE, b"held", 0).await;
    let renewer = Client::of(&member).await;
    let renewals = async move {
        for number in 0..u64::MAX {
            renewer.put(LEASE, number.to_string().as_bytes(), 0).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let put_back = async |flags: String| {
        let line = format!("snapshot put-back s.db --endpoints {} --apply {flags}", member.client_url);
        let scratch = scratch.path().to_owned();
        tokio::task::spawn_blocking(move || run(&kelson(), &scratch, &line)).await.unwrap()
    };
    let attempts = async {
        let error = put_back("--namespace shop".to_owned()).await.unwrap_err();
        assert!(error.contains("is renewing its lease"), "{error}");
        // Only the member's refusal shows that these two do not fit into one transaction.
        let both = format!("--exact {} --exact {}", key("large-1"), key("large-2"));
        let error = put_back(both).await.unwrap_err();
        assert!(error.contains("is renewing its lease"), "{error}");
        put_back(format!("--exact {}", key("0"))).await.expect("one transaction is atomic");
    };
    tokio::select! {
        () = renewals => unreachable!("the renewals do not end"),
        () = attempts => {}
    }
    client.delete_prefix(LEASE).await;
    put_back("--namespace shop".to_owned()).await.unwrap();
    let revision = async |name| member.client().get(&key(name)).await.unwrap().mod_revision;
    assert!(revision("owner").await <= revision("dependent").await);
}

#[tokio::test]
async fn another_cluster_gets_no_keys_and_later_changes_are_mentioned() {
    let (scratch, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (member, client) = single(scratch.path(), &kelson()).await;
    let (other, _) = single(elsewhere.path(), &kelson()).await;
    let first = client.put("/password", b"secret", 0).await + 1;
    client.delete_prefix("/password").await;
    save(&member, "s.db").await;
    client.put("/later", b"bad", 0).await;
    let undo = |target: &Member| {
        let line =
            format!("snapshot undo s.db --from-revision {first} --apply --endpoints {}", target.client_url);
        let output =
            kelson_launcher::command_in(&kelson(), scratch.path()).args(line.split(' ')).output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    assert!(matches!(undo(&other), (false, error) if error.contains("check --endpoints")));
    assert_eq!(value(&other, "/password").await, None);
    assert!(matches!(undo(&member), (true, warning) if warning.contains("later changes are not undone")));
}

/// A snapshot does not say whether a transaction wrote a key, which is how a candidate campaigns.
#[tokio::test]
async fn a_key_that_may_be_a_candidate_does_not_come_back() {
    let scratch = tempfile::tempdir().unwrap();
    let (member, client) = single(scratch.path(), &kelson()).await;
    let lease = member.client().grant(600).await;
    let candidate = format!("/leader/{lease:x}");
    client.put(&candidate, b"a candidate", lease).await;
    let last_put = client.put("/leader/note", b"a service", lease).await;
    client.delete_prefix("/leader/").await;
    save(&member, "s.db").await;
    let undo = |key: &str| {
        snapshot(&member, &format!("undo --from-revision {} --exact {key} --apply", last_put + 1))
    };
    assert!(undo(&candidate).unwrap_err().contains("were left as they are: 1"));
    assert_eq!(value(&member, &candidate).await, None);
    undo("/leader/note").unwrap();
    assert_eq!(value(&member, "/leader/note").await.unwrap(), b"a service");
}
