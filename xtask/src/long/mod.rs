//! `cargo xtask long`: the suites that are too slow for CI, to be run after a change to consensus or storage.
//!
//! Every step is a child process, because `power-cut` and the `process` test enter namespaces and must start
//! with a single thread. A step that fails does not stop the later ones.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use kelson_jepsen::cargo;
use tokio::time::Instant;

const USAGE: &str = "usage: cargo xtask long [--only STEP,...] [--skip STEP,...] [--list]
  --only   run only these steps
  --skip   leave out these steps
  --list   print what each selected step would run, and run nothing

A variable that is set in the environment overrides the step's own value for it.

steps:";

/// One suite of the long run.
#[derive(Debug)]
struct Step {
    name: &'static str,
    help: &'static str,
    action: Action,
}

#[derive(Debug)]
enum Action {
    /// `cargo test` on these targets, with these environment variables.
    Test {
        targets: &'static [&'static str],
        settings: &'static [(&'static str, &'static str)],
    },
    /// The `sim` suite, on seeds that depend on the commit.
    Simulation,
    /// The tests of adoptions and shadows, with each older release of etcd.
    OldEtcd,
    /// The move from etcd 3.5 and 3.7 and back, under kube-apiserver.
    Kubernetes,
    /// `jepsen-like-tests/outages/suite.py` on seeds 1 to 62.
    Outages,
    /// `cargo xtask upgrade` from the newest release, and the tests that need the binary of release 0.2.0.
    Upgrade,
    /// `cargo xtask mutants`.
    Mutants,
    /// `cargo xtask power-cut` at its default size, with the control.
    PowerCut,
    /// `cargo semver-checks` against the newest release.
    Semver,
    /// `kelson-bench` with these arguments, on a release build.
    Bench(&'static str),
    /// `kelson-bench waits` on a release build and the reference etcd.
    Waits,
    /// `cargo xtask fuzz all`.
    Fuzz,
}

/// Every step, in the order of execution.
const STEPS: &[Step] = &[
    Step {
        name: "semver",
        help: "the public Rust API against the newest release (needs cargo-semver-checks)",
        action: Action::Semver,
    },
    Step {
        name: "counts",
        help: "instructions, allocations and system calls per request, against bench/counts.json (needs valgrind)",
        action: Action::Bench("count"),
    },
    Step {
        name: "waits",
        help: "the time of every RPC and operator's command, compared with etcd (needs Go and haproxy)",
        action: Action::Waits,
    },
    Step {
        name: "production",
        help: "a small secured cluster under Kubernetes' load and maintenance, compared with its archive",
        action: Action::Bench(
            "k8s --minutes 1 --nodes 500 --pods 5000 --pods-per-second 10 --compaction-seconds 20 --values compressible \
             --mutual-tls true --with auth,encryption,archive --backup true --maintenance true",
        ),
    },
    Step {
        name: "storage",
        help: "crash images, flipped bits, and the store against its model",
        action: Action::Test {
            targets: &["--test", "storage"],
            settings: &[
                ("KELSON_CRASH_IMAGES", "20000"),
                ("KELSON_FLIPS", "5000"),
                ("KELSON_MODEL_RUNS", "20000"),
            ],
        },
    },
    Step {
        name: "properties",
        help: "the unit tests, with more cases for each property",
        action: Action::Test {
            targets: &["--lib"],
            settings: &[("PROPTEST_CASES", "1500")],
        },
    },
    Step {
        name: "sim",
        help: "seeds of the deterministic simulation",
        action: Action::Simulation,
    },
    Step {
        name: "cluster",
        help: "three real members under kills, leader transfers and corruption",
        action: Action::Test {
            targets: &["--test", "integration", "cluster::"],
            settings: &[
                ("KELSON_KILL_ROUNDS", "10"),
                ("KELSON_LEADER_KILLS", "10"),
                ("KELSON_MOVE_SECONDS", "30"),
                ("KELSON_MEMBER_FLIPS", "24"),
                ("KELSON_FAIL_POINT_STRIDE", "1"),
            ],
        },
    },
    Step {
        name: "procedures",
        help: "the manual's recovery procedures, with more start orders and kills",
        action: Action::Test {
            targets: &["--test", "jepsen", "procedures::"],
            settings: &[("KELSON_PROCEDURE_SEEDS", "5")],
        },
    },
    Step {
        name: "upgrade",
        help: "a rolling upgrade from the newest release and back, and the tests with release 0.2.0",
        action: Action::Upgrade,
    },
    Step {
        name: "old-etcd",
        help: "adoptions, shadows and leaves with etcd 3.4 to 3.6 (needs Go and micromamba)",
        action: Action::OldEtcd,
    },
    Step {
        name: "kubernetes",
        help: "under kube-apiserver: moves from etcd 3.5 and 3.7 and back, and a slow link (needs Go and micromamba)",
        action: Action::Kubernetes,
    },
    Step {
        name: "process",
        help: "episodes of faults in network namespaces, with all checkers (needs root)",
        action: Action::Test {
            targets: &["--test", "process"],
            // Each plan twice, so that the test's minimum coverage does not depend on one episode's luck.
            settings: &[("KELSON_EPISODES", "18"), ("KELSON_REQUIRE_ALL", "1")],
        },
    },
    Step {
        name: "outages",
        help: "write gaps and leases in 62 situations, compared with etcd (needs root and Go)",
        action: Action::Outages,
    },
    Step {
        name: "power-cut",
        help: "power cuts on loop-mounted ext4, with etcd 3.5.1 as the control (needs root)",
        action: Action::PowerCut,
    },
    Step {
        name: "mutants",
        help: "mutation testing: every mutant must fail its checker",
        action: Action::Mutants,
    },
    Step {
        name: "fuzz",
        help: "every fuzz target for KELSON_FUZZ_SECONDS (120), with AddressSanitizer",
        action: Action::Fuzz,
    },
];

