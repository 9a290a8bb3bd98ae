//! `kelson snapshot put-back` and `history --deletions`, with Kelson and etcd as the source and as the
//! target.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bytes::Bytes;
use kelson_launcher::client::{delete_between, everything, kv_pairs};
use kelson_launcher::{Member, command_in, outcome};
use kelson_proto::etcdserverpb::request_op::Request;
use kelson_proto::etcdserverpb::{PutRequest, RangeRequest};
use kelson_proto::mvccpb::KeyValue;
use kelson_storage::testing::Random;
use tonic::{Code, Status};

use crate::backup::data::{Client, save};
use crate::backup::member::cluster;
use crate::backup::namesakes::Stories;
use crate::backup::objects::{Incident, json};
use crate::backup::tools::{etcd, kelson, run, shell};

/// The number of random histories for each pair of a source and a target, and of steps in each history.
const HISTORIES: u64 = 3;
const STEPS: usize = 30;

async fn single(scratch: &Path, name: &str, program: &Path) -> Member {
    let [mut member] = cluster(scratch, name);
    member.start(program, &[]);
    member.ready().await;
    member
}

/// Returns all keys at `revision`, or at the newest if it is 0.
async fn keys_at(member: &Member, revision: i64) -> Result<Vec<KeyValue>, Status> {
    let range = member.client().range(RangeRequest { revision, ..everything() }).await?;
    Ok(kv_pairs(&range.kvs))
}

fn values(keys: impl IntoIterator<Item = KeyValue>) -> BTreeMap<Bytes, (Bytes, i64)> {
    keys.into_iter().map(|kv| (kv.key, (kv.value, kv.lease))).collect()
}

/// Writes transactions of puts, deletions of ranges, revocations of a lease, and compactions.
async fn write_history(member: &Member, random: &mut Random) {
    let client = member.client();
    let mut lease = client.grant(3600).await;
    for step in 0..STEPS {
        let first = random.below(8);
        match random.below(10) {
            0 | 1 => {
                let range = delete_between(&format!("/{first}"), &format!("/{}", (first + 2).min(9)));
                client.delete_request(range).await.expect("a deletion");
            }
            2 => {
                client.revoke(lease).await.expect("a revocation");
                lease = client.grant(3600).await;
            }
            _ => {
                let puts = (first..=first + random.below(3)).map(|number| {
                    let length = [0, 1, 100, 9000][random.place(4)];
                    Request::RequestPut(PutRequest {
                        key: [format!("/{number}").as_bytes(), [&b""[..], b"\xff\n"][random.place(2)]]
                            .concat()
                            .into(),
                        value: vec![random.number() as u8; length].into(),
                        lease: if random.chance(1, 5) { lease } else { 0 },
                        ..Default::default()
                    })
                });
                client.run(puts.collect()).await.expect("a transaction");
            }
        }
        if step < STEPS * 2 / 3 && random.chance(1, 8) {
            let revision = client.revision().await - random.below(2) as i64;
            if let Err(status) = client.compact(revision).await {
                assert_eq!(status.code(), Code::OutOfRange, "{status}");
            }
        }
    }
}

/// Puts each revision of random histories back into an empty cluster, and compares the result with what the
/// source serves.
async fn each_revision_comes_back(source: &Path, target: &Path) {
    let scratch = tempfile::tempdir().expect("a directory");
    let scratch = scratch.path();
    let target = single(scratch, "target", target).await;
    let (mut compared, mut refused) = (0, 0);
    for seed in 0..HISTORIES {
        let source = single(scratch, &format!("source{seed}-"), source).await;
        write_history(&source, &mut Random::new(seed)).await;
        save(&source, "s.db").await;
        let newest = source.client().revision().await;
        // 0 stands for no `--revision`.
        for revision in 0..=newest + 1 {
            let flag = format!("--revision {revision}").repeat(usize::from(revision > 0));
            let line =
                format!("snapshot put-back s.db --prefix / --apply --endpoints {} {flag}", target.client_url);
            let result = run(&kelson(), scratch, &line);
            let context = format!("seed {seed}, revision {revision}: {result:?}");
            let (wanted, error) = match keys_at(&source, revision).await {
                Ok(keys) if keys.is_empty() => (keys, Some("does not have any key".to_owned())),
                Ok(keys) => (keys, None),
                Err(status) => {
                    assert_eq!(status.code(), Code::OutOfRange, "{context}");
                    let why = if revision > newest { "does not exist" } else { "has been compacted" };
                    (Vec::new(), Some(format!("{why}; this snapshot has revisions")))
                }
            };
            match error {
                Some(error) => {
                    assert!(result.is_err_and(|message| message.contains(&error)), "{context}");
                    refused += 1;
                }
                None => {
                    assert!(result.is_ok(), "{context}");
                    compared += 1;
                }
            }
            let found = keys_at(&target, 0).await.expect("a range");
            assert_eq!(values(found), values(wanted.into_iter().filter(|kv| kv.lease == 0)), "{context}");
            Client::of(&target).await.delete_prefix("/").await;
        }
    }
    assert!(compared > 20 && refused > 20, "{compared} compared, {refused} refused");
}

