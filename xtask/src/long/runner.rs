//! [`Runner`]: turns a step into the commands that prepare and run it.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use kelson_jepsen::cargo;

use super::scenarios::Scenarios;
use super::steps::Action;

/// Builds the commands of the steps. They all run in the root of the workspace.
pub(super) struct Runner {
    root: PathBuf,
    /// This program's path, read before any step runs: `cargo test` may replace the file.
    xtask: PathBuf,
    /// The commit of the newest release.
    release: String,
}

impl Runner {
    /// Finds the workspace and the newest release.
    pub(super) fn new() -> Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
        let newest = crate::release::all(&root)?.into_iter().next();
        Ok(Self {
            release: newest.context("the changelog names no release")?.1,
            root,
            xtask: std::env::current_exe()?,
        })
    }

    /// Returns the commands of `action`, in their order.
    pub(super) fn commands(&self, action: &Action) -> Vec<Command> {
        let mut commands = match action {
            Action::Test { targets, settings } => vec![self.test_with_fresh_seeds(targets, settings)],
            Action::Simulation => vec![self.simulation()],
            Action::Upgrade(scenarios) => self.upgrade(scenarios),
            Action::Reference(scenarios) => self.reference(scenarios),
            Action::OldEtcd => self.old_etcd(),
            Action::Mutants => vec![self.xtask(&["mutants"])],
            Action::PowerCut => self.power_cut(),
            Action::Bench(arguments) => self.bench(arguments),
            Action::Waits => self.waits(),
            Action::Suite(suite) => suite.commands(&self.root),
            Action::Scenarios(scenarios) => self.scenarios(scenarios),
            Action::BesideRelease(scenarios) => self.beside_release(scenarios),
            Action::Guest(scenarios) => self.guest(scenarios),
            Action::EtcdTests => vec![self.xtask(&["etcd-tests"])],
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

    /// Returns the commands that upgrade from the newest release, in the end-to-end `scenarios` and by hand.
    fn upgrade(&self, scenarios: &Scenarios) -> Vec<Command> {
        let mut rolling = self.xtask(&["upgrade", "--from", &self.release, "--binary"]);
        rolling.arg(self.kelson());
        let mut commands = self.beside_release(scenarios);
        commands.push(rolling);
        commands
    }

    /// Returns the commands that build the reference etcd, and run on it the tests that it must pass too.
    fn reference(&self, scenarios: &Scenarios) -> Vec<Command> {
        let mut api = cargo_test(&["--test", "integration", "--", "api::", "kubernetes::"], &[]);
        api.env("KELSON_API_TARGET_BIN", self.root.join("target/peers/etcd"));
        vec![scenarios.install(), api, scenarios.run(&self.kelson())]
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

    /// Returns the commands that install what the scenarios need, build the server and run the scenarios.
    fn scenarios(&self, scenarios: &Scenarios) -> Vec<Command> {
        vec![scenarios.install(), build_server(), scenarios.run(&self.kelson())]
    }

    /// Like [`Self::scenarios`], but also builds the newest release, for the scenarios that upgrade from it.
    fn beside_release(&self, scenarios: &Scenarios) -> Vec<Command> {
        let released = self.root.join("target/upgrade/kelson-released");
        let mut build_released = self.xtask(&["upgrade", "--from", &self.release, "--copy-to"]);
        build_released.arg(&released);
        let mut pytest = scenarios.run(&self.kelson());
        pytest.env("KELSON_RELEASED", released);
        vec![scenarios.install(), build_server(), build_released, pytest]
    }

    /// Returns the commands that build the package and the image, and run the scenarios that use them.
    fn guest(&self, scenarios: &Scenarios) -> Vec<Command> {
        let dist = self.xtask(&["dist", "--arch", "amd64", "--no-pgo", "--etcd-tools", "required"]);
        vec![scenarios.install(), dist, scenarios.run(&self.kelson())]
    }

    /// Returns the commands that build the server as `cargo install` does, and run `kelson-bench` on it.
    fn bench(&self, arguments: &str) -> Vec<Command> {
        let (mut server, mut bench) = (cargo::command(), cargo::command());
        server.args(["build", "--locked", "--release", "--package", "kelson-server"]);
        bench.args(["build", "--locked", "--workspace", "--bin", "kelson-bench"]);
        bench.args(["--profile", "optimized", "--features", "slow-tests"]);
        let mut run = Command::new(self.xtask.with_file_name("kelson-bench"));
        run.args(arguments.split_whitespace()).arg("--server");
        run.arg(self.xtask.with_file_name("../release/kelson"));
        vec![server, bench, run]
    }

    /// Returns the commands that fetch the reference, build the server, and run `kelson-bench waits` on both.
    ///
    /// `kelson-bench` is a release build too, because a slow client adds the same time to both servers and
    /// hides a loss.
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

    /// Like [`cargo_test`], on seeds that depend on the commit. CI keeps its seeds fixed, so that an old
    /// fault cannot reject an unrelated change. The long run is the one that explores others.
    fn test_with_fresh_seeds(&self, arguments: &[&str], settings: &[(&str, &str)]) -> Command {
        let seed = self.commit_number().unwrap_or(1).to_string();
        let mut command = cargo_test(arguments, settings);
        for name in ["KELSON_SEED", "KELSON_SIM_FIRST"] {
            command.env(name, std::env::var_os(name).unwrap_or_else(|| (&seed).into()));
        }
        // This variable is always set, because `.cargo/config.toml` gives it a value.
        command.env("PROPTEST_RNG_SEED", &seed);
        command
    }

    fn simulation(&self) -> Command {
        let settings = [
            ("KELSON_THOROUGH", "1"),
            ("KELSON_SIM_SEEDS", "150"),
            ("KELSON_SIM_SECONDS", "60"),
            ("KELSON_SIM_MICRO_SEEDS", "2000"),
            ("KELSON_SIM_READ_SEEDS", "16"),
            ("KELSON_SIM_LASTING_SEEDS", "24"),
            ("KELSON_SIM_ARCHIVE_SEEDS", "64"),
            ("KELSON_SIM_SPACE_SEEDS", "40"),
            ("KELSON_SIM_TWICE", "20"),
        ];
        self.test_with_fresh_seeds(&["--test", "jepsen", "sim::"], &settings)
    }

    /// Returns the first 6 hex digits of the commit's hash as a number, or `None` outside a git repository.
    fn commit_number(&self) -> Option<u32> {
        let mut git = Command::new("git");
        let output = git.args(["rev-parse", "HEAD"]).current_dir(&self.root).output().ok()?;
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
        cut.arg(self.kelson());
        if self.root.join(REFERENCE).exists() {
            cut.args(["--binary", REFERENCE]);
        }
        vec![fetch, build_server(), cut]
    }

    /// Returns the path of the server that [`build_server`] builds.
    fn kelson(&self) -> PathBuf {
        self.xtask.with_file_name("kelson")
    }

    fn xtask(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.xtask);
        command.args(arguments);
        command
    }
}

/// Returns `cargo test-all` with `arguments`. It selects the whole workspace, and so reuses the build of the
/// tests. Selecting a package would change the features of the dependencies and compile them again.
fn cargo_test(arguments: &[&str], settings: &[(&str, &str)]) -> Command {
    let mut command = cargo::command();
    command.args(["test-all", "--locked"]).args(arguments);
    for (name, value) in settings {
        command.env(name, std::env::var_os(name).unwrap_or_else(|| value.into()));
    }
    command
}

/// Returns the command that builds the server next to this program, as a part of its integration tests.
fn build_server() -> Command {
    cargo_test(&["--test", "integration", "--no-run"], &[])
}