/// Runs the subcommand; see [`USAGE`].
///
/// # Errors
///
/// If a flag is wrong or any step fails.
pub fn run(arguments: Vec<String>) -> Result<()> {
    let (steps, only_list) = parse(arguments)?;
    let runner = Runner::new()?;
    let mut summary = Vec::new();
    let mut failed = Vec::new();
    for step in steps {
        println!("\n=== {}: {}", step.name, step.help);
        let start = Instant::now();
        let result = runner.commands(&step.action).iter_mut().try_for_each(|command| {
            println!("{}", shown(command));
            if only_list { Ok(()) } else { succeed(command) }
        });
        let verdict = match result {
            Ok(()) => "ok".to_owned(),
            Err(error) => {
                failed.push(step.name);
                format!("FAILED: {error:#}")
            }
        };
        let seconds = start.elapsed().as_secs();
        summary.push(format!("{:<11} {seconds:>5} s  {verdict}", step.name));
    }
    if !only_list {
        println!("\n{}", summary.join("\n"));
    }
    ensure!(
        failed.is_empty(),
        "to repeat what failed: cargo xtask long --only {}",
        failed.join(",")
    );
    Ok(())
}

/// Returns the selected steps, and whether `--list` was given.
fn parse(arguments: Vec<String>) -> Result<(Vec<&'static Step>, bool)> {
    let (mut only, mut skip, mut only_list) = (Vec::new(), Vec::new(), false);
    let mut arguments = arguments.into_iter();
    while let Some(flag) = arguments.next() {
        let names = match flag.as_str() {
            "--only" => &mut only,
            "--skip" => &mut skip,
            "--list" => {
                only_list = true;
                continue;
            }
            _ => bail!("{}", usage()),
        };
        let value = arguments
            .next()
            .with_context(|| format!("{flag} needs a value"))?;
        for name in value.split(',') {
            let step = STEPS.iter().find(|step| step.name == name);
            let step = step.with_context(|| format!("there is no step {name:?}\n{}", usage()))?;
            names.push(step.name);
        }
    }
    let steps: Vec<_> = STEPS
        .iter()
        .filter(|step| (only.is_empty() || only.contains(&step.name)) && !skip.contains(&step.name))
        .collect();
    ensure!(!steps.is_empty(), "no step is left to run");
    Ok((steps, only_list))
}

fn usage() -> String {
    let steps = STEPS
        .iter()
        .map(|step| format!("\n  {:<11} {}", step.name, step.help));
    format!("{USAGE}{}", steps.collect::<String>())
}

/// Builds the commands of the steps. They all run in the root of the workspace.
struct Runner {
    root: PathBuf,
    /// This program's path, read before any step runs: `cargo test` may replace the file.
    xtask: PathBuf,
    /// The commit of the newest release.
    release: String,
}

