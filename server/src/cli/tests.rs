//! The table of commands and the grammar of their lines. `server/tests/daemon/command_line.rs` runs the
//! program.

use std::time::Duration;

use clap::{ArgMatches, Args, FromArgMatches};
use kelson_commands::common::connection::{self, Connection};
use kelson_commands::common::secrets::Keys;
use kelson_commands::common::syntax::is_switch;
use kelson_shared::config::flags::parse::Arity;
use kelson_shared::config::{flags, urls};
use kelson_shared::rpc::client::Access;

use super::*;

/// All values of one command, by the names of their fields.
struct Values(ArgMatches);

impl FromArgMatches for Values {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        matches
            .subcommand()
            .map_or_else(|| Ok(Self(matches.clone())), |(_, inner)| Self::from_arg_matches(inner))
    }

    fn update_from_arg_matches(&mut self, _: &ArgMatches) -> Result<(), clap::Error> {
        unreachable!("no test updates its values")
    }
}

impl Values {
    fn of(line: &str) -> Self {
        let (program, mut path) = (Kelson::program(), Vec::new());
        let (_, words) = lookup::find(&program, &split(line), &mut path).unwrap();
        syntax::parse(program, &path, &words).unwrap().unwrap()
    }

    fn text(&self, field: &str) -> Option<&str> {
        self.0.get_raw(field)?.next()?.to_str()
    }
}

fn split(line: &str) -> Vec<OsString> {
    shlex::split(line).unwrap().into_iter().map(OsString::from).collect()
}

/// Returns the name of the command in `line`, and what the line asks for. The command must accept it.
pub(super) fn parsed(line: &str) -> (String, Kelson) {
    let (program, words, mut path) = (Kelson::program(), split(line), Vec::new());
    assert!(lookup::names_a_command(&program, &words), "{line}");
    match parse(program, &words, &mut path) {
        Ok(Request::Run(command)) => (path.join(" "), command),
        Ok(_) => panic!("{line}: it prints the help"),
        Err(error) => panic!("{line}: {error}"),
    }
}

fn access(line: &str) -> Access {
    Connection::from_arg_matches(&Values::of(line).0).unwrap().access().unwrap()
}

fn endpoints(line: &str) -> String {
    urls::join(&access(line).endpoints)
}

/// Returns `command` and all commands below it.
fn all(command: &Command) -> Vec<&Command> {
    command.get_subcommands().flat_map(all).chain([command]).collect()
}

/// Runs `check` in a process that has these `variables`. That process repeats the calling test.
fn with_variables(variables: &[(&str, &str)], check: impl FnOnce()) {
    if variables.iter().all(|(name, value)| std::env::var(name).as_deref() == Ok(value)) {
        return check();
    }
    let mut test = std::process::Command::new(std::env::current_exe().unwrap());
    test.args(["--exact", std::thread::current().name().unwrap()]).envs(variables.iter().copied());
    let output = String::from_utf8(test.output().unwrap().stdout).unwrap();
    assert!(output.contains(" 1 passed"), "{output}");
}

#[test]
fn the_declarations_are_consistent() {
    let program = Kelson::program();
    for command in all(&program) {
        // A flag after the connection's would get their heading, and be left out of `docs/cli.md`.
        let headed = help::flags(command).filter(|flag| flag.get_help_heading() == Some(connection::HEADING));
        let expected = Connection::augment_args(Command::new("connection")).get_arguments().count();
        assert!([0, expected].contains(&headed.count()), "{command}");
        assert!(help::flags(command).all(|flag| flag.get_help().is_some()), "{command}");
    }
    program.debug_assert();
}

#[test]
fn the_list_of_commands_fits_a_screen() {
    assert!(help::OVERVIEW.lines().count() <= 30 && help::OVERVIEW.lines().all(|line| line.len() <= 80));
}

#[test]
fn the_list_of_commands_names_each_once() {
    let rows = help::OVERVIEW.lines().filter_map(|line| line.strip_prefix("  "));
    let listed =
        rows.flat_map(|row| row.split("  ").next().unwrap().split(", ")).filter(|name| !name.is_empty());
    let (nested, mut listed): (Vec<_>, Vec<_>) = listed.partition(|name| name.contains(' '));
    for name in nested {
        assert_eq!(parsed(&format!("{name} DIR")).0, name);
    }
    let program = Kelson::program();
    let commands = program.get_subcommands().filter(|command| !command.is_hide_set());
    let mut names: Vec<_> = commands.map(Command::get_name).collect();
    listed.sort_unstable();
    names.sort_unstable();
    assert_eq!(listed, names);
}

/// A flag before the command is skipped without knowing the command. The exception is `--prefix`, which
/// etcdctl takes only after the command.
#[test]
fn a_flag_takes_a_value_in_all_commands_or_in_none() {
    assert_eq!(Values::of("--prefix /a status").text("prefix"), Some("/a"));
    assert_eq!(Values::of("get --prefix /a").text("key"), Some("/a"));
    let program = Kelson::program();
    let mut switches = std::collections::HashMap::new();
    switches.extend(flags::all().map(|flag| (flag.name, flag.arity() == Arity::Boolean)));
    for flag in lookup::flags_of_tree(&program) {
        let name = flag.get_long().unwrap();
        assert!(
            *switches.entry(name).or_insert(is_switch(flag)) == is_switch(flag) || name == "prefix",
            "{name}"
        );
    }
}

