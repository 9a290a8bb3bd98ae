//! Tests of the command line: the defaults and flags of each subcommand, accepted forms, and errors.

use std::path::Path;

use clap::error::ErrorKind;

use super::*;

/// Parses a line whose words are separated by single spaces.
fn parse_line(line: &str) -> anyhow::Result<Subcommand> {
    parse(["kelson-bench"].into_iter().chain(line.split_terminator(' ')))
}

fn error_of(line: &str) -> anyhow::Error {
    match parse_line(line) {
        Ok(_) => panic!("{line:?} was accepted"),
        Err(error) => error,
    }
}

/// Parses `$line`, which must match `$pattern`, and binds the pattern's variables.
macro_rules! parsed {
    ($pattern:pat = $line:expr) => {
        let $pattern = parse_line($line).unwrap() else {
            panic!("{:?} is another subcommand", $line);
        };
    };
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn the_definition_passes_the_checks_of_clap() {
    command().debug_assert();
}

#[test]
fn build_has_its_own_default_directory() {
    parsed!(Subcommand::Build { directory, falls_back, is_static } = "build");
    assert!(!falls_back && !is_static);
    assert_eq!(directory, Path::new("target/profiled"));
    parsed!(
        Subcommand::Build { directory, falls_back, is_static } =
            "build --dir d --fall-back true --static true"
    );
    assert!(falls_back && is_static);
    assert_eq!(directory, Path::new("d"));
}

#[test]
fn load_defaults_to_closed_loop_puts_with_one_connection_per_endpoint() {
    let line = "load --endpoints a:1,b:2";
    parsed!(Subcommand::Load { endpoints, connections, load } = line);
    assert_eq!(endpoints, ["a:1", "b:2"]);
    assert_eq!((connections, load.clients, load.keys, load.value_bytes), (2, 64, 1_000_000, 256));
    assert_eq!((load.work, load.rate, load.length), (Work::Put, None, Length::Time(secs(10))));
}

#[test]
fn load_takes_all_its_flags() {
    let line = "load --endpoints a:1 --work txn --txn-puts 2 --seconds 3 --rate 4.5 --clients 5 \
                --connections 6 --keys 7 --value-bytes 8";
    parsed!(Subcommand::Load { connections, load, .. } = line);
    assert_eq!((connections, load.clients, load.keys, load.value_bytes), (6, 5, 7, 8));
    assert_eq!(load.work, Work::Txn { puts: 2 });
    assert_eq!((load.rate, load.length), (Some(4.5), Length::Time(secs(3))));
}

#[test]
fn compare_loads_both_clusters_at_once_only_if_asked() {
    parsed!(Subcommand::Compare(plan) = "compare --a x --b y");
    assert_eq!(plan.a, "x");
    parsed!(Subcommand::CompareSimultaneously(plan) = "compare --a x --b y --simultaneous true --rows S1");
    assert_eq!(plan.rows, ["S1"]);
}

#[test]
fn four_subcommands_take_a_volume() {
    for command in [
        "compare --a x --b y",
        "compare --a x --b y --simultaneous true",
        "k8s --server x",
        "large --server x",
        "waits",
    ] {
        let volume = |flags| Some(parse_line(&format!("{command}{flags}")).unwrap().volume()?.to_string());
        assert_eq!(volume(""), None);
        assert_eq!(
            volume(" --volume gp3").unwrap(),
            "an emulated volume (800 µs, 3000 operations/s, 125 MiB/s, ext4)"
        );
        assert_eq!(
            volume(" --volume 1,2,3 --volume-fs xfs").unwrap(),
            "an emulated volume (1 µs, 2 operations/s, 3 MiB/s, xfs)"
        );
    }
}

#[test]
fn large_runs_the_cold_steps_only_if_asked() {
    parsed!(Subcommand::Large(plan) = "large --server x");
    assert!(!plan.has_cold_steps());
    parsed!(
        Subcommand::Large(plan) = "large --server x --steps join,cold --cold-gib 0.5 --cold-memory-mib 64"
    );
    let names = Vec::from_iter(plan.steps.iter().map(|step| step.name()));
    assert_eq!(names.join(" "), "join cold-list cold-page cold-watch cold-snapshot cold-compact");
    assert_eq!((plan.cold.bytes, plan.cold.memory_bytes), (512 << 20, Some(64 << 20)));
}

#[test]
fn every_workload_has_a_name() {
    for (name, work) in [
        ("put", Work::Put),
        ("get", Work::Get { serializable: false }),
        ("get-serializable", Work::Get { serializable: true }),
        ("txn", Work::Txn { puts: 10 }),
        ("stm", Work::Stm),
        ("keepalive", Work::KeepAlive),
        ("node-leases", Work::NodeLeases),
        ("mixed", Work::Mixed),
    ] {
        let line = format!("load --endpoints a:1 --work {name}");
        parsed!(Subcommand::Load { load, .. } = &line);
        assert_eq!(load.work, work);
    }
}

#[test]
fn compare_defaults_to_all_rows_without_the_etcd_tool() {
    parsed!(Subcommand::Compare(plan) = "compare --a x --b y");
    assert_eq!([plan.a, plan.b], ["x", "y"]);
    assert_eq!((plan.pairs, plan.heavy_pairs, plan.seconds, plan.scale), (5, 1, 3, 1.0));
    assert!(plan.tool.is_none() && plan.rows.is_empty() && !plan.is_abridged && !plan.mutual_tls);
    assert_eq!(plan.directory, Path::new("target/bench"));
}

#[test]
fn compare_and_everything_take_the_same_flags() {
    let flags = "--a x --b y --tool t --pairs 2 --heavy-pairs 3 --seconds 4 --scale 0.5 --rows P1,,P5 --dir d \
         --mutual-tls true";
    let lines = ["compare", "everything"].map(|name| format!("{name} {flags}"));
    parsed!(Subcommand::Compare(compare) = &lines[0]);
    parsed!(Subcommand::Everything { plan, time } = &lines[1]);
    assert_eq!((compare.is_abridged, plan.is_abridged, time), (false, true, secs(3000)));
    for plan in [compare, plan] {
        assert_eq!([plan.a, plan.b], ["x", "y"]);
        assert_eq!((plan.pairs, plan.heavy_pairs, plan.seconds, plan.scale), (2, 3, 4, 0.5));
        assert_eq!(plan.rows, ["P1", "P5"]);
        assert!(plan.mutual_tls);
        assert_eq!((plan.tool, plan.directory), (Some("t".into()), "d".into()));
    }
    parsed!(Subcommand::Everything { time, .. } = "everything --a x --b y --minutes 2");
    assert_eq!(time, secs(120));
}

#[test]
fn growth_defaults_to_five_million_keys_within_an_hour() {
    let before = Instant::now();
    parsed!(Subcommand::Growth(plan) = "growth --server x");
    assert_eq!(plan.growing, Growing::Keys);
    assert_eq!(plan.sizes, [10_000, 100_000, 1_000_000, 5_000_000]);
    assert_eq!((plan.value_bytes, plan.pairs, plan.others_pairs), (256, 11, 11));
    assert!((before..=Instant::now()).contains(&(plan.others_end.unwrap() - secs(3600))));
    assert_eq!(plan.directory, Path::new("target/bench"));
    parsed!(Subcommand::Growth(plan) = "growth --server x --of revisions");
    assert_eq!(plan.growing, Growing::Revisions { keys: 10_000 });
}

#[test]
fn growth_takes_all_its_flags() {
    let line = "growth --server x --of revisions --keys 2 --sizes 3,4 --value-bytes 5 --pairs 6 \
                --minutes 0 --dir d";
    parsed!(Subcommand::Growth(plan) = line);
    assert_eq!(plan.growing, Growing::Revisions { keys: 2 });
    assert_eq!(plan.sizes, [3, 4]);
    assert_eq!((plan.value_bytes, plan.pairs, plan.others_pairs), (5, 6, 6));
    assert!(plan.others_end.unwrap() <= Instant::now());
    assert_eq!(plan.directory, Path::new("d"));
}

#[test]
fn sweep_has_defaults_and_flags() {
    let line = "sweep --server x";
    parsed!(Subcommand::Sweep { rates, seconds, directory, .. } = line);
    assert_eq!(rates, sweep::RATES);
    assert_eq!((seconds, directory), (10, "target/bench".into()));
    let line = "sweep --server x --rates 1,2 --seconds 3 --dir d";
    parsed!(Subcommand::Sweep { rates, seconds, directory, .. } = line);
    assert_eq!((rates, seconds, directory), (vec![1, 2], 3, "d".into()));
}

#[test]
fn k8s_has_defaults_and_flags() {
    parsed!(Subcommand::Kubernetes(plan) = "k8s --server x");
    assert_eq!((plan.nodes, plan.pods, plan.pods_per_second), (5000, 150_000, 100.0));
    assert_eq!([plan.time, plan.event_ttl, plan.compaction], [600, 120, 300].map(secs));
    assert_eq!(plan.directory, Path::new("target/bench"));
    let line = "k8s --server x --nodes 1 --pods 2 --pods-per-second 0.5 --minutes 3 --event-ttl 4 \
                --compaction-seconds 5 --dir d --members 1 --preload-gib 0.5 --backup true --restart true";
    parsed!(Subcommand::Kubernetes(plan) = line);
    assert_eq!((plan.members, plan.preload_bytes, plan.backup, plan.restart), (1, 1 << 29, true, true));
    assert_eq!((plan.nodes, plan.pods, plan.pods_per_second), (1, 2, 0.5));
    assert_eq!([plan.time, plan.event_ttl, plan.compaction], [180, 4, 5].map(secs));
    assert_eq!(plan.directory, Path::new("d"));
}

#[test]
fn soak_has_defaults_and_flags() {
    parsed!(Subcommand::Soak(plan) = "soak --server x");
    assert_eq!((plan.time, plan.share, plan.rate, plan.paired_minutes), (secs(1800), 0.8, None, 8));
    assert_eq!(plan.directory, Path::new("target/bench"));
    let line = "soak --server x --minutes 1 --share 0.5 --rate 2 --paired-minutes 0 --dir d";
    parsed!(Subcommand::Soak(plan) = line);
    assert_eq!((plan.time, plan.share, plan.rate, plan.paired_minutes), (secs(60), 0.5, Some(2.0), 0));
    assert_eq!(plan.directory, Path::new("d"));
}

#[test]
fn waits_runs_all_rows_unless_some_are_named() {
    parsed!(Subcommand::Waits(plan) = "waits");
    assert!(plan.only.is_empty() && !plan.lists);
    assert_eq!((plan.kelson, plan.etcd), (None, None));
    parsed!(Subcommand::Waits(plan) = "waits --a k --b e --only watch:,HashKV --list true --dir d");
    assert_eq!(plan.only, ["watch:", "HashKV"]);
    assert_eq!((plan.kelson.as_deref(), plan.etcd.as_deref()), (Some("k"), Some("e")));
    assert!(plan.lists && plan.directory == Path::new("d"));
}

#[test]
fn the_null_server_is_a_hidden_subcommand() {
    parsed!(Subcommand::NullServer { port, asked } = "nothing");
    assert_eq!((port, asked), (0, None));
    parsed!(Subcommand::NullServer { port, asked } = "nothing --port 1 --asked 2");
    assert_eq!((port, asked), (1, Some(2)));
    assert!(!error_of("--help").to_string().contains("nothing"));
}

#[test]
fn the_last_value_of_a_repeated_flag_wins_but_servers_accumulate() {
    let line = "sweep --server x --rates 1,bad --server y --rates 2,3 --server x";
    parsed!(Subcommand::Sweep { servers, rates, .. } = line);
    assert_eq!(servers, ["x", "y", "x"]);
    assert_eq!(rates, [2, 3]);
    parsed!(Subcommand::Compare(plan) = "compare --a x --b y --a z");
    assert_eq!(plan.a, "z");
}

#[test]
fn a_value_may_begin_with_a_hyphen() {
    parsed!(Subcommand::Soak(plan) = "soak --server -x --server --help --rate -1 --dir --");
    assert_eq!(plan.servers, ["-x", "--help"]);
    assert_eq!((plan.rate, plan.directory), (None, "--".into()));
}

#[test]
fn a_value_may_be_empty_or_follow_an_equals_sign() {
    let words = ["kelson-bench", "compare", "--a=x", "--b", "y=z", "--rows", ""];
    let Subcommand::Compare(plan) = parse(words).unwrap() else {
        panic!("another subcommand");
    };
    assert_eq!([plan.a, plan.b], ["x", "y=z"]);
    assert!(plan.rows.is_empty());
}

#[test]
fn help_goes_to_standard_output() {
    for line in ["help", "--help", "-h", "help soak", "soak --help"] {
        let error: clap::Error = error_of(line).downcast().unwrap();
        assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}");
        assert!(!error.use_stderr(), "{line}");
    }
}

