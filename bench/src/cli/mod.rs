//! The command line: subcommands, flags and their defaults.
//!
//! Every flag takes one value, which may begin with a hyphen. If a flag is repeated, only its last value is
//! parsed and used; the exception is `--server`, which collects all of them.

mod large;
mod volume;

use std::ffi::OsString;
use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::Context;
use clap::{Arg, ArgAction, ArgMatches, Command};
use tokio::time::Instant;

use crate::cluster::binary;
use crate::cluster::volume::spec::VolumeSpec;
use crate::suite::growth::{self, Growing};
use crate::suite::{compare, count, history, kubernetes, soak, sweep, waits};
use crate::workload::kv::{Length, Load, Work};

/// A subcommand with its settings.
pub enum Subcommand {
    Build { directory: PathBuf, falls_back: bool, is_static: bool },
    Everything { plan: compare::Plan, time: Duration },
    Load { endpoints: Vec<String>, connections: usize, load: Load },
    Compare(compare::Plan),
    CompareSimultaneously(compare::Plan),
    Growth(growth::Plan),
    Sweep { servers: Vec<String>, rates: Vec<u64>, seconds: u64, runs: usize, directory: PathBuf },
    Kubernetes(kubernetes::Plan),
    History(history::Plan),
    Soak(soak::Plan),
    Count(count::Plan),
    Waits(waits::Plan),
    Large(crate::suite::large::Plan),
    NullServer { port: u16, asked: Option<u16> },
    ServeVolume { spec: VolumeSpec, bytes: u64, mount_point: PathBuf },
}

impl Subcommand {
    /// Returns the emulated volume that each of the subcommand's members gets.
    pub fn volume(&self) -> Option<VolumeSpec> {
        match self {
            Self::Compare(plan) | Self::CompareSimultaneously(plan) => plan.volume,
            Self::Kubernetes(plan) => plan.volume,
            Self::Waits(plan) => plan.volume,
            Self::Large(plan) => plan.volume,
            _ => None,
        }
    }
}

