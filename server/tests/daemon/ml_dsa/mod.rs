//! Certificates with all three sizes of ML-DSA keys, which `e2e/kubernetes/ml_dsa/main.go` has issued
//! with Go's `crypto/x509`.

use std::path::Path;

use kelson_launcher::{Member, command_in, outcome};

use crate::KELSON;

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/daemon/ml_dsa");

#[tokio::test]
async fn members_peers_and_commands_accept_them() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = ["m1", "m2"].map(|name| Member::new(scratch.path(), name, &[]));
    for member in &mut members {
        member.client_url = member.client_url.replace("http:", "https:");
        member.peer_url = member.peer_url.replace("http:", "https:");
        for (prefix, stem) in [("", "server"), ("peer-", "peer")] {
            member.flags.extend([
                format!("--{prefix}cert-file={FILES}/{stem}.crt"),
                format!("--{prefix}key-file={FILES}/{stem}.key"),
                format!("--{prefix}trusted-ca-file={FILES}/ca.crt"),
            ]);
        }
    }
    Member::bootstrap(&mut members);
    for member in &mut members {
        member.start(Path::new(KELSON), &[]);
    }
    for member in &members {
        member.ready().await;
    }
    let run = |member: &Member, line: &str| {
        let mut command = command_in(Path::new(KELSON), Path::new(FILES));
        command.args(line.split(' ')).args(["--endpoints", &member.client_url, "--command-timeout=30s"]);
        outcome(command.args(["--cacert=ca.crt", "--cert=client.crt", "--key=client.key"])).unwrap()
    };
    run(&members[0], "put key post-quantum");
    assert!(run(&members[1], "get key").contains("post-quantum"));
    assert!(run(&members[1], "status").contains("m1"));
}
