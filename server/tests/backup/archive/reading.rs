//! What `history`, the plans and `get --decode` show, and how they find the archive and its timeline.

use std::fs;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kelson_launcher::outcome;
use serde_json::{Value, json};

use super::{Archive, text};
use crate::backup::data::save;
use crate::backup::member::cluster;
use crate::backup::tools::kelson;

const WIDGET: &str = "/registry/example.com/widgets/shop/w";
const SECRET: &str = "/registry/secrets/shop/s";

fn widget(size: u8) -> Vec<u8> {
    let managers = json!([{"manager": "kubectl-edit", "time": format!("2020-01-01T00:00:0{size}Z")}]);
    let object = json!({"apiVersion": "example.com/v1", "metadata": {"managedFields": managers}, "spec": {"size": size}});
    object.to_string().into_bytes()
}

fn secret(password: &str) -> Vec<u8> {
    json!({"apiVersion": "v1", "kind": "Secret", "data": {"password": password}}).to_string().into_bytes()
}

#[tokio::test]
async fn an_archive_and_a_snapshot_show_the_same_fields_and_no_secret() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (member, client) = archive.single("m", &[]).await;
    client.put(WIDGET, &widget(3), 0).await;
    let intact = client.put(SECRET, &secret("hunter1"), 0).await;
    for number in 0..30 {
        client.put(&format!("/jobs/queue/{number}"), b"job", 0).await;
    }
    client.put(SECRET, &secret("hunter2"), 0).await;
    let edit = client.put(WIDGET, &widget(4), 0).await;
    save(&member, "s.db").await;
    archive.reaches(edit).await;
    let run = |line: &str| {
        outcome(archive.kelson().env("ETCDCTL_ENDPOINTS", &member.client_url).args(line.split(' ')))
    };
    let encoded = ["hunter1", "hunter2"].map(|password| BASE64_STANDARD.encode(secret(password)));
    let leaks =
        |output: &str| output.contains("hunter") || encoded.iter().any(|value| output.contains(value));

    for (group, source) in [("archive", &*archive.url), ("snapshot", "s.db")] {
        let run = |command: &str, flags: &str| run(&format!("{group} {command} {source} {flags}")).unwrap();
        for (flags, count) in [
            ("--namespace shop", 4),
            ("--crd widgets.example.com", 2),
            ("--exact /jobs/queue/1", 1),
            ("--prefix=", 34),
        ] {
            assert_eq!(run("history", flags).lines().count(), count, "{group} {flags}");
        }
        let values = run("history", &format!("--values --from-revision {edit}"));
        assert!(values.contains("\tUPDATE\twidgets.example.com shop/w  (kubectl-edit)"), "{values}");
        assert!(values.ends_with("\n    spec.size: 3 -> 4\n") && values.lines().count() == 2, "{values}");
        let summary = run("history", "--summary");
        assert!(
            summary.contains("32         2  in all")
                && summary.contains("30         0  under /jobs/queue/\n"),
            "{summary}"
        );

        let undo = format!("--from-revision {}", intact + 1);
        let plan = run("undo", &undo);
        let keys: Vec<_> = plan.lines().filter(|line| line.contains('\t')).collect();
        assert_eq!(keys[..2], [WIDGET, SECRET].map(|key| format!("replace\t{key}")), "{plan}");
        assert!(
            keys.len() == 20
                && plan.contains("further keys: 12; --all")
                && plan.contains("spec.size: 4 -> 3"),
            "{plan}"
        );
        assert!(
            plan.contains("data.password: (hidden) -> (hidden, changed)") && plan.contains("  in all"),
            "{plan}"
        );
        assert_eq!(run("undo", &format!("{undo} --all")).matches("delete\t").count(), 30);
        let lines = run("undo", &format!("{undo} -w json"));
        let lines: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(
            (lines.len(), &lines[0]["summary"]["counts"]["CREATE"], &lines[33]["counts"]["delete"]),
            (34, &json!(30), &json!(30))
        );
        assert_eq!(lines[1]["value"], BASE64_STANDARD.encode(widget(3)));

        let put_back = format!("--revision {intact} --exact {SECRET} --replace");
        for (command, flags) in [("history", "--values"), ("undo", &undo), ("put-back", &put_back)] {
            for format in ["simple", "json"] {
                assert!(!leaks(&run(command, &format!("{flags} -w {format}"))), "{group} {command} {format}");
                assert!(
                    leaks(&run(command, &format!("{flags} -w {format} --show-secrets"))),
                    "{group} {command} {format}"
                );
            }
        }
        assert!(!leaks(&run("history", "-w json")));
    }

    let decoded = run(&format!("get {WIDGET} --decode --print-value-only")).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&decoded).unwrap()["metadata"], json!({}));
    let all = run("get / --prefix --decode").unwrap();
    assert!(
        !leaks(&all) && all.contains("\"password\": \"(hidden)\"") && all.contains("/jobs/queue/0\njob\n"),
        "{all}"
    );
    assert!(leaks(&run("get / --prefix --decode --show-secrets").unwrap()));
    assert!(run("get / --prefix --decode -w json").unwrap_err().contains("--write-out=simple"));
}

#[tokio::test]
async fn a_cluster_directory_names_the_archive_and_a_restored_cluster_its_timeline() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let run = |line: &str| outcome(archive.kelson().env_remove("ARCHIVE").args(line.split(' ')));
    assert!(run("archive history").unwrap_err().contains("it requires URL"));
    run("init keys a=127.0.0.1 --archive-url file:///backups").unwrap();
    fs::rename(scratch.path().join("keys/archive.key"), scratch.path().join("archive.key")).unwrap();
    let key = fs::read_to_string(scratch.path().join("archive.key")).unwrap();
    let recipient =
        format!("--archive-recipient={}", key.lines().next().unwrap().rsplit(' ').next().unwrap());
    let (mut first, client) = archive.single("a", &[&recipient]).await;
    client.put("k", b"first", 0).await;
    first.stop().await;

    let [mut restored, mut emptied] = ["b", "c"].map(|name| cluster::<1>(scratch.path(), name));
    let write_variables = |url: &str| {
        let variables = format!("export ARCHIVE={} ETCDCTL_ENDPOINTS={url}\n", archive.url);
        fs::write(scratch.path().join("cluster.env"), variables).unwrap();
    };
    write_variables(&restored[0].client_url);
    assert!(run("archive history").unwrap().contains("\tCREATE\tk\t"));
    restored[0].restore(&kelson(), &format!("{} --at latest", archive.url)).unwrap();
    archive.start(&mut restored, &[&recipient]).await;
    restored[0].logs("archived a base").await;
    let timeline = archive.json("list").pop().unwrap();
    let put_back = "archive put-back --at latest --exact k";
    assert!(run(put_back).unwrap().contains(&format!("of timeline {}", text(&timeline["timeline"]))));
    restored[0].stop().await;

    archive.start(&mut emptied, &[&recipient]).await;
    emptied[0].logs("archived a base").await;
    write_variables(&emptied[0].client_url);
    assert!(run(put_back).unwrap_err().contains("choose with --timeline"));
}
