//! `docs/reference/differences.md`: `kelson get`, `put`, `del` and `watch` with failing members, large
//! listings, pipes and terminals. `e2e/etcdctl/test_keys.py` compares their output with that of etcdctl.

use std::path::Path;
use std::process::Stdio;

use kelson_launcher::client::{between, put_leased};
use kelson_launcher::{Cluster, PATIENCE, Page, eventually, outcome};
use kelson_proto::etcdserverpb::PutRequest;
use kelson_proto::etcdserverpb::request_op::Request as Op;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::timeout;

use crate::KELSON;
use crate::daemon::process::{command, run};

pub async fn cluster(size: usize, flags: &[&str]) -> Cluster {
    let scratch = || tempfile::tempdir().expect("a scratch directory");
    Cluster::start(|| Cluster::new(Path::new(KELSON), scratch(), size, flags)).await
}

/// A command whose output the test reads line by line.
pub struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Running {
    pub fn start(line: &str, endpoints: &[&str]) -> Self {
        let mut command = command(&Vec::from_iter(line.split(' ').map(str::to_owned)));
        command.env("ETCDCTL_ENDPOINTS", endpoints.join(","));
        let mut child = (command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()).expect("to start");
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        Self { child, lines }
    }

    pub async fn line(&mut self) -> Option<String> {
        let line = timeout(PATIENCE, self.lines.next_line()).await;
        line.expect("a line or the end").expect("text")
    }

    async fn expect_put(&mut self, key: &str, value: &str) {
        for expected in ["PUT", key, value] {
            assert_eq!(self.line().await.as_deref(), Some(expected));
        }
    }

    /// Closes the pipe. Returns the exit code and standard error.
    pub async fn close(self) -> (Option<i32>, String) {
        drop(self.lines);
        let ended = timeout(PATIENCE, self.child.wait_with_output()).await;
        let output = ended.expect("to end").expect("a status");
        (output.status.code(), String::from_utf8(output.stderr).expect("text"))
    }
}

/// Puts `value` through the member `index`, once that has a leader again.
async fn put_after_a_fault(cluster: &Cluster, index: usize, value: &str) {
    eventually("a leader", async || cluster.is_healthy(index).await).await;
    cluster.client(index).put("k", value).await;
}

#[tokio::test]
async fn the_example_of_the_manual_works() {
    let cluster = cluster(1, &[]).await;
    let page = Page::new(include_str!("../../../docs/reference/differences.md"), "console");
    let (mut script, mut expected) = (format!("kelson() {{ '{KELSON}' \"$@\"; }}\n"), String::new());
    for line in page.block("Client commands 1").split_inclusive('\n') {
        match line.strip_prefix("$ ") {
            Some(command) => script += command,
            None => expected += line,
        }
    }
    let mut shell = kelson_launcher::command("sh");
    shell.args(["-ec", &script]).env("ETCDCTL_ENDPOINTS", cluster.endpoint(0));
    assert_eq!(outcome(&mut shell), Ok(expected));
}

#[tokio::test]
async fn a_watch_prints_every_change_once_while_each_member_fails_in_turn() {
    let mut cluster = cluster(3, &[]).await;
    let first = cluster.client(0).put("k", "first").await;
    let endpoints = [0, 1, 2].map(|index| cluster.endpoint(index));
    let mut watch = Running::start(&format!("watch k --rev={first}"), &endpoints);
    watch.expect_put("k", "first").await;
    for lost in 0..3 {
        cluster.kill(lost);
        let value = format!("without {lost}");
        put_after_a_fault(&cluster, (lost + 1) % 3, &value).await;
        watch.expect_put("k", &value).await;
        cluster.spawn(lost);
        cluster.wait_until_healthy().await;
    }
    let (code, warnings) = watch.close().await;
    assert!(code == Some(0) && warnings.contains("reconnecting"), "{warnings}");
}