impl Runner {
    fn new() -> Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
        let newest = crate::release::all(&root)?.into_iter().next();
        Ok(Self {
            release: newest.context("the changelog names no release")?.1,
            root,
            xtask: std::env::current_exe()?,
        })
    }

    fn commands(&self, action: &Action) -> Vec<Command> {
        let mut commands = match action {
            Action::Test { targets, settings } => vec![cargo_test(targets, settings)],
            Action::Simulation => vec![self.simulation()],
            Action::Upgrade => self.upgrade(),
            Action::OldEtcd => self.old_etcd(),
            Action::Kubernetes => self.kubernetes(),
            Action::Outages => self.outages(),
            Action::Mutants => vec![self.xtask(&["mutants"])],
            Action::PowerCut => self.power_cut(),
            Action::Semver => vec![self.semver()],
            Action::Bench(arguments) => self.bench(arguments),
            Action::Waits => self.waits(),
            Action::Fuzz => {
                let seconds = std::env::var("KELSON_FUZZ_SECONDS");
                vec![self.xtask(&["fuzz", "all", "--seconds", seconds.as_deref().unwrap_or("120")])]
            }
        };
        for command in &mut commands {
            command.current_dir(&self.root);
        }
        commands
    }

    /// Returns the commands that upgrade from the newest release, then build release 0.2.0 and run the tests that need it.
    fn upgrade(&self) -> Vec<Command> {
        let mut rolling = self.xtask(&["upgrade", "--from", &self.release, "--binary"]);
        rolling.arg(self.xtask.with_file_name("kelson"));
        let old = self.root.join("target/upgrade/kelson-0.2.0");
        let mut build_old = self.xtask(&["upgrade", "--from", "0.2.0", "--copy-to"]);
        build_old.arg(&old);
        let mut tests = cargo_test(
            &["--test", "integration", "release_0_2_0", "--", "--ignored"],
            &[],
        );
        tests.env("KELSON_0_2_0", old);
        vec![build_server(), rolling, build_old, tests]
    }

    fn old_etcd(&self) -> Vec<Command> {
        let mut fetch = Command::new("bash");
        fetch.args([".ci/fetch-etcd", "old"]);
        let tests = ["3.4", "3.5", "3.6"].map(|version| {
            let mut test = cargo_test(&["--test", "integration", "any_version", "--", "--ignored"], &[]);
            test.env("KELSON_ETCD_DIR", self.root.join("target/peers").join(version));
            test
        });
        std::iter::once(fetch).chain(tests).collect()
    }

    /// Returns the commands that fetch etcd and kube-apiserver, run the round trip with each release of etcd, and run
    /// the slow link.
    fn kubernetes(&self) -> Vec<Command> {
        let mut fetch = Command::new("bash");
        fetch.args([".ci/fetch-etcd", "old"]);
        let prefix = self.root.join("target/tools/k8s");
        let apiserver = prefix.join("bin/kube-apiserver");
        let mut install = Command::new("micromamba");
        install.args([
            "create",
            "--yes",
            "--channel",
            "conda-forge",
            "kubernetes-server",
            "--prefix",
        ]);
        install.arg(prefix);
        let tests = ["target/peers/3.5", "target/peers"].map(|directory| {
            let mut test = cargo_test(
                &[
                    "--test",
                    "integration",
                    "kubernetes::round_trip",
                    "--",
                    "--ignored",
                ],
                &[],
            );
            test.env("KELSON_ETCD_DIR", self.root.join(directory));
            test.env("KUBE_APISERVER", &apiserver);
            test
        });
        let mut slow_link = cargo_test(
            &[
                "--test",
                "integration",
                "kubernetes::slow_link",
                "--",
                "--ignored",
            ],
            &[],
        );
        slow_link.env("KUBE_APISERVER", &apiserver);
        let install = Some(install).filter(|_| !apiserver.exists());
        std::iter::once(fetch)
            .chain(install)
            .chain(tests)
            .chain([slow_link])
            .collect()
    }

    /// Returns the commands that fetch the reference, build the server and run the outage suite.
    fn outages(&self) -> Vec<Command> {
        let mut fetch = Command::new("bash");
        fetch.args([".ci/fetch-etcd", "reference"]);
        let mut suite = Command::new("python3");
        suite.args(["jepsen-like-tests/outages/suite.py", "--seeds", "1..62"]);
        suite.arg("--kelson").arg(self.xtask.with_file_name("kelson"));
        vec![fetch, build_server(), suite]
    }

    /// Returns the commands that build the server as `cargo install` does, and run `kelson-bench` on it.
    fn bench(&self, arguments: &str) -> Vec<Command> {
        let (mut server, mut bench) = (cargo::command(), cargo::command());
        server.args(["build", "--locked", "--release", "--package", "kelson-server"]);
        bench.args(["build", "--locked", "--workspace", "--bin", "kelson-bench"]);
        let mut run = Command::new(self.xtask.with_file_name("kelson-bench"));
        run.args(arguments.split_whitespace()).arg("--server");
        run.arg(self.xtask.with_file_name("../release/kelson"));
        vec![server, bench, run]
    }

    /// Returns the commands that fetch the reference, build the server, and run `kelson-bench waits` on both.
    ///
    /// `kelson-bench` is a release build too, because a slow client adds the same time to both servers and hides a loss.
    fn waits(&self) -> Vec<Command> {
        let mut fetch = Command::new("bash");
        fetch.args([".ci/fetch-etcd", "reference"]);
        let [server, bench] = ["kelson-server", "kelson-bench"].map(|package| {
            let mut build = cargo::command();
            build.args(["build", "--locked", "--release", "--package", package]);
            build
        });
        let mut run = Command::new(self.xtask.with_file_name("../release/kelson-bench"));
        run.args(["waits", "--b", "target/peers/etcd"]);
        vec![fetch, server, bench, run]
    }

    fn semver(&self) -> Command {
        let mut command = cargo::command();
        // Without the release type, a new 0.x version would excuse every break.
        command.args(["semver-checks", "--release-type", "minor", "--all-features"]);
        // Each of the eight builds would otherwise compile the dependencies again.
        command.env(
            "CARGO_BUILD_BUILD_DIR",
            self.root.join("target/semver-checks/build"),
        );
        command.args(["--baseline-rev", &self.release]);
        for package in ["kelson-proto", "kelson-storage", "kelson-raft", "kelson-server"] {
            command.args(["--package", package]);
        }
        command
    }

    fn simulation(&self) -> Command {
        let first = self.commit_number().unwrap_or(1).to_string();
        let settings = [
            ("KELSON_SIM_FIRST", first.as_str()),
            ("KELSON_SIM_SEEDS", "150"),
            ("KELSON_SIM_SECONDS", "60"),
            ("KELSON_SIM_MICRO_SEEDS", "2000"),
            ("KELSON_SIM_READ_SEEDS", "16"),
            ("KELSON_SIM_LASTING_SEEDS", "24"),
            ("KELSON_SIM_ARCHIVE_SEEDS", "64"),
            ("KELSON_SIM_TWICE", "20"),
        ];
        cargo_test(&["--test", "jepsen", "sim::"], &settings)
    }

    /// Returns the first 6 hex digits of the commit's hash as a number, or `None` outside a git repository.
    fn commit_number(&self) -> Option<u32> {
        let mut git = Command::new("git");
        let output = git
            .args(["rev-parse", "HEAD"])
            .current_dir(&self.root)
            .output()
            .ok()?;
        u32::from_str_radix(str::from_utf8(output.stdout.get(..6)?).ok()?, 16).ok()
    }

    /// Returns the commands that fetch the control, build the server and run the power cuts. They include
    /// etcd if `.ci/fetch-etcd reference` has built it.
    fn power_cut(&self) -> Vec<Command> {
        const REFERENCE: &str = "target/peers/etcd";
        let mut fetch = Command::new("bash");
        fetch.args([".ci/fetch-etcd", "control"]);
        let mut cut = self.xtask(&["power-cut", "--dir", "target"]);
        cut.args(["--control", "target/peers/etcd-3.5.1", "--binary"]);
        cut.arg(self.xtask.with_file_name("kelson"));
        if self.root.join(REFERENCE).exists() {
            cut.args(["--binary", REFERENCE]);
        }
        vec![fetch, build_server(), cut]
    }

    fn xtask(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.xtask);
        command.args(arguments);
        command
    }
}

