//! `kelson check-adoption` beside a real etcd.

use kelson_launcher::http::request;
use kelson_launcher::{Member, command_in};

use crate::backup::data::Client;
use crate::backup::member::{cluster, start_all};
use crate::backup::tools::{etcd, kelson, run, shell, tree};

/// Returns the exit code and the report for `member` with the further `flags`.
pub fn check(member: &Member, flags: &str) -> (Option<i32>, String) {
    let mut check = command_in(&kelson(), &member.scratch);
    check.arg("check-adoption").args(member.server_flags()).args(flags.split_whitespace());
    let output = check.output().expect("it starts");
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn everything_that_stops_the_move_of_any_version_is_reported_at_once() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &etcd("etcd"), &[]).await;
    Client::of(&members[0]).await.fill(1).await;
    let (code, report) = check(&members[0], "--enable-v2=false --logger=capnslog");
    let ok = "flags, certificates, data, members, hashes, free space: ok\n";
    assert!(code == Some(0) && report.ends_with(ok), "{report}");
    assert_eq!(report.matches("): etcd 3.").count(), 3, "{report}");
    assert!(!report.contains("not compared"), "{report}");

    members[2].kill();
    members[0].kill();
    let before = tree(&members[0].data_dir);
    let (code, report) = check(
        &members[0],
        "--no-such-flag --proxy=on --peer-auto-tls --listen-metrics-urls=https://127.0.0.1:1 --cert-file=no.crt \
         --key-file=no.key --shadow-dir=nowhere",
    );
    assert_eq!(report.matches("): no response").count(), 2, "{report}");
    let lines: Vec<&str> = report.lines().skip(members.len()).collect();
    let expected = [
        "no-such-flag",
        "--proxy",
        "no.crt",
        &members[2].peer_url,
        "holds no copy",
        "data, hashes, free space: ok",
    ];
    assert_eq!((code, lines.len()), (Some(1), expected.len()), "{report}");
    assert!(lines.iter().zip(expected).all(|(line, text)| line.contains(text)), "{report}");
    assert_eq!(tree(&members[0].data_dir), before);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_member_of_any_version_with_other_data_is_reported() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &etcd("etcd"), &[]).await;
    Client::of(&members[2]).await.put("key", b"a-sound-value", 0).await;
    members[2].stop().await;
    let path = members[2].data_dir.join("member/snap/db");
    let mut bytes = std::fs::read(&path).unwrap();
    while let Some(at) = bytes.windows(13).position(|bytes| bytes == b"a-sound-value") {
        bytes[at] ^= 1;
    }
    std::fs::write(&path, bytes).unwrap();
    start_all(&mut members[2..], &etcd("etcd"), &[]).await;
    let (code, report) = check(&members[0], "");
    assert!(
        code == Some(1) && report.contains("hashes: the members' data differs at revision 2"),
        "{report}"
    );
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_full_disk_is_reported() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = crate::backup::shadow::lone_etcd(scratch.path(), "m", &[]).await;
    member.stop().await;
    if run("unshare".as_ref(), scratch.path(), "--mount true").is_err() {
        return kelson_launcher::skip("a small file system needs a mount namespace");
    }
    let inside = format!(
        "mount -t tmpfs -o size=200m none small; cp -a m0/member small; {} check-adoption --data-dir small",
        kelson().display()
    );
    shell(scratch.path(), &format!("mkdir small; ! unshare --mount sh -ec '{inside}' > report"));
    let report = std::fs::read_to_string(scratch.path().join("report")).unwrap();
    assert!(report.contains("free space: small has") && report.contains("needs 257 MiB"), "{report}");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn v2_keys_are_reported_for_any_version_that_has_them() {
    let scratch = tempfile::tempdir().unwrap();
    let version = run(&etcd("etcd"), scratch.path(), "--version").unwrap();
    let has_v2 = ["Version: 3.4", "Version: 3.5"].iter().any(|old| version.contains(old));
    let flags = Vec::from_iter(has_v2.then_some("--enable-v2"));
    let mut member = crate::backup::shadow::lone_etcd(scratch.path(), "m", &flags).await;
    assert_eq!(check(&member, "").0, Some(0));
    request(member.endpoint(), "PUT", "/v2/keys/old?value=1", "").await;
    Client::of(&member).await.put("new", b"1", 0).await;
    assert_eq!(check(&member, "").1.contains("v2 store has keys"), has_v2);
    member.stop().await;
    member.start(&kelson(), &flags);
    member.ready().await;
    assert_eq!(member.log().contains("v2 store has keys"), has_v2);
}

#[tokio::test]
async fn a_demand_for_certificates_on_an_open_port_is_reported_and_stops_the_start() {
    let scratch = tempfile::tempdir().unwrap();
    let flags = ["--client-cert-auth", "--peer-client-cert-auth"];
    let [mut open] = cluster(scratch.path(), "open");
    (open.client_url, open.peer_url) = ("http://192.0.2.1:2379".into(), "http://192.0.2.1:2380".into());
    for flag in flags {
        let refusal = format!("{flag} has no effect without TLS");
        let (code, report) = check(&open, flag);
        assert!(code == Some(1) && report.contains(&format!("flags: {refusal}")), "{report}");
        open.start(&kelson(), &[flag]);
        assert!(!open.ended().await.success() && open.log().contains(&refusal), "{}", open.log());
    }
    start_all(&mut cluster::<1>(scratch.path(), "loopback"), &kelson(), &flags).await;
}