/// The watch is stopped while its member restarts, so that the changes are made before it resumes.
#[tokio::test]
async fn a_watch_catches_up_with_a_new_token_or_reports_the_compaction() {
    let mut cluster = cluster(1, &[]).await;
    cluster.client(0).enable_auth("secret").await;
    let endpoint = cluster.endpoint(0).to_owned();
    let variables = [("ETCDCTL_ENDPOINTS", &*endpoint), ("ETCDCTL_USER", "root:secret")];
    let put = async |value: &str| assert_eq!(run(&["put", "k", value], &variables).await.stdout, "OK\n");
    let denied = run(&["watch", "k", "--user=root:wrong"], &variables).await;
    assert!(denied.stderr.contains("authentication failed"), "{}", denied.stderr);
    put("1").await;
    let mut watch = Running::start("watch k --rev=1 --user=root:secret", &[&endpoint]);
    watch.expect_put("k", "1").await;
    let pid = watch.child.id().unwrap().cast_signed();
    // SAFETY: a plain system call on a child that has not been waited for.
    let signal = |number| assert_eq!(unsafe { libc::kill(pid, number) }, 0);
    for compacts in [false, true] {
        signal(libc::SIGSTOP);
        cluster.kill(0);
        cluster.spawn(0);
        let token =
            eventually("a login", async || cluster.client(0).log_in("root", "secret").await.ok()).await;
        put("2").await;
        put("3").await;
        if compacts {
            let request = kelson_proto::etcdserverpb::CompactionRequest { revision: 6, physical: true };
            let request = kelson_launcher::client::with_metadata(request, Some(("token", &token)));
            cluster.client(0).kv().compact(request).await.unwrap();
        }
        signal(libc::SIGCONT);
        if !compacts {
            watch.expect_put("k", "2").await;
            watch.expect_put("k", "3").await;
        }
    }
    assert_eq!(watch.line().await, None);
    let (code, error) = watch.close().await;
    assert!(code == Some(1) && error.contains("has been compacted"), "{error}");
}

#[tokio::test]
async fn an_endpoint_that_never_responds_is_passed_over() {
    let cluster = cluster(1, &[]).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints = format!("--endpoints={},{}", silent.local_addr().unwrap(), cluster.endpoint(0));
    let ended = run(&["put", "k", "v", "--command-timeout=1d", &endpoints], &[]).await;
    assert_eq!(ended.stdout, "OK\n", "{}", ended.stderr);
}