#[test]
fn flags_stand_anywhere_and_endpoints_add_up() {
    with_variables(&[("ETCDCTL_ENDPOINTS", "c:3"), ("ETCDCTL_DISCOVERY_SRV", "invalid")], || {
        for line in [
            "snapshot save f --endpoints=a:1,b:2",
            "--endpoints b:2 snapshot -wjson --debug save --endpoints a:1 f",
            "-w json -endpoints=b:2 --endpoints=a:1 --endpoints= snapshot save -- f",
        ] {
            assert_eq!(
                (&*parsed(line).0, Values::of(line).text("file")),
                ("snapshot save", Some("f")),
                "{line}"
            );
            assert_eq!(endpoints(line), "http://a:1,http://b:2");
        }
        assert_eq!(endpoints("doctor"), "http://c:3");
        assert_eq!(endpoints("doctor --insecure-transport=false"), "https://c:3");
    });
}

#[test]
fn flags_are_written_as_for_a_program_in_go() {
    for (line, field, value) in [
        ("status -wjson", "write_out", Some("json")),
        ("db-hash -data-dir d -wal-dir w", "wal_dir", Some("w")),
        ("status --password -h", "password", Some("-h")),
        ("status --password --", "password", Some("--")),
        ("get k --rev -1", "rev", Some("-1")),
        ("get k --limit=1 --limit 0x10", "limit", Some("0x10")),
        ("get k --limit=1 --limit=", "limit", Some("0")),
        ("db-hash --data-dir d --wal-dir w --wal-dir ''", "wal_dir", None),
        ("put -- -k -1", "value", Some("-1")),
        ("snapshot status -", "file", Some("-")),
        ("user del app", "name", Some("app")),
    ] {
        assert_eq!(Values::of(line).text(field), value, "{line}");
    }
    for (flags, is_set) in
        [("", false), ("-y", true), ("--yes=T", true), ("--yes --yes=0", false), ("-y --yes=", false)]
    {
        assert_eq!(
            Values::of(&format!("cluster apply {flags} d")).0.get_one("yes"),
            Some(&is_set),
            "{flags}"
        );
    }
}

#[test]
fn an_empty_flag_overrides_its_variable() {
    with_variables(
        &[("ETCDCTL_CACERT", "ca"), ("ETCDCTL_USER", "a:b"), ("ETCDCTL_COMMAND_TIMEOUT", "1s")],
        || {
            let inherited = access("doctor");
            assert!(inherited.tls.trusted_ca_file.is_some() && inherited.credentials.is_some());
            let cleared = access("doctor --cacert= --user= --command-timeout=");
            assert!(cleared.tls.trusted_ca_file.is_none() && cleared.credentials.is_none());
            assert_eq!([inherited.timeout, cleared.timeout], [1, 10].map(Duration::from_secs));
        },
    );
}

#[test]
fn a_members_command_line_names_no_command() {
    let program = Kelson::program();
    for line in [
        "--name status",
        "--name=a stray",
        "--client-cert-auth --name dev",
        "gateway start",
        "-discovery-token dev",
    ] {
        assert!(!lookup::names_a_command(&program, &split(line)), "{line}");
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn the_value_of_a_members_flag_may_be_the_name_of_any_command() {
    let program = Kelson::program();
    for flag in flags::all().filter(|flag| flag.arity() == Arity::Valued) {
        for command in program.get_subcommands() {
            let line = format!("--{} {}", flag.name, command.get_name());
            assert!(!lookup::names_a_command(&program, &split(&line)), "{line}");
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
        assert_eq!(endpoints(&format!("member list --endpoints '{list}'")), urls);
    }
}

#[test]
fn connection_flags_mean_what_they_mean_to_etcdctl() {
    with_variables(&[("ETCDCTL_DIAL_TIMEOUT", "3s"), ("ETCDCTL_KEEPALIVE_TIMEOUT", "5")], || {
        assert_eq!(endpoints("doctor"), "http://127.0.0.1:2379");
        let (access, seconds) = (access("doctor --user a:b:c --keepalive-time=2s"), Duration::from_secs);
        assert_eq!(access.credentials, Some(("a".into(), "b:c".into())));
        assert_eq!((access.dial_timeout, access.timeout), (Some(seconds(3)), seconds(13)));
        assert_eq!(access.keepalive, Some((seconds(10), seconds(6))));
    });
}

#[test]
fn a_commands_own_flags_have_no_variable() {
    // `etcdctl member add` may have left it, and it must not select a member to remove.
    with_variables(&[("ETCDCTL_PEER_URLS", "http://a:1")], || {
        assert!(parse(Kelson::program(), &split("shrink"), &mut Vec::new()).is_err());
    });
}

#[test]
fn every_tool_that_takes_keys_reads_the_members_variables() {
    with_variables(&[("ETCD_ENCRYPTION_KEY_COMMAND", "head -c 32 /dev/zero | base64")], || {
        let program = Kelson::program();
        let takes_keys = |command: &&Command| {
            help::flags(command).any(|flag| flag.get_long() == Some("encryption-key-file"))
        };
        let tools = all(&program).into_iter().filter(takes_keys).map(|command| match command.get_name() {
            "dev" => "dev --from f".to_owned(),
            name if program.find_subcommand(name).is_some_and(|top| std::ptr::eq(top, command)) => {
                format!("{name} --data-dir d")
            }
            "export" => "snapshot export f --data-dir d".to_owned(),
            name => format!("snapshot {name} f"),
        });
        let tools: Vec<_> = tools.collect();
        assert_eq!(tools.len(), 12);
        for line in tools.iter().flat_map(|line| [line.clone(), format!("{line} --encryption-key-file=")]) {
            let keys = Keys::from_arg_matches(&Values::of(&line).0).unwrap();
            assert_eq!(keys.load().unwrap().ids().count(), 1, "{line}");
        }
    });
}
