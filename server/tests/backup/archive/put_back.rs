//! `kelson archive put-back` on keys that look like kube-apiserver's. `e2e/kubernetes/put-back.sh`
//! has a real one.

use kelson_proto::etcdserverpb::LeaseGrantRequest;
use kelson_proto::etcdserverpb::lease_client::LeaseClient;

use super::Archive;
use crate::backup::data::Client;
use crate::backup::member::{cluster, start_all};
use crate::backup::namesakes::Stories;
use crate::backup::objects::{Incident, protobuf};
use crate::backup::tools::kelson;

#[tokio::test]
async fn deletions_are_listed_and_undone_one_by_one() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (member, _) = archive.single("m", &[]).await;
    let incident = Incident::write(&member).await;
    archive.reaches(incident.last).await;
    let listed = archive.run("history --deletions").unwrap();
    let columns = |line: &str| Vec::from_iter(line.split('\t').skip(1).take(3)).join("\t");
    assert_eq!(Vec::from_iter(listed.lines().map(columns)), incident.deletions);
    let put_back = || {
        let mut command = archive.kelson();
        command.args(["archive", "put-back", &archive.url]);
        command
    };
    incident.undo(&member, put_back).await;
}

#[tokio::test]
async fn namesakes_are_told_apart() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (member, _) = archive.single("m", &[]).await;
    let stories = Stories::write(&member).await;
    archive.reaches(stories.last_revision()).await;
    let put_back = || {
        let mut command = archive.kelson();
        command.args(["archive", "put-back", &archive.url]);
        command
    };
    stories.play(&member, put_back).await;
}

#[tokio::test]
async fn an_object_that_a_base_has_as_marked_is_not_listed_as_marked_again() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let mut members = cluster::<1>(scratch.path(), "m");
    start_all(&mut members, &kelson(), &[]).await;
    let client = Client::of(&members[0]).await;
    client.put("/early", &protobuf("early", true), 0).await;
    client.put("/late", &protobuf("late", false), 0).await;
    members[0].stop().await;
    archive.start(&mut members, &[]).await;
    members[0].logs("archived a base").await;
    let client = Client::of(&members[0]).await;
    client.put("/early", &protobuf("updated", true), 0).await;
    let marked = client.put("/late", &protobuf("late", true), 0).await;
    archive.reaches(marked).await;
    let listed = archive.run("history --deletions").unwrap();
    assert!(listed.lines().count() == 1 && listed.contains(&format!("{marked}\tUPDATE\t/late")), "{listed}");
}

