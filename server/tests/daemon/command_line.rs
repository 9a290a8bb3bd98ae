//! Command lines that end without a server, and slips in the environment.

use crate::KELSON;
use crate::daemon::process::{Daemon, Ports, run};

#[tokio::test]
async fn the_version_has_etcds_four_lines_and_then_kelsons_own() {
    // The last two are what the image's entrypoint receives from `docker run IMAGE etcd --version`.
    for arguments in [
        &["--version"][..],
        &["version"],
        &["-V"],
        &["etcd", "--version"],
        &["/usr/local/bin/etcd", "--version"],
    ] {
        let ended = run(arguments, &[]).await;
        assert_eq!((ended.code, ended.stderr.as_str()), (Some(0), ""), "{arguments:?}");
        let lines: Vec<_> = ended.stdout.lines().filter_map(|line| line.split_once(": ")).collect();
        let [
            ("etcd Version", "3.7.1"),
            ("Git SHA", _),
            ("Go Version", compiler),
            ("Go OS/Arch", _),
            ("Kelson Version", env!("CARGO_PKG_VERSION")),
            ("Kelson Commit", commit),
        ] = lines[..]
        else {
            panic!("{arguments:?}: {}", ended.stdout);
        };
        let build = if cfg!(debug_assertions) { "unoptimized" } else { "release" };
        assert_eq!(compiler, format!("none (Rust, {build} build)"));
        assert_eq!(commit, kelson_shared::base::version::KELSON_COMMIT);
    }
}

#[tokio::test]
async fn help_describes_the_server_or_a_command() {
    for (arguments, words) in [
        (&["etcd", "--help"][..], "--initial-cluster-token"),
        (&["--help"], "\n  doctor  "),
        (&["-h"], "Save a backup"),
        (&["--help"], "Before you migrate"),
        (&["--help"], "\n  dev  "),
        (&["help", "certs", "renew"], "Usage: kelson certs renew DIR"),
        (&["help", "flags"], "--initial-cluster-token"),
        (&["help"], "  reset-root-password     Set a new password"),
        (&["help", "member", "remove"], "Usage: kelson member remove MEMBER"),
        (&["role", "list", "--help"], "List the roles."),
        (&["archive", "help"], "  put-back"),
        (&["doctor", "-h"], "ETCDCTL_DIAL_TIMEOUT"),
        (&["get", "--limit=x", "-help"], "Usage: kelson get KEY [RANGE_END] [flags]"),
        (&["check-adoption", "--name=a", "-h"], "Usage: kelson check-adoption"),
        (&["help", "dev"], "Usage: kelson dev"),
        (&["help", "wal-dump"], "Usage: kelson wal-dump"),
        (&["help", "snapshot", "restore"], "Usage: kelson snapshot restore"),
        // The manual leaves these facts to the help.
        (&["help", "cluster"], "Before a member is stopped, the"),
        (&["help", "cluster", "apply"], "Each changed backup destination is tested"),
        (&["help", "cluster", "restart"], "With --reboot, the command stops if"),
        (&["help", "cluster", "replace"], "The new member gets its settings"),
        (&["help", "cluster", "rotate-ca"], "A member forgets its clients when"),
        (&["help", "cluster", "restore"], "A backup that would turn auth"),
        (&["help", "cluster", "adopt"], "The hosts keep those credentials only"),
        (&["help", "cluster", "leave"], "With kubeadm, the flags that only"),
        (&["help", "init"], "DIR/push copies the files to the"),
        (&["help", "certs", "renew"], "A new certificate is valid from"),
        (&["help", "dev"], "The members share one process, and"),
        (&["help", "status"], "The exit status is 0 even"),
        (&["help", "doctor"], "Besides each member's own problems, it"),
        (&["help", "get"], "A large range is read in"),
        (&["help", "watch"], "It takes up to 16 s"),
        (&["help", "member", "remove"], "A frozen member can count as"),
        (&["help", "member", "add"], "A learner serves only Status, serializable"),
        (&["help", "defrag"], "Kelson needs this only if you"),
        (&["help", "shadow"], "The shadow resumes after a restart,"),
        (&["help", "snapshot", "save"], "FILE must be a regular file,"),
        (&["help", "snapshot", "restore"], "FILE may be encrypted with age,"),
        (&["help", "snapshot", "inspect"], "The cluster no longer needs an"),
        (&["help", "archive", "export"], "A time needs a date and"),
        (&["help", "archive", "history"], "The user is the authenticated one,"),
        (&["help", "archive", "undo"], "The command waits until the selected"),
        (&["help", "wal-dump"], "After a power failure, add --all,"),
        (&["help", "db-hash"], "To compare members, give all of"),
        (&["help", "reset-root-password"], "To withdraw the request before that"),
        (&["help", "flags"], "The scheme is http, https, unix"),
        (&["help", "flags"], "A link-local IPv6 address needs its"),
        (&["help", "flags"], "Every file of the log stays"),
        (&["help", "flags"], "Members can share it. A failed"),
        (&["help", "flags"], "Line breaks separate keys too, and"),
        (&["help", "flags"], "A connection stays on one thread."),
        (&["help", "flags"], "That can stall fsyncs for about"),
        (&["help", "flags"], "The first key encrypts, and all"),
        (&["help", "flags"], "The last 10 s are always"),
        (&["help", "flags"], "Its old data then moves to"),
        (&["help", "flags"], "The member exits if no record"),
        (&["help", "flags"], "ALGORITHM is HS, RS or PS"),
        (&["help", "flags"], "If empty, the system's CAs verify"),
    ] {
        let help = run(arguments, &[]).await;
        assert_eq!(help.code, Some(0), "{arguments:?}");
        assert!(help.stdout.contains(words), "{arguments:?}: {}", help.stdout);
    }
}