/// Returns `cargo test` for the whole workspace, which reuses the build of `cargo test --workspace`.
/// Selecting a package would change the features of the dependencies and compile them again.
fn cargo_test(arguments: &[&str], settings: &[(&str, &str)]) -> Command {
    let mut command = cargo::command();
    command.args(["test", "--locked", "--workspace"]).args(arguments);
    for (name, value) in settings {
        command.env(name, std::env::var_os(name).unwrap_or_else(|| value.into()));
    }
    command
}

/// Returns the command that builds the server next to this program, as a part of its integration tests.
fn build_server() -> Command {
    cargo_test(&["--test", "integration", "--no-run"], &[])
}

/// Formats a command as it would be typed, with the variables that it sets.
fn shown(command: &Command) -> String {
    let settings = command
        .get_envs()
        .filter_map(|(name, value)| Some(format!("{}={}", name.display(), value?.display())));
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words = words.map(|word| word.display().to_string());
    settings.chain(words).collect::<Vec<_>>().join(" ")
}

fn succeed(command: &mut Command) -> Result<()> {
    let status = command
        .status()
        .with_context(|| format!("cannot run {}", shown(command)))?;
    ensure!(status.success(), "{status}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(line: &str) -> Result<Vec<&'static str>> {
        let (steps, _) = parse(line.split_whitespace().map(str::to_owned).collect())?;
        Ok(steps.iter().map(|step| step.name).collect())
    }

    #[test]
    fn steps_are_selected_by_name_and_keep_their_order() {
        assert_eq!(selected("").unwrap().len(), STEPS.len());
        assert_eq!(selected("--only mutants,sim").unwrap(), ["sim", "mutants"]);
        assert_eq!(selected("--only mutants,sim --skip sim").unwrap(), ["mutants"]);
        assert!(!selected("--skip power-cut").unwrap().contains(&"power-cut"));
    }

    #[test]
    fn a_selection_that_would_run_nothing_is_an_error() {
        for line in ["--only simulation", "--only", "--only sim --skip sim", "sim"] {
            assert!(selected(line).is_err(), "{line}");
        }
    }
}
