//! The table of commands and the grammar of their lines. `server/tests/daemon/command_line.rs` runs the
//! program.

use std::time::Duration;

use kelson_commands::common::arguments::Arguments;
use kelson_commands::common::connection;

use super::*;

fn all(command: &'static Command) -> Vec<&'static Command> {
    command.subcommands().iter().flat_map(all).chain([command]).collect()
}

fn parse(line: &str, environment: &[(&str, &str)]) -> (&'static str, Arguments) {
    let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
    let environment: Vec<_> = environment.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    assert!(names_a_command(&words), "{line}");
    let (command, words) = find(&words).map_err(|(_, error)| error).unwrap();
    (command.name, command.parse(&words, &environment).unwrap().unwrap())
}

fn endpoints(line: &str, environment: &[(&str, &str)]) -> String {
    kelson_shared::config::urls::join(&connection::access(&parse(line, environment).1).unwrap().endpoints)
}

#[test]
fn the_list_of_commands_fits_a_screen() {
    let help = KELSON.help();
    assert!(help.lines().count() <= 24 && help.lines().all(|line| line.len() <= 100), "{help}");
}

#[test]
fn the_list_of_commands_names_each_once() {
    let help = KELSON.help();
    let rows = help.split_once("Commands:\n").unwrap().1.lines();
    let mut listed: Vec<_> =
        rows.flat_map(|row| row.trim().split("  ").next().unwrap().split(", ")).collect();
    let commands = KELSON.subcommands().iter().filter(|command| !command.summary.is_empty());
    let mut names: Vec<_> = commands.map(|command| command.name).collect();
    listed.sort_unstable();
    names.sort_unstable();
    assert_eq!(listed, names);
}

/// A flag before the command is skipped without knowing the command. The exception is `--prefix`, which
/// etcdctl takes only after the command.
#[test]
fn a_flag_takes_a_value_in_all_commands_or_in_none() {
    let flags = KELSON.flags_of_tree();
    assert_eq!(parse("--prefix /a status", &[]).1.text("prefix"), Some("/a"));
    assert_eq!(parse("get --prefix /a", &[]).1.operands, ["/a"]);
    for flag in flags.iter().filter(|flag| flag.name != "prefix") {
        let of_server = kelson_shared::config::flags::find(flag.name).map(|flag| flag.arity());
        let arities = flags.iter().filter(|other| other.name == flag.name).map(|other| other.arity);
        assert!(arities.chain(of_server).all(|arity| arity == flag.arity), "{}", flag.name);
    }
}

#[test]
fn flags_stand_anywhere_and_endpoints_add_up() {
    for line in [
        "snapshot save f --endpoints=a:1,b:2",
        "--endpoints b:2 snapshot -wjson --debug save --endpoints a:1 f",
        "-w json -endpoints=b:2 --endpoints=a:1 --endpoints= snapshot save -- f",
    ] {
        let (name, arguments) = parse(line, &[]);
        assert_eq!((name, arguments.file()), ("snapshot save", "f".into()), "{line}");
        let left_over = [("ETCDCTL_ENDPOINTS", "c:3"), ("ETCDCTL_DISCOVERY_SRV", "invalid")];
        assert_eq!(endpoints(line, &left_over), "http://a:1,http://b:2");
    }
    assert_eq!(parse("status -wjson", &[]).1.text("write-out"), Some("json"));
    assert_eq!(parse("db-hash -wal-dir w", &[]).1.text("wal-dir"), Some("w"));
    assert_eq!(parse("status --password -h", &[]).1.text("password"), Some("-h"));
}

#[test]
fn a_members_command_line_names_no_command() {
    for line in [
        "--name status",
        "--name=a stray",
        "--client-cert-auth --name dev",
        "gateway start",
        "-discovery-token dev",
    ] {
        assert!(!names_a_command(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()), "{line}");
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn the_value_of_a_members_flag_may_be_the_name_of_any_command() {
    for flag in kelson_shared::config::flags::all()
        .filter(|flag| flag.arity() == kelson_shared::config::flags::parse::Arity::Valued)
    {
        for command in KELSON.subcommands() {
            let words = [format!("--{}", flag.name), command.name.to_owned()];
            assert!(!names_a_command(&words), "{words:?}");
        }
    }
}

#[test]
fn endpoints_are_read_as_etcdctl_reads_them() {
    for (list, urls) in [
        ("http://a:1/", "http://a:1"),
        ("a:1,", "http://a:1"),
        (",a:1, ,,https://b:2/v3?x", "http://a:1,https://b:2"),
        (":2379,[::1]:1/", "http://127.0.0.1:2379,http://[::1]:1"),
        ("https://user:password@a:1", "https://a:1"),
        ("unix:///run/a@b/,unixs:c", "unix:///run/a@b/,unixs:c"),
    ] {
        assert_eq!(endpoints("member list", &[("ETCDCTL_ENDPOINTS", list)]), urls);
    }
}

#[test]
fn connection_flags_mean_what_they_mean_to_etcdctl() {
    assert_eq!(endpoints("doctor", &[("ETCDCTL_DIAL_TIMEOUT", "5")]), "http://127.0.0.1:2379");
    let left_over = [("ETCDCTL_ENDPOINTS", "c:3"), ("ETCDCTL_DISCOVERY_SRV", "invalid")];
    assert_eq!(endpoints("doctor", &left_over), "http://c:3");
    assert_eq!(
        endpoints("doctor --insecure-transport=false", &[("ETCDCTL_ENDPOINTS", "c:3")]),
        "https://c:3"
    );
    let (_, arguments) = parse(
        "doctor --user a:b:c --keepalive-time=2s",
        &[("ETCDCTL_DIAL_TIMEOUT", "3s"), ("ETCDCTL_KEEPALIVE_TIMEOUT", "5")],
    );
    let (access, seconds) = (connection::access(&arguments).unwrap(), Duration::from_secs);
    assert_eq!(access.credentials, Some(("a".into(), "b:c".into())));
    assert_eq!((access.dial_timeout, access.timeout), (Some(seconds(3)), seconds(13)));
    assert_eq!(access.keepalive, Some((seconds(10), seconds(6))));
}

#[test]
fn a_commands_own_flags_have_no_variable() {
    // `etcdctl member add` may have left it, and it must not select a member to remove.
    assert_eq!(parse("shrink", &[("ETCDCTL_PEER_URLS", "http://a:1")]).1.text("peer-urls"), None);
}

#[test]
fn every_tool_that_takes_keys_reads_the_members_variables() {
    let environment = [("ETCD_ENCRYPTION_KEY_COMMAND", "head -c 32 /dev/zero | base64")];
    let takes_keys =
        |command: &&Command| command.flags().iter().any(|flag| flag.name == "encryption-key-file");
    let tools: Vec<_> = all(&KELSON).into_iter().filter(takes_keys).collect();
    assert_eq!(tools.len(), 12);
    for Command { name, .. } in tools {
        let line = format!("{name}{}", if name.starts_with("snapshot") { " f" } else { "" });
        assert_eq!(parse(&line, &environment).1.keys().unwrap().ids().count(), 1, "{line}");
        let (_, empty) = parse(&format!("{line} --encryption-key-file="), &environment);
        assert_eq!(empty.keys().unwrap().ids().count(), 1, "{line}");
    }
}