#[tokio::test]
async fn a_members_flags_are_in_the_help_only_under_the_name_etcd() {
    assert_eq!(run(&["--help"], &[]).await.stdout, run(&["help"], &[]).await.stdout);
    let directory = tempfile::tempdir().unwrap();
    let etcd = directory.path().join("etcd");
    std::os::unix::fs::symlink(KELSON, &etcd).unwrap();
    let help = kelson_launcher::outcome(kelson_launcher::command(&etcd).arg("--help")).unwrap();
    assert!(help.contains("--unsafe-no-fsync"), "{help}");
}

#[tokio::test]
async fn a_group_without_a_command_prints_its_help_and_fails() {
    for group in ["cluster", "snapshot", "user"] {
        let bare = run(&[group], &[]).await;
        assert_eq!((bare.code, bare.stdout), (Some(2), run(&["help", group], &[]).await.stdout));
    }
}

#[tokio::test]
async fn neither_the_help_nor_a_mistake_shows_a_password() {
    let variables = [
        ("ETCDCTL_USER", "root:hunter2"),
        ("ETCDCTL_PASSWORD", "hunter2"),
        ("ETCDCTL_AUTH_JWT_TOKEN", "hunter2"),
    ];
    for (line, code) in [
        ("get --help", 0),
        ("cluster apply --help", 0),
        ("get k -uroot:hunter2", 2),
        ("get k --passwort=hunter2", 2),
        ("get k --endpoints=ftp://root:hunter2@a:1", 2),
        ("user add app hunter2", 2),
        ("user add app --hunter2", 2),
        ("user passwd app -- hunter2", 2),
        ("archive list s3://id:hunter2@bucket", 2),
        ("dev hunter2", 2),
    ] {
        let ended = run(&line.split(' ').collect::<Vec<_>>(), &variables).await;
        let printed = ended.stdout + &ended.stderr;
        assert!(ended.code == Some(code) && !printed.contains("hunter2"), "{line}: {printed}");
    }
}