/// Parses a command line whose first word is the program's name.
///
/// # Errors
/// A [`clap::Error`] for a usage error or a request for help. Any other error is an invalid value, or a
/// default binary of `everything` that cannot be found.
pub fn parse(words: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> anyhow::Result<Subcommand> {
    let matches = command().try_get_matches_from(words)?;
    let (name, flags) = matches.subcommand().expect("clap requires a subcommand");
    let flags = Flags(flags);
    Ok(match name {
        "build" => Subcommand::Build {
            directory: flags.value("dir")?,
            falls_back: flags.value("fall-back")?,
            is_static: flags.value("static")?,
        },
        "everything" => Subcommand::Everything { time: flags.minutes()?, plan: everything_plan(flags)? },
        "load" => load(flags)?,
        "compare" => {
            let plan = compare::Plan {
                volume: volume::spec(flags)?,
                ..compare_plan(flags, flags.value("a")?, flags.value("b")?)?
            };
            if flags.value("simultaneous")? {
                Subcommand::CompareSimultaneously(plan)
            } else {
                Subcommand::Compare(plan)
            }
        }
        "growth" => Subcommand::Growth(growth_plan(flags)?),
        "sweep" => Subcommand::Sweep {
            servers: flags.servers(),
            rates: flags.list("rates")?,
            runs: flags.value("runs")?,
            seconds: flags.value("seconds")?,
            directory: flags.value("dir")?,
        },
        "k8s" => Subcommand::Kubernetes(kubernetes_plan(flags)?),
        "history" => Subcommand::History(history::Plan {
            servers: flags.servers(),
            history: flags.value("file")?,
            directory: flags.value("dir")?,
        }),
        "soak" => Subcommand::Soak(soak_plan(flags)?),
        "count" => Subcommand::Count(count::Plan {
            server: flags.optional("server")?.map_or_else(binary::sibling_server, Ok)?,
            recorded: flags.value("file")?,
            records: flags.value("record")?,
            only: flags.optional("only")?,
            directory: flags.value("dir")?,
        }),
        "waits" => Subcommand::Waits(waits_plan(flags)?),
        "large" => Subcommand::Large(large::plan(flags)?),
        "nothing" => Subcommand::NullServer {
            port: flags.value("port")?,
            asked: Some(flags.value("asked")?).filter(|port| *port != 0),
        },
        crate::cluster::volume::SUBCOMMAND => volume::serve_subcommand(flags)?,
        other => unreachable!("clap accepted the undeclared subcommand {other:?}"),
    })
}

fn command() -> Command {
    let null_server =
        Command::new("nothing").about("Run the null server that the calibration measures").hide(true).args([
            flag("port", "PORT", "Port to listen on, at 127.0.0.1").default_value("0"),
            flag("asked", "PORT", "Null server to call before each Range response; 0 for none")
                .default_value("0"),
        ]);
    Command::new("kelson-bench")
        .about("Load generator and benchmark suite for servers of the etcd v3 API")
        .after_help("Use `kelson-bench help COMMAND` for the flags of a command.")
        .subcommand_required(true)
        .args_override_self(true)
        .subcommands([
            build_command(),
            everything_command(),
            load_command(),
            compare_command(),
            growth_command(),
            sweep_command(),
            kubernetes_command(),
            history_command(),
            soak_command(),
            count_command(),
            waits_command(),
            large::command(),
            null_server,
            volume::serve_command(),
        ])
}

fn build_command() -> Command {
    Command::new("build")
        .about("Build the server with profile-guided optimization (PGO); needs llvm-profdata")
        .arg(flag("dir", "PATH", "Directory for the builds and the profile").default_value("target/profiled"))
        .arg(
            flag("fall-back", "BOOL", "Without llvm-profdata, warn and build without a profile")
                .default_value("false"),
        )
        .arg(flag("static", "BOOL", "Link the C library statically").default_value("false"))
}

fn everything_command() -> Command {
    Command::new("everything")
        .about("Run compare, sweep and growth for two servers, and write one report")
        .args([
            flag("a", "BINARY", "Server under test [default: kelson in this program's directory]"),
            flag("b", "BINARY", "Baseline server [default: etcd on PATH]"),
            flag("tool", "BINARY", "etcd's benchmark tool [default: benchmark on PATH, if present]"),
            flag("minutes", "N", "Time budget; limits only how far the baseline's history grows")
                .default_value("50"),
        ])
        .args(compare_flags())
}

fn everything_plan(flags: Flags<'_>) -> anyhow::Result<compare::Plan> {
    let a = flags.optional("a")?.map_or_else(binary::sibling_server, Ok)?;
    let b = match flags.optional("b")? {
        Some(b) => b,
        None => binary::on_path("etcd")?.to_string_lossy().into_owned(),
    };
    let plan = compare_plan(flags, a, b)?;
    Ok(compare::Plan {
        tool: plan.tool.or_else(|| binary::on_path("benchmark").ok()),
        is_abridged: true,
        ..plan
    })
}

fn load_command() -> Command {
    Command::new("load").about("Run one workload against running endpoints").args([
        flag("endpoints", "HOST:PORT,...", "Client addresses, without TLS").required(true),
        flag("work", "WORK", "One of put, get, get-serializable, txn, stm, keepalive, node-leases, mixed")
            .default_value("put"),
        flag("seconds", "N", "Duration of the run").default_value("10"),
        flag("rate", "N", "Requests per second over all clients; 0 for a closed loop").default_value("0"),
        flag("clients", "N", "Concurrent clients, each with one request in flight").default_value("64"),
        flag("connections", "N", "Connections in total [default: one per endpoint]"),
        flag("keys", "N", "Size of the key space").default_value("1000000"),
        flag("value-bytes", "N", "Size of each value").default_value("256"),
        flag("txn-puts", "N", "Puts per transaction, for --work txn").default_value("10"),
    ])
}

fn load(flags: Flags<'_>) -> anyhow::Result<Subcommand> {
    let endpoints: Vec<String> = flags.list("endpoints")?;
    let puts = flags.value("txn-puts")?;
    let work = match flags.text("work")? {
        "put" => Work::Put,
        "get" => Work::Get { serializable: false },
        "get-serializable" => Work::Get { serializable: true },
        "txn" => Work::Txn { puts },
        "stm" => Work::Stm,
        "keepalive" => Work::KeepAlive,
        "node-leases" => Work::NodeLeases,
        "mixed" => Work::Mixed,
        other => anyhow::bail!("unknown --work {other:?}; see `kelson-bench help load`"),
    };
    let load = Load {
        work,
        clients: flags.value("clients")?,
        keys: flags.value("keys")?,
        value_bytes: flags.value("value-bytes")?,
        rate: flags.rate()?,
        length: Length::Time(flags.seconds("seconds")?),
    };
    anyhow::ensure!(load.keys > 0, "--keys must be at least 1");
    Ok(Subcommand::Load {
        connections: flags.optional("connections")?.unwrap_or(endpoints.len()),
        endpoints,
        load,
    })
}

fn compare_command() -> Command {
    Command::new("compare")
        .about("Compare two servers on three-member clusters; writes report.md and report.json")
        .args([
            flag("a", "BINARY", "Server under test").required(true),
            flag("b", "BINARY", "Baseline server").required(true),
            flag(
                "tool",
                "BINARY",
                "etcd's benchmark tool; without it, its rows are skipped",
            ),
            flag(
                "simultaneous",
                "true|false",
                "Load both clusters at once with the light rows S1 to S4, and only print the ratio of their CPU time",
            )
            .default_value("false"),
        ])
        .args(compare_flags())
        .args(volume::flags())
}

/// Returns the flags that `compare` and `everything` share.
fn compare_flags() -> [Arg; 8] {
    [
        flag("pairs", "N", "Runs of each row on each server").default_value("5"),
        flag(
            "heavy-pairs",
            "N",
            "Limit on --pairs for rows that take a minute or more",
        )
        .default_value("1"),
        flag("seconds", "N", "Duration of each timed load").default_value("3"),
        flag(
            "scale",
            "FACTOR",
            "Scales the keys of the list, compaction, laggard and restart rows, and the ordinary day's minute",
        )
        .default_value("1.0"),
        flag("mutual-tls", "true|false", "Use mutual TLS for clients and peers in all rows").default_value("false"),
        flag("a-with", "FEATURE,...", "Turn on auth, encryption or archive for the server under test").default_value("none"),
        flag(
            "rows",
            "ROW,...",
            "Rows to run, by id or leading words, such as P1,P5 [default: all]",
        ),
        directory_flag(),
    ]
}

fn compare_plan(flags: Flags<'_>, a: String, b: String) -> anyhow::Result<compare::Plan> {
    let rows = flags.text("rows").unwrap_or_default().split(',');
    Ok(compare::Plan {
        a,
        b,
        pairs: flags.value("pairs")?,
        heavy_pairs: flags.value("heavy-pairs")?,
        seconds: flags.value("seconds")?,
        scale: flags.value("scale")?,
        tool: flags.optional("tool")?,
        is_abridged: false,
        mutual_tls: flags.value("mutual-tls")?,
        a_with: flags.value("a-with")?,
        volume: None,
        rows: rows.filter(|row| !row.is_empty()).map(str::to_owned).collect(),
        directory: flags.value("dir")?,
    })
}

fn growth_command() -> Command {
    Command::new("growth")
        .about("Measure latency, memory and restart time of a single member as its data grows")
        .args([
            server_flag(),
            flag("of", "keys|revisions", "What grows").default_value("keys"),
            flag("keys", "N", "Keys that are rewritten, for --of revisions")
                .default_value(default_of(&[growth::HISTORY_KEYS])),
            flag("sizes", "N,...", "Numbers of keys or revisions to measure at, ascending")
                .default_value(default_of(&growth::SIZES)),
            flag("value-bytes", "N", "Size of each value").default_value(default_of(&[growth::VALUE_BYTES])),
            flag("pairs", "N", "Put runs per size, each paired with one at the first size")
                .default_value(default_of(&[growth::PAIRS])),
            flag("minutes", "N", "Time budget; every server but the first skips sizes that exceed it")
                .default_value("60"),
            flag("dir", "PATH", "Directory for the plots").default_value(DIRECTORY),
        ])
}

fn growth_plan(flags: Flags<'_>) -> anyhow::Result<growth::Plan> {
    let (keys, pairs) = (flags.value("keys")?, flags.value("pairs")?);
    Ok(growth::Plan {
        servers: flags.servers(),
        growing: match flags.text("of")? {
            "keys" => Growing::Keys,
            "revisions" => Growing::Revisions { keys },
            other => anyhow::bail!("--of must be keys or revisions, not {other:?}"),
        },
        sizes: flags.list("sizes")?,
        value_bytes: flags.value("value-bytes")?,
        pairs,
        others_pairs: pairs,
        others_end: Some(Instant::now() + flags.minutes()?),
        directory: flags.value("dir")?,
    })
}

fn sweep_command() -> Command {
    Command::new("sweep")
        .about("Measure put latency at a series of fixed rates; writes latency.svg and stalls.txt")
        .args([
            server_flag(),
            flag("rates", "N,...", "Puts per second, ascending").default_value(default_of(&sweep::RATES)),
            flag("seconds", "N", "Duration of each run").default_value("10"),
            flag("runs", "N", "Runs at each rate").default_value("1"),
            directory_flag(),
        ])
}

fn kubernetes_command() -> Command {
    Command::new("k8s")
        .about("Simulate the requests of kube-apiserver for a large Kubernetes cluster")
        .args([
            server_flag(),
            flag("nodes", "N", "Nodes in the simulated cluster").default_value("5000"),
            flag("pods", "N", "Pods that exist for the whole run").default_value("150000"),
            flag("pods-per-second", "N", "Creation rate of short-lived pods").default_value("100"),
            flag("event-ttl", "SECONDS", "Time to live of Kubernetes events").default_value("120"),
            flag("compaction-seconds", "N", "Interval between compactions").default_value("300"),
            flag("minutes", "N", "Duration of the run, per server").default_value("10"),
            flag("members", "N", "Members of the store").default_value("3"),
            flag("mutual-tls", "true|false", "Use mutual TLS for clients and peers").default_value("false"),
            flag("with", "FEATURE,...", "Turn on auth, encryption or archive; the run ends by comparing an export of the archive with the cluster").default_value("none"),
            flag("values", "random|compressible", "Kind of the values").default_value("random"),
            flag("maintenance", "true|false", "Restart the leader, replace a follower and rotate the encryption key under load; keeps the members' logs").default_value("false"),
            flag("preload-gib", "N", "Values of 4 to 16 KiB to load first, in GiB").default_value("0"),
            flag(
                "backup",
                "true|false",
                "Stream a snapshot during the run",
            )
            .default_value("false"),
            flag(
                "restart",
                "true|false",
                "End with kill -9 of a member, and time its restart",
            )
            .default_value("false"),
            directory_flag(),
        ])
        .args(volume::flags())
}

fn kubernetes_plan(flags: Flags<'_>) -> anyhow::Result<kubernetes::Plan> {
    let plan = kubernetes::Plan {
        servers: flags.servers(),
        nodes: flags.value("nodes")?,
        pods: flags.value("pods")?,
        pods_per_second: flags.value("pods-per-second")?,
        time: flags.minutes()?,
        event_ttl: flags.seconds("event-ttl")?,
        compaction: flags.seconds("compaction-seconds")?,
        members: flags.value("members")?,
        mutual_tls: flags.value("mutual-tls")?,
        extras: flags.value("with")?,
        values: flags.value("values")?,
        maintenance: flags.value("maintenance")?,
        preload_bytes: flags.gib("preload-gib")?,
        backup: flags.value("backup")?,
        restart: flags.value("restart")?,
        volume: volume::spec(flags)?,
        directory: flags.value("dir")?,
    };
    anyhow::ensure!(
        plan.members > 0 && plan.nodes > 0 && plan.pods_per_second > 0.0,
        "--members, --nodes and --pods-per-second must be greater than 0"
    );
    anyhow::ensure!(plan.members >= 3 || !plan.maintenance, "--maintenance needs at least 3 members");
    anyhow::ensure!(!plan.compaction.is_zero(), "--compaction-seconds must be greater than 0");
    Ok(plan)
}

fn history_command() -> Command {
    Command::new("history")
        .about("Replay a recorded history, and report disk space, bytes written, peer traffic and CPU")
        .args([
            server_flag(),
            flag("file", "PATH", "The history, as JSON lines; - for standard input").required(true),
            directory_flag(),
        ])
}

fn soak_command() -> Command {
    Command::new("soak")
        .about("Sustain puts and compactions, and report drift in latency, memory and file size")
        .args([
            server_flag(),
            flag("minutes", "N", "Duration of the sustained load, per server").default_value("30"),
            flag("share", "FRACTION", "Load as a fraction of the highest sustainable rate")
                .default_value("0.8"),
            flag("rate", "N", "Puts per second; 0 derives the rate from --share").default_value("0"),
            flag("paired-minutes", "N", "Load per cluster in the final aged-to-fresh comparison; 0 skips it")
                .default_value("8"),
            directory_flag(),
        ])
}

fn soak_plan(flags: Flags<'_>) -> anyhow::Result<soak::Plan> {
    Ok(soak::Plan {
        servers: flags.servers(),
        time: flags.minutes()?,
        share: flags.value("share")?,
        rate: flags.rate()?,
        paired_minutes: flags.value("paired-minutes")?,
        directory: flags.value("dir")?,
    })
}

fn count_command() -> Command {
    Command::new("count")
        .about("Count instructions, allocations and system calls per request, and check them against recorded figures; needs valgrind")
        .args([
            flag("server", "BINARY", "Release build to measure [default: kelson in this program's directory]"),
            flag("file", "PATH", "The recorded figures").default_value("bench/counts.json"),
            flag("only", "LOAD,...", "Run only these of put, get, renewal, watched-put, list, update and batch [default: all]"),
            flag("record", "true|false", "Replace the recorded figures instead of checking them").default_value("false"),
            directory_flag(),
        ])
}

fn waits_command() -> Command {
    Command::new("waits")
        .about("Time every RPC and operator's command on Kelson and etcd, and fail where Kelson is slower; needs haproxy")
        .args([
            flag("a", "BINARY", "Kelson [default: kelson in this program's directory]"),
            flag("b", "BINARY", "etcd, with etcdctl and etcdutl in its directory or on PATH [default: etcd on PATH]"),
            flag("only", "TEXT,...", "Run the rows whose label contains one of these texts [default: all]"),
            flag("list", "true|false", "Print the labels of the selected rows, and run nothing").default_value("false"),
            directory_flag(),
        ])
        .args(volume::flags())
}

fn waits_plan(flags: Flags<'_>) -> anyhow::Result<waits::Plan> {
    let only = flags.text("only").unwrap_or_default().split(',');
    Ok(waits::Plan {
        kelson: flags.optional("a")?,
        etcd: flags.optional("b")?,
        only: only.filter(|text| !text.is_empty()).map(str::to_owned).collect(),
        lists: flags.value("list")?,
        volume: volume::spec(flags)?,
        directory: flags.value("dir")?,
    })
}

/// Default of `--dir` for every subcommand that measures.
const DIRECTORY: &str = "target/bench";

fn flag(name: &'static str, value_name: &'static str, help: &'static str) -> Arg {
    Arg::new(name)
        .long(name)
        .value_name(value_name)
        .help(help)
        .action(ArgAction::Set)
        .allow_hyphen_values(true)
}

fn server_flag() -> Arg {
    flag("server", "BINARY", "Server to measure; repeat the flag for several")
        .action(ArgAction::Append)
        .required(true)
}

fn directory_flag() -> Arg {
    flag("dir", "PATH", "Directory for the members' data and any output files").default_value(DIRECTORY)
}

/// Formats constants as a comma-separated default value. The string is leaked because clap, without its
/// `string` feature, takes only static ones.
fn default_of(values: &[impl Display]) -> &'static str {
    let values: Vec<String> = values.iter().map(ToString::to_string).collect();
    values.join(",").leak()
}