#[tokio::test]
async fn each_revision_comes_back_from_kelson_to_kelson() {
    each_revision_comes_back(&kelson(), &kelson()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn each_revision_comes_back_from_and_to_etcd() {
    for (source, target) in [(kelson(), etcd("etcd")), (etcd("etcd"), kelson()), (etcd("etcd"), etcd("etcd"))]
    {
        each_revision_comes_back(&source, &target).await;
    }
}

async fn deletions_are_listed_and_undone_one_by_one(program: &Path, flags: &[&str]) {
    let scratch = tempfile::tempdir().expect("a directory");
    let [mut member] = cluster(scratch.path(), "m");
    member.start(program, flags);
    member.ready().await;
    let incident = Incident::write(&member).await;
    save(&member, "s.db").await;
    let history = |flags: &str| {
        let listed = run(&kelson(), scratch.path(), &format!("snapshot history --deletions {flags}"));
        Vec::from_iter(listed.expect(flags).lines().map(str::to_owned))
    };
    assert_eq!(history("s.db"), incident.deletions);
    // A later update of a marked object is not listed, even if the mark itself is out of range or compacted.
    let after_mark = format!("s.db --from-revision {}", incident.crd_marked + 1);
    assert_eq!(history(&after_mark), incident.deletions[1..]);
    Client::of(&member).await.compact(incident.crd_marked).await;
    save(&member, "compacted.db").await;
    assert_eq!(history("compacted.db"), incident.deletions[1..]);

    let put_back = || {
        let mut command = command_in(&kelson(), scratch.path());
        command.args(["snapshot", "put-back", "s.db"]);
        command
    };
    incident.undo(&member, put_back).await;
}

#[tokio::test]
async fn deletions_in_kelson_are_listed_and_undone_one_by_one() {
    for threads in ["--worker-threads=0", "--worker-threads=2"] {
        deletions_are_listed_and_undone_one_by_one(&kelson(), &[threads]).await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn deletions_in_etcd_are_listed_and_undone_one_by_one() {
    deletions_are_listed_and_undone_one_by_one(&etcd("etcd"), &[]).await;
}

async fn namesakes_are_told_apart(program: &Path) {
    let scratch = tempfile::tempdir().expect("a directory");
    let member = single(scratch.path(), "m", program).await;
    let stories = Stories::write(&member).await;
    save(&member, "s.db").await;
    let put_back = || {
        let mut command = command_in(&kelson(), scratch.path());
        command.args(["snapshot", "put-back", "s.db"]);
        command
    };
    stories.play(&member, put_back).await;
}

#[tokio::test]
async fn namesakes_in_kelson_are_told_apart() {
    namesakes_are_told_apart(&kelson()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn namesakes_in_etcd_are_told_apart() {
    namesakes_are_told_apart(&etcd("etcd")).await;
}

#[tokio::test]
async fn an_encrypted_object_that_was_only_changed_is_replaced_although_it_owns_others() {
    const OWNER: &str = "/registry/deployments/shop/web";
    let scratch = tempfile::tempdir().unwrap();
    let member = single(scratch.path(), "m", &kelson()).await;
    let client = Client::of(&member).await;
    client.put(OWNER, b"k8s:enc:aescbc:v1:key:old", 0).await;
    save(&member, "s.db").await;
    let line = format!("snapshot put-back s.db --exact {OWNER} --replace --endpoints {}", member.client_url);
    for is_recreated in [false, true] {
        if is_recreated {
            member.client().delete(OWNER).await;
        }
        for key in [OWNER, "/registry/replicasets/shop/web-1"] {
            client.put(key, b"k8s:enc:aescbc:v1:key:new", 0).await;
        }
        let result = run(&kelson(), scratch.path(), &line);
        assert_eq!(result.is_err(), is_recreated, "{result:?}");
    }
}

#[tokio::test]
async fn a_user_who_cannot_read_the_dependents_replaces_a_recreated_config_map_and_no_claim() {
    let resources = [("configmaps", true), ("persistentvolumeclaims", false)];
    let scratch = tempfile::tempdir().unwrap();
    let member = single(scratch.path(), "m", &kelson()).await;
    let client = Client::of(&member).await;
    for uid in ["old", "new"] {
        let value = serde_json::json!({"metadata": {"uid": uid}}).to_string();
        for (resource, _) in resources {
            client.put(&format!("/registry/{resource}/shop/a"), value.as_bytes(), 0).await;
        }
        save(&member, &format!("{uid}.db")).await;
    }
    let call = |line: &str| {
        let line = format!("{line} --endpoints {} --command-timeout 1m", member.client_url);
        run(&kelson(), scratch.path(), &line)
    };
    for line in [
        "user add root:secret",
        "user add app:secret",
        "role add app",
        "user grant-role app app",
        "role grant-permission app readwrite /registry/configmaps/ --prefix",
        "role grant-permission app readwrite /registry/persistentvolumeclaims/ --prefix",
        "auth enable",
    ] {
        call(line).unwrap();
    }
    for (resource, is_taken) in resources {
        let flags = format!("--prefix /registry/{resource}/ --replace --apply --user app:secret");
        match call(&format!("snapshot put-back old.db {flags}")) {
            Ok(output) => assert!(is_taken && output.contains("replaced 1"), "{output}"),
            Err(error) => assert!(!is_taken && error.contains("cannot check what depends"), "{error}"),
        }
    }
}

#[tokio::test]
async fn custom_objects_are_put_back_only_if_kube_apiserver_will_keep_and_read_them() {
    put_custom_objects_back(false).await;
}

#[tokio::test]
async fn the_versions_of_encrypted_custom_objects_are_taken_from_their_crd() {
    put_custom_objects_back(true).await;
}

async fn put_custom_objects_back(are_encrypted: bool) {
    const CRD: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
    let definition = |versions: &[&str], is_marked: bool| {
        let status = serde_json::json!({ "storedVersions": versions });
        let versions = Vec::from_iter(versions.iter().map(|name| serde_json::json!({ "name": name })));
        let mark = is_marked.then_some("2026-03-08T09:02:11Z");
        let value = serde_json::json!({ "metadata": { "deletionTimestamp": mark }, "spec": { "versions": versions }, "status": status });
        value.to_string().into_bytes()
    };
    let key = |name: &str| format!("/registry/example.com/widgets/shop/{name}");
    let widget = |version: &str, is_marked| match are_encrypted {
        true => format!("k8s:enc:aescbc:v1:key:{version}{is_marked}").into_bytes(),
        false => json(&format!("example.com/{version}"), "w", is_marked),
    };
    let scratch = tempfile::tempdir().expect("a directory");
    let member = single(scratch.path(), "m", &kelson()).await;
    let client = Client::of(&member).await;
    client.put(CRD, &definition(&["v1"], false), 0).await;
    client.put(&key("old"), &widget("v1", false), 0).await;
    save(&member, "s.db").await;

    // The CRD's versions and its mark, the one object in the cluster, the flag, and the hazard.
    let (deleting, unreadable) = (Some("may go on deleting"), Some("every list of them would fail"));
    for (versions, is_marked, present, flag, hazard) in [
        (&["v1"][..], true, Some(("old", "v1", false)), "--replace", deleting),
        (&["v1"], true, Some(("old", "v1", true)), "--replace", None),
        (&["v1"], true, None, "--replace", None),
        (&["v2"], false, None, "--skip-existing", unreadable),
        (&["v1", "v2"], false, Some(("new", "v2", false)), "--skip-existing", None),
        (&["v1", "v2"], false, Some(("new", "v2", false)), "--replace", unreadable),
        (&["v2"], false, Some(("old", "v2", false)), "--replace", None),
    ] {
        // Encryption hides the mark of an object, so a terminating CRD is always a hazard then.
        if are_encrypted && is_marked {
            continue;
        }
        for name in ["old", "new"] {
            member.client().delete(&key(name)).await;
        }
        client.put(CRD, &definition(versions, is_marked), 0).await;
        if let Some((name, version, is_marked)) = present {
            client.put(&key(name), &widget(version, is_marked), 0).await;
        }
        let before = client.keys_at(0).await;
        let line = format!(
            "snapshot put-back s.db --crd widgets.example.com --apply {flag} --endpoints {}",
            member.client_url
        );
        let result = run(&kelson(), scratch.path(), &line);
        let case = format!("{versions:?} {is_marked} {present:?} {flag}: {result:?}");
        assert_eq!(client.keys_at(0).await == before, hazard.is_some(), "{case}");
        match hazard {
            Some(text) => assert!(result.is_err_and(|error| error.contains(text)), "{case}"),
            None => assert!(result.is_ok(), "{case}"),
        }
    }
}

#[tokio::test]
async fn a_named_key_that_had_a_lease_is_an_error() {
    let scratch = tempfile::tempdir().unwrap();
    let member = single(scratch.path(), "m", &kelson()).await;
    let lease = member.client().grant(3600).await;
    Client::of(&member).await.put("key", b"value", lease).await;
    save(&member, "s.db").await;
    let line = format!("snapshot put-back s.db --exact key --apply --endpoints {}", member.client_url);
    let error = run(&kelson(), scratch.path(), &line).unwrap_err();
    assert!(error.contains("key had a lease"), "{error}");
}

#[tokio::test]
async fn a_truncated_corrupt_or_foreign_file_is_refused_and_nothing_is_written() {
    const LATER: &[u8] = b"a value after the revision that is put back";
    let scratch = tempfile::tempdir().unwrap();
    let scratch = scratch.path();
    let member = single(scratch, "m", &kelson()).await;
    let client = Client::of(&member).await;
    let revision = client.put("key", b"value", 0).await;
    client.put("other", LATER, 0).await;
    save(&member, "s.db").await;
    let deleted = client.delete_prefix("key").await;
    let whole = fs::read(scratch.join("s.db")).unwrap();
    let mut corrupt = whole.clone();
    corrupt[whole.windows(LATER.len()).position(|part| part == LATER).unwrap()] ^= 1;
    shell(scratch, "gzip -k s.db");
    let packed = fs::read(scratch.join("s.db.gz")).unwrap();

    let put_back =
        format!("put-back --exact key --revision {revision} --apply --endpoints {}", member.client_url);
    for (content, flags, error) in [
        (&whole[..whole.len() / 2], "", "truncated"),
        (&whole[..whole.len() - 1], "", "truncated"),
        (&whole[..whole.len() - 32], "", "needs --skip-hash-check"),
        (&packed[..packed.len() - 4], "", "cannot read bad.db"),
        (&corrupt, "", "digest does not match"),
        (&corrupt, "--skip-hash-check", "digest does not match"),
        (b"", "", "not an etcd snapshot"),
        (&b"apiVersion: v1\n".repeat(1000), "", "not an etcd snapshot"),
    ] {
        fs::write(scratch.join("bad.db"), content).unwrap();
        for command in [&put_back, "inspect"] {
            let line = format!("snapshot {command} bad.db {flags}");
            let output = command_in(&kelson(), scratch).args(line.split_whitespace()).output().unwrap();
            assert!(output.status.code() == Some(1) && output.stdout.is_empty(), "{line}: {output:?}");
            assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{line}: {output:?}");
        }
    }
    assert_eq!(member.client().revision().await, deleted);

    fs::write(scratch.join("copy.db"), &whole[..whole.len() - 32]).unwrap();
    for file in ["copy.db --skip-hash-check", "s.db.gz", "-"] {
        let mut command = command_in(&kelson(), scratch);
        command.args(format!("snapshot {put_back} {file}").split_whitespace());
        let done = outcome(command.stdin(fs::File::open(scratch.join("s.db.gz")).unwrap()));
        assert!(done.unwrap().contains("created 1 keys"), "{file}");
        client.delete_prefix("key").await;
    }
    let refusal = run(&kelson(), scratch, &format!("snapshot {put_back} - --user root"));
    assert!(refusal.unwrap_err().contains("both the snapshot and the password"));
}