#[tokio::test]
async fn a_mistake_gets_one_line_with_a_suggestion() {
    for (arguments, words) in [
        (&["--bogus"][..], "not defined: -bogus; see 'kelson help flags'"),
        (&["--listen-client-url=x"], "(did you mean --listen-client-urls?)"),
        (&["--two\nlines"], "-two\\nlines"),
        (&["--snapshot-count=x"], "invalid value \"x\""),
        (&["--name"], "flag needs an argument"),
        (&["---name=x"], "bad flag syntax"),
        (&["verison"], "(did you mean version?)"),
        (&["set", "a", "b"], "(did you mean put?)"),
        (&["delete", "a"], "(did you mean del?)"),
        (&["restore"], "(did you mean snapshot restore?)"),
        (&["backup"], "(did you mean snapshot save?)"),
        (&["health"], "(did you mean endpoint health?)"),
        (&["promote"], "(did you mean member promote?)"),
        (&["egt"], "(did you mean get?)"),
        (&["snapshot", "store"], "(did you mean save?)"),
        (&["archive", "undelete"], "(did you mean undo?)"),
        (&["cluster", "move"], "unknown command \"move\"; see"),
        (&["certs", "unrevoke"], "unknown command \"unrevoke\"; see"),
        (&["stray"], "unknown command \"stray\"; see"),
        (&["txn"], "`etcdctl txn` does that"),
        (&["put", "k", "-5"], "-5 (put -- before operands that begin with a dash"),
        (&["member", "add", "m4"], "--peer-urls is required"),
        (&["user", "list", "-w", "table"], "expected one of simple, json"),
        (&["user", "g", "app"], "unknown command \"g\""),
        (&["compact", "now"], "expected a revision or `latest`"),
        (&["defrag", "m3"], "it takes only flags"),
        (&["get", "k", "--endpoints=,"], "names no endpoint"),
        (&["--quota-backend-bytes=8 gigs"], "expected a size such as 8GiB"),
        (&["--auto-backup-interval=1"], "expected a duration such as"),
        (&["get"], "it requires KEY [RANGE_END]"),
        (&["get", "a", "b", "--prefix"], "--prefix takes no RANGE_END"),
        (&["get", "a", "--limit=x"], "expected a whole number, such as 10"),
        (&["del", "a", "b", "c"], "it takes only KEY [RANGE_END]"),
        (&["get", "a", "--prefix=maybe"], "for --prefix: parse error; expected true or false"),
        (&["get", "a", "--consistency=\x1b\n"], r#"invalid value "\u{1b}\n" for --consistency"#),
        (&["user", "get", "a", "-w", "fields"], "needs --detail"),
        (&["member", "add", "m4", "--peer-urls="], "--peer-urls is required"),
        (
            &["snapshot", "undo", "f", "--from-revision=2", "--to-revision="],
            "invalid value \"\" for --to-revision",
        ),
        (&["user", "add", "a", "--no-password", "--new-user-password=p"], "exclude each other"),
        (&["put", "a"], "standard input is empty"),
        (&["put", "a", "--user=root"], "both the value and the password"),
        (&["put", "a", "b", "--lease=x"], "expected a hexadecimal id"),
        (&["watch", "a", "--", "echo"], "`etcdctl watch` does that"),
        (&["completion", "csh"], "expected one of bash, zsh, fish"),
        (&["doctor", "--endpoint=x"], "(did you mean --endpoints?)"),
        (&["snapshot", "stauts"], "kelson snapshot: unknown command \"stauts\" (did you mean status?)"),
        (&["--endpoints", "a:1", "membr", "list"], "unknown command \"membr\" (did you mean member?)"),
        (&["-wjson", "stray"], "unknown command \"stray\""),
        (&["--user", "root", "secret", "get", "k"], "kelson: unknown command after the flags; see"),
        (&["--endpoints=a:1", "lock", "name"], "`etcdctl lock` does that"),
        (&["status", "--user", "root", "secret"], "kelson status: it takes only flags; see"),
        (&["shrink"], "--peer-urls is required"),
        (&["status", "--port=1"], "--port needs --serve"),
        (&["dev", "--listen=everywhere"], "invalid value"),
        (&["help", "bogus"], "unknown command \"bogus\""),
        (&["db-hash", "--datadir=x"], "(did you mean --data-dir?); see 'kelson help db-hash'"),
        (&["snapshot", "restore", "f", "--nmae=x"], "(did you mean --name?)"),
        (&["dev", "--member=3"], "(did you mean --members?); see 'kelson help dev'"),
        (&["dev", "--members=0"], "from 1 to 9"),
        (&["dev", "--members=2", "--port=65536"], "invalid value \"65536\""),
        (&["dev", "--", "--data-dir=x"], "--data-dir cannot be set"),
    ] {
        let ended = run(arguments, &[]).await;
        assert_eq!((ended.code, ended.stdout.as_str()), (Some(2), ""), "{arguments:?}");
        assert_eq!(ended.stderr.lines().count(), 1, "{}", ended.stderr);
        assert!(ended.stderr.contains(words), "{}", ended.stderr);
    }
}

#[tokio::test]
async fn the_dial_timeout_ends_a_handshake_that_gets_no_response() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("--endpoints=https://{}", silent.local_addr().unwrap());
    let ended = run(&["status", &endpoint, "--insecure-skip-tls-verify", "--dial-timeout=50ms"], &[]).await;
    assert!(ended.stderr.contains("no connection within 50ms"), "{}", ended.stderr);
}

