//! `kelson snapshot inspect`. `e2e/kubernetes/inspect.sh` has the values of a real kube-apiserver.

use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kelson_launcher::command_in;
use serde_json::{Value, json};

use crate::backup::data::{Client, save};
use crate::backup::member::cluster;
use crate::backup::objects::{self, protobuf};
use crate::backup::tools::{etcd, kelson};

/// A part of the values that no output may have.
const MARKER: &str = "hunter2";

async fn keys_are_counted_by_form(program: &Path) {
    const WIDGET: &str = "/registry/example.com/widgets/shop/w1";
    let scratch = tempfile::tempdir().expect("a directory");
    let [mut member] = cluster(scratch.path(), "m");
    member.start(program, &[]);
    member.ready().await;
    let client = Client::of(&member).await;
    let widget = |version: &str| objects::json(&format!("example.com/{version}"), MARKER, false);
    let encrypted = |name| format!("k8s:enc:aescbc:v1:{name}:{MARKER}").into_bytes();
    for (key, value) in [
        (WIDGET, widget("v1")),
        (WIDGET, widget("v1")),
        (WIDGET, widget("v2")),
        ("/registry/example.com/widgets/shop/w2", widget("v2")),
        ("/registry/example.com/widgets/shop/w3", widget("v1")),
        ("/registry/secrets/shop/deleted", encrypted("key0")),
        ("/registry/secrets/shop/b\n", encrypted("key1")),
        ("/registry/secrets/shop/a", encrypted("key1")),
        ("/registry/secrets/shop/plain", protobuf(MARKER, false)),
        ("/registry/pods/shop/p", protobuf(MARKER, false)),
        ("/registry/pods/shop/cbor", [b"\xd9\xd9\xf7", MARKER.as_bytes()].concat()),
        ("/app/users/a/b", MARKER.into()),
        ("/app/odd", objects::json(&format!("\\u001b{}{MARKER}", "v".repeat(300)), "", false)),
        ("flat", MARKER.into()),
    ] {
        client.put(key, &value, 0).await;
    }
    client.delete_prefix("/registry/secrets/shop/deleted").await;
    save(&member, "s.db").await;
    let inspect = |flags: &[&str]| {
        let mut command = command_in(&kelson(), scratch.path());
        let output = command.args(["snapshot", "inspect", "s.db"]).args(flags).output().expect("it starts");
        let texts = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
        assert!(output.status.success() && !texts.concat().contains(MARKER), "{output:?}");
        texts
    };
    let report = |flags: &[&str]| -> Value {
        serde_json::from_str(&inspect(&[&["-w", "json"], flags].concat())[0]).expect("JSON")
    };
    let forms = |report: &Value| -> Value {
        let groups = report["prefixes"].as_array().expect("a list").iter();
        groups.map(|group| (group["prefix"].as_str().expect("a text"), group["stored_as"].clone())).collect()
    };

    let all = report(&[]);
    let cut = format!("\\x1b{}\\...", "v".repeat(255));
    let wanted = json!({
        "/registry/example.com/widgets/": {"example.com/v1": 1, "example.com/v2": 2},
        "/registry/secrets/": {"aescbc:v1:key1": 2, "v1, not encrypted": 1},
        "/registry/pods/": {"v1": 1, "unreadable": 1},
        "/app/users/": {"other": 1},
        "/app/": {cut: 1},
        "": {"other": 1},
    });
    assert_eq!(forms(&all), wanted);
    let bytes = WIDGET.len() + widget("v1").len();
    let largest = ["keys", "live_bytes", "history_bytes"].map(|field| all["prefixes"][0][field].clone());
    assert_eq!(largest, [3, 3 * bytes, 2 * bytes]);
    let most = json!({"key": BASE64_STANDARD.encode(WIDGET), "revisions": 3, "history_bytes": 2 * bytes});
    assert_eq!(all["most_history"], most);
    let under_app = report(&["--prefix", "/app/users/", "--etcd-prefix", "/app/users"]);
    assert_eq!(forms(&under_app), json!({"/app/users/a/": {"other": 1}}));
    assert_eq!(report(&["--prefix", "/nothing"]), json!({"prefixes": [], "most_history": null}));

    let [table, _] = inspect(&[]);
    assert!(table.contains("  example.com/v2 2; example.com/v1 1\n"), "{table}");
    assert!(
        table.ends_with(&format!("\n\nMost history: {WIDGET}, 3 revisions, {} B\n", 2 * bytes)),
        "{table}"
    );
    for (form, keys) in [
        ("aescbc:v1:key1", "/registry/secrets/shop/a\n/registry/secrets/shop/b\\x0a\n"),
        ("v1, not encrypted", "/registry/secrets/shop/plain\n"),
        ("v1", "/registry/pods/shop/p\n/registry/secrets/shop/plain\n"),
    ] {
        assert_eq!(inspect(&["--stored-as", form])[0], keys);
    }
    assert!(inspect(&["--stored-as", "example.com/v0"])[1].contains("which may have that version too"));
    assert_eq!(
        report(&["--stored-as", "unreadable"])["key"],
        BASE64_STANDARD.encode("/registry/pods/shop/cbor")
    );
    assert_eq!(
        inspect(&["--stored-as", "aescbc:v1:key0", "--prefix", "/registry/secrets/"]),
        ["", "keys listed: 0; forms that exist: aescbc:v1:key1; v1, not encrypted\n"]
    );
}

#[tokio::test]
async fn the_keys_of_kelson_are_counted_by_form() {
    keys_are_counted_by_form(&kelson()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_keys_of_etcd_are_counted_by_form() {
    keys_are_counted_by_form(&etcd("etcd")).await;
}