#[tokio::test]
async fn a_large_listing_shows_one_revision_in_bounded_memory() {
    const KEYS: usize = 1_200;
    const VALUE_BYTES: usize = 128 << 10;
    let cluster = cluster(1, &["--unsafe-no-fsync"]).await;
    let (client, value) = (cluster.client(0), "v".repeat(VALUE_BYTES));
    for number in 0..KEYS {
        let request = put_leased(&format!("k{number:04}"), value.clone(), 0);
        client.put_request(request).await.unwrap();
    }
    let mut get = Running::start("get k --prefix", &[cluster.endpoint(0)]);
    for number in 0..KEYS {
        assert_eq!(get.line().await, Some(format!("k{number:04}")));
        if number == 0 {
            client.delete("k1100").await;
            client.put("k9999", "late").await;
        }
        // The last value does not fit into the pipe, so the command still runs.
        if cfg!(target_os = "linux") && number == KEYS - 1 {
            let status =
                std::fs::read_to_string(format!("/proc/{}/status", get.child.id().unwrap())).unwrap();
            let peak = status.split("VmHWM:").nth(1).unwrap().split_whitespace().next().unwrap();
            let peak_bytes = peak.parse::<usize>().unwrap() << 10;
            assert!(peak_bytes < KEYS * VALUE_BYTES * 3 / 4, "{peak_bytes}");
        }
        assert!(get.line().await.as_ref() == Some(&value));
    }
    assert_eq!(get.line().await, None);
    assert_eq!(get.close().await, (Some(0), String::new()));

    let mut get = Running::start("get k --prefix", &[cluster.endpoint(0)]);
    get.line().await;
    assert_eq!(get.close().await, (Some(0), String::new()));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn only_a_terminal_gets_escapes() {
    let cluster = cluster(1, &[]).await;
    cluster.client(0).put("k\n", "café\x1b[2J").await;
    let line = format!("'{KELSON}' get k --prefix --endpoints={}", cluster.endpoint(0));
    let piped = outcome(kelson_launcher::command("sh").args(["-c", &line]));
    assert_eq!(piped.unwrap(), "k\n\ncafé\x1b[2J\n");
    let Ok(shown) = kelson_launcher::command("script").args(["-qec", &line, "/dev/null"]).output() else {
        return kelson_launcher::skip("the script command of util-linux");
    };
    assert_eq!(String::from_utf8(shown.stdout).unwrap(), "k\\x0a\r\ncafé\\x1b[2J\r\n");
}

#[tokio::test]
async fn a_wrong_scheme_or_ca_is_named() {
    let plain = cluster(1, &[]).await;
    let (scratch, ports) = (tempfile::tempdir().unwrap(), super::process::Ports::free());
    let mut flags = ports.flags(scratch.path());
    super::pki::use_https(&mut flags, "client-urls");
    flags.push("--auto-tls".to_owned());
    let _secure = super::process::Daemon::start(&flags, &[]);
    super::process::healthy(ports.metrics).await;
    let address = format!("127.0.0.1:{}", ports.client);
    let plain_address = plain.endpoint(0).trim_start_matches("http://");
    let file = scratch.path().join("snapshot");
    let other_ca = scratch.path().join("other-ca.crt").display().to_string();
    let other = super::pki::Certificate::root("other", super::pki::sound);
    std::fs::write(&other_ca, super::pki::pem_bundle(&[other])).unwrap();
    for (endpoint, advice) in [
        (address.clone(), format!("requires TLS; write it as https://{address}")),
        (format!("https://{address}"), "give --cacert the CA".to_owned()),
        (
            format!("https://{plain_address}"),
            format!("does not speak TLS; write it as http://{plain_address}"),
        ),
    ] {
        for line in [
            &["get", "k"][..],
            &["endpoint", "health"],
            &["status"],
            &["doctor"],
            &["snapshot", "save", file.to_str().unwrap()],
        ] {
            let ended = run(line, &[("ETCDCTL_ENDPOINTS", &endpoint), ("SSL_CERT_FILE", &other_ca)]).await;
            let printed = ended.stdout + &ended.stderr;
            assert!(ended.code == Some(1) && printed.contains(&advice), "{line:?}: {printed}");
        }
    }
}

#[tokio::test]
async fn commands_with_the_right_password_leave_no_denial_in_the_audit_log() {
    let scratch = tempfile::tempdir().unwrap();
    let (log, backup) = (scratch.path().join("audit.log"), scratch.path().join("backup.db"));
    let cluster = cluster(3, &[&format!("--audit-log={}", log.display()), "--bcrypt-cost=4"]).await;
    cluster.client(0).enable_auth("secret").await;
    let endpoints = (0..3).map(|index| cluster.endpoint(index)).collect::<Vec<_>>().join(",");
    let variables = [("ETCDCTL_ENDPOINTS", endpoints.as_str()), ("ETCDCTL_USER", "root:secret")];
    let save = format!("snapshot save {}", backup.display());
    for line in [
        "put a 1",
        "get a",
        "member list",
        "endpoint status --cluster",
        &save,
        "lease grant 60",
        "defrag",
        "del last",
    ] {
        let ended = run(&Vec::from_iter(line.split(' ')), &variables).await;
        assert_eq!(ended.code, Some(0), "{line}: {}", ended.stderr);
    }
    let read = || std::fs::read_to_string(&log).unwrap();
    eventually("the last command's line", async || read().contains("DeleteRange")).await;
    assert!(!read().contains("denied"), "{}", read());

    run(&["get", "a"], &variables[..1]).await;
    eventually("the denial of an anonymous command", async || read().contains("denied")).await;
}

#[tokio::test]
async fn two_keys_are_deleted_as_a_range_only_with_the_flag() {
    let cluster = cluster(1, &[]).await;
    for key in ["a", "b", "c", "d"] {
        cluster.client(0).put(key, "v").await;
    }
    let variables = [("ETCDCTL_ENDPOINTS", cluster.endpoint(0))];
    let refused = run(&["del", "a", "d"], &variables).await;
    assert!(refused.code != Some(0) && refused.stderr.contains("add --range"));
    // An empty end is no range.
    assert_eq!(run(&["del", "a", ""], &variables).await.stdout, "1\n");
    assert_eq!(run(&["del", "a", "d", "--range"], &variables).await.stdout, "2\n");
}

#[tokio::test]
async fn a_listing_of_several_pages_in_protobuf_is_the_response_to_one_range() {
    let cluster = cluster(1, &["--max-txn-ops=10000"]).await;
    let put = |number| Op::RequestPut(put_leased(&format!("k{number}"), "v", 0));
    cluster.client(0).run((0..3500).map(put).collect()).await.unwrap();
    let mut get = command(&["get", "k", "l", "-w", "protobuf"].map(str::to_owned));
    let printed = get.env("ETCDCTL_ENDPOINTS", cluster.endpoint(0)).output().await.unwrap();
    let response = cluster.client(0).range(between("k", "l")).await.unwrap();
    assert!(printed.stdout == prost::Message::encode_to_vec(&response));
}

#[tokio::test]
async fn the_previous_values_of_a_large_transaction_take_little_memory() {
    const KEYS: usize = 12_000;
    let cluster = cluster(1, &["--max-txn-ops=100000", "--election-timeout=10000"]).await;
    let peak_after = async |prev_kv| {
        let put =
            |number| Op::RequestPut(PutRequest { prev_kv, ..put_leased(&format!("k{number}"), "v", 0) });
        cluster.client(0).run((0..KEYS).map(put).collect()).await.unwrap();
        cluster[0].process().unwrap().peak_resident_bytes()
    };
    let Some((before, after)) = peak_after(false).await.zip(peak_after(true).await) else {
        return kelson_launcher::skip("the peak memory of a process");
    };
    // A copy of the index's path for each operation would take over 12 KB.
    assert!(after - before < 6_000 * KEYS as u64, "{before} to {after} bytes");
}