#[tokio::test]
async fn only_the_selected_keys_come_back_and_a_repetition_changes_nothing() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    // Lower than the limits that the command assumes.
    let (member, client) = archive.single("m", &["--max-txn-ops=20", "--max-request-bytes=300000"]).await;
    LeaseClient::new(client.0.clone()).lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
    client.put("/registry/namespaces/shop", b"active", 0).await;
    client.put("/registry/events/shop/e", b"", 7).await;
    client.put("/registry/secrets/shop/s", b"k8s:enc:aescbc:v1:old:...", 0).await;
    client.put("/registry/pods/other/p", b"old", 0).await;
    let mut revision = 0;
    for number in 0..150 {
        revision = client
            .put(&format!("/registry/pods/shop/{number}"), &vec![1; if number < 4 { 200_000 } else { 9 }], 0)
            .await;
    }
    let terminating = client.put("/registry/namespaces/shop", b"\x0a\x0bTerminating", 0).await;
    for resource in ["pods", "events", "secrets"] {
        client.delete_prefix(&format!("/registry/{resource}/")).await;
    }
    let deleted = client.put("/registry/secrets/other/s", b"k8s:enc:aescbc:v1:new:...", 0).await;
    archive.reaches(deleted).await;

    let put_back = |revision, flags: &str| {
        archive.run(&format!("put-back --endpoints {} --revision {revision} {flags}", member.client_url))
    };
    for (revision, flags, error) in [
        (revision, "--namespace shop --apply", "keys that exist with other values: 1"),
        (revision, "--namespace shop --apply --replace", "is encrypted with k8s:enc:aescbc:v1:old:"),
        (revision, "--namespace shop --apply --replace", "stop kube-controller-manager"),
        (revision, "--namespace shop --apply --replace", "keys with a lease are skipped"),
        (revision, "--namespace other --apply", "does not have that namespace"),
        (revision, "--prefix /nothing --apply", "does not have any key"),
        (revision, "--prefix= --apply", "not empty"),
        (revision, "--namespace shop --apply --skip-existing", "would stay terminating"),
        (terminating, "--namespace shop --apply", "would stay terminating"),
    ] {
        let refusal = put_back(revision, flags).unwrap_err();
        assert!(refusal.contains(error), "{flags}: {refusal}");
    }
    let plan = put_back(revision, "--namespace shop --skip-existing --force").unwrap();
    assert!(
        plan.contains("skip\t/registry/namespaces/shop\n") && plan.contains("would create 151 keys"),
        "{plan}"
    );
    assert_eq!(client.state().await.revision, deleted);

    client.put("/registry/secrets/other/t", b"k8s:enc:aescbc:v1:old:...", 0).await;
    let done = put_back(revision, "--namespace shop --replace --apply").unwrap();
    assert!(
        done.ends_with(
            "created 151 keys and replaced 1; 0 unchanged, 0 skipped as existing, 1 skipped as leased\n"
        ),
        "{done}"
    );
    let restored = client.state().await;
    assert_eq!(restored.keys.0, 152 + 2);
    assert!(
        put_back(revision, "--namespace shop --apply")
            .unwrap()
            .contains("created 0 keys and replaced 0; 152 unchanged")
    );
    assert!(
        put_back(terminating, "--namespace shop --replace --apply")
            .unwrap_err()
            .contains("was terminating then")
    );
    assert_eq!(client.state().await, restored);
    assert!(put_back(revision, "--prefix /registry/pods/other/ --apply").unwrap().contains("created 1 keys"));
}

#[tokio::test]
async fn a_value_that_the_apiserver_may_not_read_or_a_check_that_cannot_be_made_stops_it() {
    const PLAIN: &[u8] = b"k8s\0plain";
    const ENCRYPTED: &[u8] = b"k8s:enc:aescbc:v1:key:...";
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (member, client) = archive.single("m", &[]).await;
    let archived = [
        ("/registry/namespaces/hidden", ENCRYPTED),
        ("/registry/secrets/a/s", PLAIN),
        ("/registry/configmaps/a/c", PLAIN),
        ("/registry/pods/a/p", PLAIN),
        ("/elsewhere/secrets/a/s", PLAIN),
        ("/app/setting", b"text"),
    ];
    let mut revision = 0;
    for (key, value) in archived {
        revision = client.put(key, value, 0).await;
    }
    client.delete_prefix("/").await;
    for (key, value) in [
        ("/registry/namespaces/other", ENCRYPTED),
        ("/registry/secrets/b/s", ENCRYPTED),
        ("/registry/configmaps/b/c", ENCRYPTED),
        ("/registry/configmaps/b/d", PLAIN),
    ] {
        client.put(key, value, 0).await;
    }
    archive.reaches(revision).await;
    for (flags, refusal) in [
        ("--prefix /registry/secrets/a/", Some("are encrypted, and an archived one is not")),
        ("--namespace hidden", Some("in the archive cannot be read")),
        ("--prefix /elsewhere/", Some("give kube-apiserver's --etcd-prefix")),
        ("--prefix /elsewhere/ --etcd-prefix /elsewhere", None),
        ("--prefix /registry/configmaps/a/", None),
        ("--prefix /registry/pods/a/", None),
        ("--prefix /app/", None),
        ("--namespace hidden --force", None),
        ("--namespace hidden", Some("in the cluster cannot be read")),
    ] {
        let before = client.state().await.revision;
        let endpoint = &member.client_url;
        let result =
            archive.run(&format!("put-back --endpoints {endpoint} --revision {revision} --apply {flags}"));
        assert_eq!(client.state().await.revision > before, refusal.is_none(), "{flags}: {result:?}");
        assert!(result.err().unwrap_or_default().contains(refusal.unwrap_or("")), "{flags}");
    }
}