#[tokio::test]
async fn the_entrypoint_runs_etcdctl_if_the_image_has_it() {
    let image = tempfile::tempdir().unwrap();
    let path = [("PATH", image.path().to_str().unwrap())];
    let missing = run(&["etcdctl", "-c", "echo ran"], &path).await;
    assert_eq!(missing.code, Some(127));
    assert!(missing.stderr.contains("not part of Kelson"), "{}", missing.stderr);
    std::os::unix::fs::symlink("/bin/sh", image.path().join("etcdctl")).unwrap();
    assert_eq!(run(&["etcdctl", "-c", "echo ran"], &path).await.stdout, "ran\n");
}

#[tokio::test]
async fn refused_settings_are_a_warning_as_in_etcd() {
    for (arguments, environment, words) in [
        (&["--name=a", "stray"][..], &[][..], "\"stray\" is not a valid flag"),
        (&["--discovery-token=t"], &[], "--discovery-token"),
        (&["--self-heal", "--self-add"], &[], "--self-add needs --peer-trusted-ca-file"),
        (&["--heartbeat-interval=0"], &[], "--heartbeat-interval must be >0 (set to 0ms)"),
        (&[], &[("ETCD_SNAPSHOT_COUNT", "x")], "invalid value \"x\" for ETCD_SNAPSHOT_COUNT: parse error"),
    ] {
        let ended = run(arguments, environment).await;
        assert_eq!(ended.code, Some(1), "{arguments:?}");
        let line: serde_json::Value = serde_json::from_str(ended.stderr.trim()).expect("one line of JSON");
        assert_eq!(line["level"], "warn");
        assert!(line["error"].as_str().expect("a text").contains(words), "{line}");
    }
}

#[tokio::test]
async fn a_variable_beside_its_flag_is_named() {
    let ended = run(&["--name=x"], &[("ETCD_NAME", "x")]).await;
    assert_eq!(ended.code, Some(1));
    let line: serde_json::Value = serde_json::from_str(ended.stderr.trim()).expect("one line of JSON");
    assert_eq!(line["environment-variable"], "ETCD_NAME");
    let message = line["msg"].as_str().expect("a text");
    assert!(
        message
            .starts_with("conflicting environment variable is shadowed by corresponding command-line flag")
    );
}

/// The text `KELSON_MUTANT` occurs in the binary only if mutants were compiled into it.
#[test]
fn only_a_build_with_the_mutants_feature_has_mutants() {
    const SWITCH: &str = "KELSON_MUTANT";
    let program = std::fs::read(KELSON).expect("to be read");
    let has_switch = String::from_utf8_lossy(&program).contains(SWITCH);
    assert_eq!(has_switch, cfg!(feature = "mutants"));
}

#[tokio::test]
async fn an_inline_comment_in_a_variable_is_reported_and_stays_in_the_value() {
    const WARNING: &str = "seems to end with a comment";
    let refused = run(&[], &[("ETCD_SNAPSHOT_COUNT", "5 # few")]).await;
    assert!(refused.code == Some(1) && refused.stderr.contains(WARNING), "{}", refused.stderr);

    let scratch = tempfile::tempdir().unwrap();
    let wal = scratch.path().join("wal # the fast disk");
    let variables = [("ETCD_WAL_DIR", wal.clone()), ("ETCD_INITIAL_CLUSTER_TOKEN", "a#1".into())];
    let mut daemon = Daemon::start(&Ports::free().flags(&scratch.path().join("data")), &variables);
    daemon.line("ready to serve client requests").await;
    let lines = daemon.stop().await;
    let warnings = lines.iter().filter(|line| line["msg"].as_str().unwrap().contains(WARNING));
    let names = Vec::from_iter(warnings.map(|line| &line["environment-variable"]));
    assert_eq!(names, ["ETCD_WAL_DIR"]);
    assert!(wal.is_dir());
}

#[tokio::test]
async fn a_comment_that_hides_the_data_is_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let data = scratch.path().join("data");
    std::fs::create_dir_all(data.join("member")).unwrap();
    let path = format!("{} # the fast disk", data.display());
    let refused = run(&[], &[("ETCD_DATA_DIR", &path)]).await;
    assert!(refused.code == Some(1) && refused.stderr.contains("move the comment"), "{}", refused.stderr);

    // A member that has run with that path keeps running.
    std::fs::create_dir_all(format!("{path}/member")).unwrap();
    let mut flags = Ports::free().flags(&data);
    flags.retain(|flag| !flag.starts_with("--data-dir"));
    let mut daemon = Daemon::start(&flags, &[("ETCD_DATA_DIR", path.into())]);
    daemon.line("ready to serve client requests").await;
}