/// The flags of one subcommand. Values are parsed into the type of the field that receives them.
#[derive(Clone, Copy)]
struct Flags<'a>(&'a ArgMatches);

impl<'a> Flags<'a> {
    fn text(self, name: &str) -> anyhow::Result<&'a str> {
        let text = self.0.get_one::<String>(name).map(String::as_str);
        text.with_context(|| format!("--{name} is missing"))
    }

    fn value<T: FromStr<Err: Display>>(self, name: &str) -> anyhow::Result<T> {
        parse_value(name, self.text(name)?)
    }

    fn optional<T: FromStr<Err: Display>>(self, name: &str) -> anyhow::Result<Option<T>> {
        self.0.contains_id(name).then(|| self.value(name)).transpose()
    }

    /// Parses a comma-separated list.
    fn list<T: FromStr<Err: Display>>(self, name: &str) -> anyhow::Result<Vec<T>> {
        let items = self.text(name)?.split(',');
        items.map(|item| parse_value(name, item)).collect()
    }

    fn servers(self) -> Vec<String> {
        self.0.get_many::<String>("server").into_iter().flatten().cloned().collect()
    }

    fn seconds(self, name: &str) -> anyhow::Result<Duration> {
        self.value(name).map(Duration::from_secs)
    }

    /// Parses a number of GiB, which may have a fraction, and returns it in bytes.
    fn gib(self, name: &str) -> anyhow::Result<u64> {
        Ok((self.value::<f64>(name)? * f64::from(1 << 30)) as u64)
    }

    fn minutes(self) -> anyhow::Result<Duration> {
        Ok(Duration::from_secs(60 * self.value::<u64>("minutes")?))
    }

    /// Returns `--rate`, or `None` if it is not positive.
    fn rate(self) -> anyhow::Result<Option<f64>> {
        Ok(Some(self.value::<f64>("rate")?).filter(|rate| *rate > 0.0))
    }
}

fn parse_value<T: FromStr<Err: Display>>(name: &str, text: &str) -> anyhow::Result<T> {
    text.parse().map_err(|error| anyhow::anyhow!("invalid value {text:?} for --{name}: {error}"))
}

#[cfg(test)]
mod tests;
