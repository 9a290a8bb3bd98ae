//! `kelson dev`: what it prints, that its cluster serves, and that nothing is left of it.

use std::path::Path;
use std::process::Stdio;

use kelson_launcher::http::get;
use kelson_launcher::{PATIENCE, Page, outcome};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::daemon::embedded::{read, write};
use crate::daemon::process::{command, run};

/// Starts `kelson dev` with `temporary` as its `TMPDIR`. Returns the process, its output so far and its
/// endpoints.
async fn start(members: usize, temporary: &Path) -> (Child, String, Vec<String>) {
    start_with(&["dev".to_owned(), format!("--members={members}")], temporary).await
}

async fn start_with(arguments: &[String], temporary: &Path) -> (Child, String, Vec<String>) {
    start_command(command(arguments), temporary).await
}

async fn start_command(mut command: Command, temporary: &Path) -> (Child, String, Vec<String>) {
    // A variable that is meant for a real member must not affect this cluster.
    command.env("TMPDIR", temporary).env("ETCD_MAX_REQUEST_BYTES", "1");
    let mut child = command.stdout(Stdio::piped()).spawn().expect("to start");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
    let mut printed = String::new();
    loop {
        let line = timeout(PATIENCE, lines.next_line()).await.expect("a line").expect("text");
        let line = line.unwrap_or_else(|| panic!("no endpoints in {printed:?}"));
        if let Some(endpoints) = line.strip_prefix("export ETCDCTL_ENDPOINTS=") {
            return (child, printed, endpoints.split(',').map(str::to_owned).collect());
        }
        printed += &format!("{line}\n");
    }
}

async fn assert_cleans_up(mut child: Child, signal: i32, temporary: &Path) {
    assert_eq!(temporary.read_dir().expect("readable").count(), 1);
    let pid = libc::pid_t::try_from(child.id().expect("running")).expect("a process id");
    // SAFETY: a plain system call on a child that has not been waited for.
    assert_eq!(unsafe { libc::kill(pid, signal) }, 0);
    let status = timeout(PATIENCE, child.wait()).await.expect("to end").expect("a status");
    assert_eq!(status.code(), Some(0), "signal {signal}: {status}");
    assert_eq!(temporary.read_dir().expect("readable").count(), 0);
}

#[tokio::test]
async fn three_members_serve_until_ctrl_c() {
    let temporary = tempfile::tempdir().unwrap();
    let (child, printed, endpoints) = start(3, temporary.path()).await;
    assert_eq!(endpoints.len(), 3);
    assert!(printed.contains(&format!("{}/status\n", endpoints[0])), "{printed}");
    write(&endpoints[0], "replicated").await;
    for endpoint in &endpoints {
        assert_eq!(read(endpoint).await.as_deref(), Some("replicated"));
    }
    assert_cleans_up(child, libc::SIGINT, temporary.path()).await;
}

#[tokio::test]
async fn no_advice_is_about_a_flag_that_the_user_has_not_set() {
    let temporary = tempfile::tempdir().unwrap();
    let (child, _, endpoints) = start(1, temporary.path()).await;
    for command in ["status", "doctor"] {
        let printed = run(&[command, "--endpoints", &endpoints[0]], &[]).await.stdout;
        assert!(printed.contains("member-0") && !printed.contains("no-fsync"), "{printed}");
    }
    assert_cleans_up(child, libc::SIGINT, temporary.path()).await;
}

