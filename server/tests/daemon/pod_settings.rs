//! The `kelson.env` that a member with kubeadm's flags reads from beside its certificate.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use kelson_launcher::{Member, eventually};

use crate::KELSON;

const READY: &str = "ready to serve client requests";

/// Returns a member with a quota of 7,000,000 bytes, and the directory of its file. It uses no TLS, so it
/// never reads the certificate.
fn member(scratch: &Path) -> (Member, PathBuf) {
    let certificates = scratch.join("pki/etcd");
    fs::create_dir_all(&certificates).expect("a directory");
    let files = [("cert", "crt"), ("key", "key")]
        .map(|(flag, extension)| format!("--{flag}-file={}/server.{extension}", certificates.display()));
    let member = Member::new(scratch, "cp1", &[&files[0], &files[1], "--quota-backend-bytes=7000000"]);
    (member, certificates.join("kelson"))
}

fn write_settings(directory: &Path, text: &str) {
    fs::create_dir_all(directory).expect("a directory");
    fs::write(directory.join("kelson.env"), text).expect("to be written");
}

/// Returns the quota of each start in the member's log, once it has served `count` times.
async fn quotas(member: &Member, count: usize) -> Vec<u64> {
    eventually("the member's start", async || member.log().matches(READY).count() == count).await;
    let log = member.log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let starts = lines.filter(|line| line["msg"] == "starting an etcd server");
    starts.map(|line| line["quota-backend-bytes"].as_u64().expect("a quota")).collect()
}

#[tokio::test]
async fn a_requested_restart_reads_the_file_again_and_any_other_stop_is_final() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut member, directory) = member(scratch.path());
    let mut command = member.command(Path::new(KELSON));
    member.start_with(command.arg0("etcd"));
    member.ready().await;
    let restart = |text: &str| {
        write_settings(&directory, text);
        let environment = fs::read(format!("/proc/{}/environ", member.process().unwrap().pid())).unwrap();
        let environment = String::from_utf8(environment).unwrap();
        let start = environment.split('\0').find_map(|pair| pair.strip_prefix("KELSON_POD_START="));
        let start: serde_json::Value = serde_json::from_str(start.unwrap_or(r#"{"id": 0}"#)).unwrap();
        fs::write(directory.join(".restart"), start["id"].to_string()).unwrap();
        member.signal(libc::SIGTERM);
    };
    restart("ETCD_NAME=cp1\r\nETCD_QUOTA_BACKEND_BYTES=8000000\r\nETCD_WAL_DIR=/missing\r\n");
    assert_eq!(quotas(&member, 2).await, [7_000_000, 8_000_000]);
    for warning in ["replaces the manifest's value", "kubeadm owns that setting"] {
        assert!(member.log().contains(warning), "{warning}");
    }
    restart("ETCD_NAME=cp1\n");
    assert_eq!(quotas(&member, 3).await[2], 7_000_000);
    restart("ETCD_NAME=another\nETCD_QUOTA_BACKEND_BYTES=9000000\n");
    assert_eq!(quotas(&member, 4).await[3], 7_000_000);
    assert!(member.log().contains("names another member"));
    // The request that is left names an earlier start.
    member.signal(libc::SIGTERM);
    assert!(member.ended().await.success());
}

#[tokio::test]
async fn a_mistake_in_the_file_is_named_and_a_program_in_its_place_is_no_mistake() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut member, directory) = member(scratch.path());
    write_settings(&directory, "export AWS_SECRET_ACCESS_KEY=hidden\n");
    let log = member.refusal(Path::new(KELSON)).await;
    assert!(log.contains("kelson.env: line 1 begins with `export`") && !log.contains("hidden"), "{log}");
    fs::remove_dir_all(&directory).unwrap();
    fs::write(&directory, "").unwrap();
    member.start(Path::new(KELSON), &[]);
    member.ready().await;
}
