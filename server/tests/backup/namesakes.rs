//! Objects and clusters that have the name of an earlier one, which `put-back` must handle alike for a
//! snapshot and for an archive. Each hazard stands next to its nearest harmless case.
//! `e2e/kubernetes/namesakes.sh` has a real kube-apiserver and controller manager.

use std::process::Command;

use kelson_launcher::Member;
use serde_json::{Value, json};

use crate::backup::data::Client;

/// A key and its value.
type Object = (String, Vec<u8>);

/// What the command must do. The text is a part of its standard error.
#[derive(Clone, Copy, Debug)]
enum Outcome {
    /// It writes, and warns only that the controllers must be stopped.
    Writes,
    Warns(&'static str),
    /// It writes only with `--force`.
    Refuses(&'static str),
}

use Outcome::{Refuses, Warns, Writes};

struct Story {
    old: Vec<Object>,
    present: Vec<Object>,
    flags: &'static str,
    outcome: Outcome,
}

fn story(old: &[&Object], present: &[&Object], flags: &'static str, outcome: Outcome) -> Story {
    let owned = |objects: &[&Object]| objects.iter().copied().cloned().collect();
    Story { old: owned(old), present: owned(present), flags, outcome }
}

/// Returns an object with `fields`. `key` is below `/registry`, unless it begins with a slash.
fn object(key: &str, uid: &str, mut fields: Value) -> Object {
    fields["apiVersion"] = "v1".into();
    fields["metadata"]["uid"] = uid.into();
    (rooted(key), fields.to_string().into_bytes())
}

fn rooted(key: &str) -> String {
    match key.starts_with('/') {
        true => key.to_owned(),
        false => format!("/registry/{key}"),
    }
}

fn plain(key: &str, uid: &str) -> Object {
    object(key, uid, json!({}))
}

/// Returns an object and a later one of the same name, whose uids are `old-NAME` and `new-NAME`.
fn twice(key: &str) -> [Object; 2] {
    let name = key.rsplit('/').next().expect("a name");
    ["old", "new"].map(|age| plain(key, &format!("{age}-{name}")))
}

fn encrypted(key: &str, content: &str) -> Object {
    (rooted(key), format!("k8s:enc:aescbc:v1:key:{content}").into_bytes())
}

/// Returns an object whose uid is its key. Each of `owners` is `API_VERSION KIND UID`.
fn owned(key: &str, owners: &[&str]) -> Object {
    let reference = |owner: &&str| {
        let words = Vec::from_iter(owner.split(' '));
        let name = words[2].trim_start_matches("old-").trim_start_matches("new-");
        json!({"apiVersion": words[0], "kind": words[1], "name": name, "uid": words[2]})
    };
    let references = Vec::from_iter(owners.iter().map(reference));
    object(key, key, json!({"metadata": {"ownerReferences": references}}))
}

/// Returns `object` with one more field in its metadata.
fn with(object: &Object, field: &str, value: Value) -> Object {
    let mut fields: Value = serde_json::from_slice(&object.1).expect("JSON");
    fields["metadata"][field] = value;
    (object.0.clone(), fields.to_string().into_bytes())
}

fn volume(policy: &str, claim_uid: &str) -> Object {
    let claim = json!({"namespace": "shop", "name": "data", "uid": claim_uid});
    let spec = json!({"claimRef": claim, "persistentVolumeReclaimPolicy": policy});
    object("persistentvolumes/v", "v", json!({ "spec": spec }))
}

fn definition(uid: &str) -> Object {
    let key = "apiextensions.k8s.io/customresourcedefinitions/redis.example.com";
    object(key, uid, json!({"spec": {"names": {"kind": "Redis"}, "scope": "Namespaced"}}))
}

#[rustfmt::skip]
fn stories_of_volumes() -> Vec<Story> {
    const REPLACE: &str = "--namespace shop --replace";
    const VOLUME: &str = "--exact /registry/persistentvolumes/v --replace";
    let shop = &plain("namespaces/shop", "shop");
    let [old, new] = &twice("persistentvolumeclaims/shop/data");
    let (of_old, of_new) = (&volume("Delete", "old-data"), &volume("Delete", "new-data"));
    let (kept_of_old, kept_of_new) = (&volume("Retain", "old-data"), &volume("Retain", "new-data"));
    let hidden = &encrypted("persistentvolumes/v", "1");
    let doomed = &with(old, "deletionTimestamp", "2026-03-08T09:02:11Z".into());
    vec![
        story(&[shop, old], &[new, of_new], REPLACE, Refuses("delete the volume /registry/persistentvolumes/v with its files")),
        story(&[shop, old], &[new, kept_of_new], REPLACE, Refuses("would cost it the volume")),
        story(&[shop, old], &[new, &with(of_new, "deletionTimestamp", "2026-03-08T09:02:11Z".into())], REPLACE, Refuses("with its files")),
        story(&[shop, old], &[new, hidden], REPLACE, Refuses("encrypted and cannot be checked")),
        story(&[shop, old], &[new, of_new], "--namespace shop --skip-existing", Writes),
        story(&[shop, old], &[new, kept_of_old], REPLACE, Writes),
        story(&[shop, old], &[doomed, of_old], "--namespace shop --skip-existing", Refuses("give --replace to end its deletion")),
        story(&[shop, old], &[doomed, of_old], REPLACE, Writes),
        story(&[shop, old], &[&with(old, "labels", json!({"a": "b"})), of_old], REPLACE, Writes),
        story(&[shop, old, of_old], &[new, of_new], "--prefix /registry/ --replace", Writes),
        story(&[of_old], &[], VOLUME, Refuses("because its claim shop/data is gone; put the claim back first")),
        story(&[of_old], &[new, of_new], VOLUME, Refuses("was recreated with another uid; give --skip-existing")),
        story(&[kept_of_old], &[new, kept_of_new], VOLUME, Refuses("the claim shop/data would lose")),
        story(&[hidden], &[&encrypted("persistentvolumes/w", "2")], VOLUME, Refuses("check that the claim of each volume")),
        story(&[of_old], &[old], VOLUME, Writes),
        story(&[kept_of_old], &[new], VOLUME, Writes),
        story(&[&volume("Delete", "")], &[], VOLUME, Writes),
    ]
}

#[rustfmt::skip]
fn stories_of_recreated_owners() -> Vec<Story> {
    const REPLACE: &str = "--namespace shop --replace";
    let [old_shop, shop] = &twice("namespaces/shop");
    let [old_map, new_map] = &twice("configmaps/shop/app");
    let [old_redis, new_redis] = &twice("example.com/redis/shop/cache");
    let [old_web, new_web] = &twice("services/specs/shop/web");
    let [old_account, new_account] = &twice("serviceaccounts/shop/robot");
    let (old_crd, crd) = (&definition("old"), &definition("new"));
    let of_map = &owned("secrets/shop/s", &["v1 ConfigMap new-app"]);
    let of_two = &owned("secrets/shop/s", &["v1 ConfigMap new-app", "v1 Namespace new-shop"]);
    let claim = &owned("persistentvolumeclaims/shop/data", &["example.com/v1 Redis new-cache"]);
    let secret = &encrypted("secrets/shop/s", "1");
    let pod = |uid, phase| {
        let spec = json!({"nodeName": "n", "serviceAccountName": "robot"});
        object("pods/shop/db-0", uid, json!({"spec": spec, "status": {"phase": phase}}))
    };
    let annotations = json!({"kubernetes.io/service-account.name": "robot", "kubernetes.io/service-account.uid": "new-robot"});
    let token = &object("secrets/shop/t", "t", json!({"type": "kubernetes.io/service-account-token", "metadata": {"annotations": annotations}}));
    let terminating = &with(old_map, "deletionTimestamp", "2026-03-08T09:02:11Z".into());
    let hidden_map = |content| encrypted("configmaps/shop/app", content);
    vec![
        story(&[shop, old_map], &[new_map, of_map], REPLACE, Refuses("would make Kubernetes delete /registry/secrets/shop/s")),
        story(&[old_shop, old_map], &[shop, new_map, secret], REPLACE, Writes),
        story(&[shop, old_web], &[new_web, &owned("endpointslices/shop/web-1", &["v1 Service new-web"])], REPLACE, Writes),
        story(&[shop, old_map], &[shop, new_map, of_two], REPLACE, Writes),
        story(&[old_shop, old_map], &[shop, new_map, of_two], REPLACE, Refuses("would make Kubernetes delete")),
        story(&[shop, old_map, &owned("secrets/shop/s", &["v1 ConfigMap old-app"])], &[new_map, of_map], REPLACE, Writes),
        story(&[shop, &hidden_map("1")], &[&hidden_map("2"), of_map], REPLACE, Refuses("would make Kubernetes delete")),
        story(&[shop, &hidden_map("1")], &[&hidden_map("2"), secret], REPLACE, Writes),
        story(&[old_shop], &[shop, &owned("clusterroles/r", &["v1 Namespace new-shop"])], REPLACE, Refuses("delete /registry/clusterroles/r")),
        story(&[shop, old_redis], &[crd, new_redis, claim], REPLACE, Refuses("delete /registry/persistentvolumeclaims/shop/data")),
        story(&[shop, old_redis], &[crd, new_redis, secret], REPLACE, Refuses("encrypted and cannot be checked")),
        story(&[shop, old_redis], &[crd, secret, new_redis], REPLACE, Writes),
        story(&[old_crd], &[crd, new_redis, secret], "--crd redis.example.com --replace", Writes),
        story(&[shop, old_account], &[new_account, token], REPLACE, Refuses("delete /registry/secrets/shop/t")),
        story(&[shop, old_account], &[new_account, &pod("p", "Running")], REPLACE, Refuses("invalidate the token of the running")),
        story(&[shop, old_account], &[new_account, &pod("p", "Failed")], REPLACE, Warns("present tokens become invalid")),
        story(&[shop, &pod("old", "Running")], &[&pod("new", "Running")], REPLACE, Refuses("would make its node stop it")),
        story(&[shop, &pod("old", "Running")], &[&pod("new", "Succeeded")], REPLACE, Writes),
        story(&[shop, terminating], &[new_map], REPLACE, Refuses("would delete the present object")),
        story(&[shop, terminating], &[], REPLACE, Warns("will be deleted again: 1")),
        story(&[token], &[shop, old_account], "--exact /registry/secrets/shop/t", Refuses("create a new token instead")),
        story(&[token], &[shop, new_account, &plain("secrets/shop/u", "u")], "--exact /registry/secrets/shop/t", Writes),
    ]
}

#[rustfmt::skip]
fn stories_of_orphans() -> Vec<Story> {
    const ROLE: &str = "--exact /registry/roles/shop/r";
    const SKIP: &str = "--namespace shop --skip-existing";
    let (shop, crd) = (&plain("namespaces/shop", "shop"), &definition("crd"));
    let [old_web, new_web] = &twice("services/specs/shop/web");
    let [old_redis, new_redis] = &twice("example.com/redis/shop/cache");
    let role = |owners: &[&str]| owned("roles/shop/r", owners);
    let (of_web, of_redis) = (&role(&["v1 Service old-web"]), &role(&["example.com/v1 Redis old-cache"]));
    let second = &owned("pods/shop/p", &["rbac.authorization.k8s.io/v1 Role roles/shop/r"]);
    let custom = &owned("example.com/redis/shop/cache", &["v1 Service old-web"]);
    let with_cleanup = &with(custom, "finalizers", json!(["example.com/cleanup"]));
    let secrets = ["s", "t"].map(|name| encrypted(&format!("secrets/shop/{name}"), name));
    vec![
        story(&[of_web], &[shop, new_web], ROLE, Refuses("its owner Service web was recreated with another uid")),
        story(&[of_web], &[shop], ROLE, Refuses("its owner Service web is gone; put the owner back first")),
        story(&[of_web], &[shop], "--prefix /registry/roles/", Refuses("is gone")),
        story(&[of_web], &[shop, old_web], ROLE, Writes),
        story(&[of_web, old_web], &[shop], "--prefix /registry/", Writes),
        story(&[&role(&["v1 Service old-web", "v1 Namespace shop"])], &[shop], ROLE, Writes),
        story(&[of_redis], &[shop, crd, new_redis], ROLE, Refuses("its owner Redis cache was recreated")),
        story(&[of_redis], &[shop, crd, old_redis], ROLE, Writes),
        story(&[of_redis], &[shop], ROLE, Warns("cannot check Redis cache, the owner of /registry/roles/shop/r")),
        story(&[shop, second, of_web, old_web], &[new_web], SKIP, Warns("would delete /registry/pods/shop/p, because")),
        story(&[shop, of_web], &[&role(&[])], "--namespace shop --replace", Refuses("is gone; give --skip-existing")),
        story(&[shop, with_cleanup], &[crd, new_web], SKIP, Refuses("would delete /registry/example.com/redis/shop/cache")),
        story(&[shop, custom], &[crd, new_web], SKIP, Warns("would delete /registry/example.com/redis/shop/cache")),
        story(&[&secrets[0]], &[shop, &secrets[1]], "--prefix /registry/secrets/", Warns("whose owners cannot be checked: 1")),
    ]
}

#[rustfmt::skip]
fn stories_of_clusters() -> Vec<Story> {
    const SHOP: &str = "--namespace shop";
    const OPENSHIFT: &str = "--namespace shop --etcd-prefix /kubernetes.io";
    let shop = &plain("namespaces/shop", "shop");
    let [own, other] = &twice("namespaces/kube-system");
    let (secret, in_use) = (&encrypted("secrets/shop/s", "1"), &encrypted("secrets/default/s", "2"));
    let hidden = |content| encrypted("namespaces/kube-system", content);
    let project = &plain("/kubernetes.io/namespaces/shop", "shop");
    let [own_openshift, other_openshift] = &twice("/kubernetes.io/namespaces/kube-system");
    let route = |namespace| encrypted(&format!("/openshift.io/routes/{namespace}/web"), "1");
    vec![
        story(&[own, shop, secret], &[other, in_use], SHOP, Refuses("is of another cluster, because kube-system has another uid, and")),
        story(&[own, shop, secret], &[&with(own, "labels", json!({"a": "b"})), in_use], SHOP, Writes),
        story(&[own, shop], &[other, in_use], SHOP, Warns("is of another cluster")),
        story(&[&hidden("1"), shop, secret], &[&hidden("2"), shop, in_use], SHOP, Refuses("may be of another cluster")),
        story(&[&hidden("1"), shop, secret], &[&hidden("1"), shop, in_use], SHOP, Writes),
        story(&[own], &[other], "--prefix /registry/namespaces/ --replace", Refuses("would get the uid of another cluster")),
        story(&[own, shop], &[own], "--prefix /registry/namespaces/shop", Writes),
        story(&[project, &route("shop")], &[project, &route("web")], OPENSHIFT, Writes),
        story(&[own_openshift, project, &route("shop")], &[other_openshift, &route("web")], OPENSHIFT, Refuses("is of another cluster")),
        story(&[shop, &plain("/other/routes/shop/web", "web")], &[], SHOP, Warns("objects under /other/routes/shop/ that --namespace leaves out: 1")),
        story(&[shop, &("/app/shop/greeting".to_owned(), b"hello".to_vec())], &[], SHOP, Writes),
    ]
}

/// The stories, each with the revision at which the cluster had its old objects.
pub struct Stories(Vec<(Story, i64)>);

impl Stories {
    /// Writes the old objects of one story after the other.
    pub async fn write(member: &Member) -> Self {
        let client = Client::of(member).await;
        let groups =
            [stories_of_volumes, stories_of_recreated_owners, stories_of_orphans, stories_of_clusters];
        let mut stories = Vec::new();
        for story in groups.iter().flat_map(|group| group()) {
            let revision = replace_all(&client, &story.old).await;
            stories.push((story, revision));
        }
        Self(stories)
    }

    pub fn last_revision(&self) -> i64 {
        self.0.last().expect("a story").1
    }

    /// Plays each story with `put_back`, which returns the command with its file or URL.
    pub async fn play(&self, member: &Member, put_back: impl Fn() -> Command) {
        let client = Client::of(member).await;
        for (number, (story, revision)) in self.0.iter().enumerate() {
            let Story { flags, outcome, .. } = story;
            let before = replace_all(&client, &story.present).await;
            let run = |more: &str| {
                let line =
                    format!("--endpoints {} --revision {revision} --apply {flags} {more}", member.client_url);
                let output = put_back().args(line.split_whitespace()).output().expect("it starts");
                (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
            };
            let (has_succeeded, said) = run("");
            let context = format!("story {number}, {flags}, {outcome:?}: {said}");
            let must_write = !matches!(outcome, Refuses(_));
            let has_written = member.client().revision().await > before;
            assert_eq!((has_succeeded, has_written), (must_write, must_write), "{context}");
            match outcome {
                Writes => assert!(
                    said.lines().all(|line| line.contains("stop kube-controller-manager")),
                    "{context}"
                ),
                Warns(text) => assert!(said.contains(text), "{context}"),
                Refuses(text) => {
                    assert!(said.contains(text) && run("--force").0, "{context}");
                    assert!(member.client().revision().await > before, "{context}");
                }
            }
        }
    }
}

/// Leaves only `objects` in the cluster, and returns its revision.
async fn replace_all(client: &Client, objects: &[Object]) -> i64 {
    let mut revision = client.delete_prefix("/").await;
    for (key, value) in objects {
        revision = client.put(key, value, 0).await;
    }
    revision
}