#[tokio::test]
async fn a_witness_is_shown_and_is_not_among_the_endpoints() {
    let page = Page::new(include_str!("../../../docs/sites.md"), "sh");
    assert_eq!(page.block("Try it 1"), "kelson dev --witness\n");
    let temporary = tempfile::tempdir().unwrap();
    let (child, printed, endpoints) =
        start_with(&["dev", "--witness"].map(str::to_owned), temporary.path()).await;
    assert!(printed.contains("(preferred leader)") && printed.contains("(witness)"), "{printed}");
    assert_eq!(endpoints.len(), 2);
    let (_, report) = get(endpoints[1].trim_start_matches("http://"), "/status/json").await;
    assert_eq!(report.matches(r#""client_urls":[]"#).count(), 1, "{report}");
    assert_cleans_up(child, libc::SIGINT, temporary.path()).await;
}

#[tokio::test]
async fn replicas_are_shown_and_serve() {
    let line = "dev --members 3 --replicas 2";
    assert!(include_str!("../../../docs/sites.md").contains(&format!("```sh\nkelson {line}\n```")));
    let temporary = tempfile::tempdir().unwrap();
    let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
    let (child, printed, endpoints) = start_with(&arguments, temporary.path()).await;
    let replicas: Vec<_> = printed
        .lines()
        .filter_map(|line| line.strip_suffix("(replica)")?.split_whitespace().nth(1))
        .collect();
    assert_eq!((endpoints.len(), replicas.len()), (3, 2), "{printed}");
    write(replicas[0], "replicated").await;
    assert_eq!(read(replicas[1]).await.as_deref(), Some("replicated"));
    assert!(get(replicas[1], "/metrics").await.1.contains("\nkelson_server_is_replica 1\n"));
    assert_cleans_up(child, libc::SIGINT, temporary.path()).await;
    assert!(run(&["dev", "--replicas=9"], &[]).await.stderr.contains("together must be at most 9"));
}

/// macOS cannot listen on a port that is still reserved, so the portable path releases each port first.
#[tokio::test]
async fn three_members_serve_on_the_portable_path() {
    let temporary = tempfile::tempdir().unwrap();
    let mut portable = command(&["dev", "--members=3"].map(str::to_owned));
    portable.env("KELSON_PORTABLE", "1");
    let (child, _, endpoints) = start_command(portable, temporary.path()).await;
    write(&endpoints[0], "replicated").await;
    assert_eq!(read(&endpoints[2]).await.as_deref(), Some("replicated"));
    assert_cleans_up(child, libc::SIGINT, temporary.path()).await;
}

#[tokio::test]
async fn sigterm_and_a_closed_terminal_clean_up_too() {
    for signal in [libc::SIGTERM, libc::SIGHUP] {
        let temporary = tempfile::tempdir().unwrap();
        let (child, _, endpoints) = start(1, temporary.path()).await;
        assert_eq!(get(&*endpoints[0], "/livez").await.0, 200);
        assert_cleans_up(child, signal, temporary.path()).await;
    }
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    let temporary = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let environment = [("TMPDIR", temporary.path().to_str().unwrap())];
    let ended = run(&["dev", "--port", &address.port().to_string()], &environment).await;
    assert_eq!(ended.code, Some(1));
    assert!(ended.stderr.contains(&format!("cannot bind {address}")), "{}", ended.stderr);
    assert_eq!(temporary.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn the_first_screen_of_the_readme_works() {
    let readme = include_str!("../../../README.md");
    let [commands, outputs] = ["sh", "text"].map(|language| Page::new(readme, language));
    let run = commands.block("Quick start 1");
    let (cargo, arguments) = run.split_once(" -- ").unwrap();
    assert_eq!(cargo, "cargo run");
    // Any free ports, in place of the well-known ones.
    let arguments = arguments.replace("--port 2379", "");
    let arguments: Vec<_> = arguments.split_whitespace().map(str::to_owned).collect();
    let temporary = tempfile::tempdir().unwrap();
    let (child, _, endpoints) = start_with(&arguments, temporary.path()).await;
    // The first block has built the binary at that path, so there is no second build.
    let script = commands
        .block("Quick start 2")
        .replace("target/debug/kelson", crate::KELSON)
        .replace("127.0.0.1:2380", &endpoints[1]);
    let mut shell = kelson_launcher::command("sh");
    let printed = outcome(shell.args(["-ec", &script]).env("ETCDCTL_ENDPOINTS", &endpoints[0]));
    assert_eq!(printed.unwrap(), outputs.block("Quick start 1"));
    assert_cleans_up(child, libc::SIGINT, temporary.path()).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn only_a_cluster_that_listens_everywhere_is_reached_at_another_address() {
    for (listen, is_reached) in [("127.0.0.1", false), ("0.0.0.0", true)] {
        let temporary = tempfile::tempdir().unwrap();
        let (child, printed, endpoints) =
            start_with(&["dev", "--listen", listen].map(str::to_owned), temporary.path()).await;
        let other = endpoints[0].replace("http://127.0.0.1", "127.0.0.2");
        assert_eq!(tokio::net::TcpStream::connect(&other).await.is_ok(), is_reached);
        assert_eq!(printed.contains("any host that can connect"), is_reached, "{printed}");
        assert_cleans_up(child, libc::SIGINT, temporary.path()).await;
    }
}

#[tokio::test]
async fn a_snapshot_or_an_archive_is_served_without_auth_and_without_plaintext_on_disk() {
    const VALUE: &str = "a value that only the client may see";
    let (files, temporary) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (snapshot, archive) =
        (format!("{}/s.db", files.path().display()), format!("file://{}/archive", files.path().display()));
    let words = |line: &str| Vec::from_iter(line.split(' ').map(str::to_owned));
    let (child, _, endpoints) =
        start_with(&words(&format!("dev -- --bcrypt-cost=4 --archive-url={archive}")), temporary.path())
            .await;
    write(&endpoints[0], VALUE).await;
    let call = |line: &str| {
        let mut command = kelson_launcher::command_in(Path::new(crate::KELSON), files.path());
        outcome(command.env("ETCDCTL_ENDPOINTS", &endpoints[0]).args(line.split(' ')))
    };
    for line in ["user add root:p", "auth enable", &format!("snapshot save {snapshot} --user root:p")] {
        call(line).unwrap();
    }
    let has_write = async || {
        call(&format!("archive list {archive}"))
            .ok()
            .filter(|list| list.contains("revisions 1 to 2") || list.contains("revisions 2 to 2"))
    };
    kelson_launcher::eventually("the write in the archive", has_write).await;
    assert_cleans_up(child, libc::SIGINT, temporary.path()).await;

    for source in [&snapshot, &archive] {
        let line = format!("dev --from {source} -- --compression=false");
        let (child, printed, endpoints) = start_with(&words(&line), temporary.path()).await;
        assert!(source == &archive || printed.contains("Auth is turned off"), "{printed}");
        assert_eq!(read(&endpoints[0]).await.as_deref(), Some(VALUE));
        write(&endpoints[0], VALUE).await;
        let search = std::process::Command::new("grep").args(["-rqF", VALUE]).arg(temporary.path()).status();
        assert_eq!(search.unwrap().code(), Some(1));
        assert_cleans_up(child, libc::SIGINT, temporary.path()).await;
    }
    for (flags, refusal) in [("--members 3", "one member"), ("--at now", "the URL of an archive")] {
        assert!(call(&format!("dev --from {snapshot} {flags}")).unwrap_err().contains(refusal));
    }
}