#[test]
fn an_error_names_what_is_wrong() {
    for (line, named) in [
        ("", "subcommand"),
        ("bogus", "bogus"),
        ("build stray", "stray"),
        ("build --dir", "--dir"),
        ("build --pairs 1", "--pairs"),
        ("load", "--endpoints"),
        ("load --endpoints a:1 --work bogus", "--work"),
        ("load --endpoints a:1 --keys 0", "--keys"),
        ("load --endpoints a:1 --clients -1", "--clients"),
        ("compare --a x", "--b"),
        ("compare --a x --b y --minutes 1", "--minutes"),
        ("growth --server x --of bogus", "--of"),
        ("growth --server x --sizes 1,,2", "--sizes"),
        ("sweep", "--server"),
        ("k8s --server x --nodes 0", "--nodes"),
        ("k8s --server x --pods-per-second 0", "--pods-per-second"),
        ("k8s --server x --with tls", "--with"),
        ("k8s --server x --values zeros", "--values"),
        ("k8s --server x --members 1 --maintenance true", "--maintenance"),
        ("k8s --server x --compaction-seconds 0", "--compaction-seconds"),
        ("large --server x --keys 99", "--keys"),
        ("large --server x --value-bytes 2000000", "--value-bytes"),
        ("large --server x --steps join,bogus", "old-page"),
        ("large --server x --stall-seconds 0", "--stall-seconds"),
        ("large --server x --steps cold --cold-gib 0", "--cold-gib"),
        ("large --server x --steps cold --cold-memory-mib 0", "--cold-memory-mib"),
        ("large --server x --cold-memory-mib 512", "a cold step"),
        ("k8s --server x --volume gp2", "gp3, small or"),
        ("waits --volume gp3 --volume-fs zfs", "ext4 and xfs"),
        ("waits --volume-fs xfs", "needs --volume"),
        ("everything --volume gp3", "--volume"),
        ("soak --server x --share most", "--share"),
    ] {
        let error = error_of(line).to_string();
        assert!(error.contains(named), "{line:?}: {error}");
    }
}
