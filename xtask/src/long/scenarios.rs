//! [`Scenarios`]: the end-to-end tests in `e2e/` that a step runs with pytest.

use std::path::Path;
use std::process::Command;

use super::suite::shell;

/// A selection of the tests that have the marker `long`, and what those tests need.
#[derive(Debug)]
pub(super) struct Scenarios {
    /// Directories, files, or tests in the form `FILE::NAME`. `e2e/test_runners.py` reads these lists, and
    /// fails if a test with the marker `long` is in none of them.
    pub(super) tests: &'static [&'static str],
    /// The parts that `e2e/install` must install.
    pub(super) install: &'static [&'static str],
    /// The number of tests that run at the same time.
    pub(super) jobs: usize,
}

impl Scenarios {
    /// Returns the command that installs what the tests need.
    pub(super) fn install(&self) -> Command {
        shell(&format!("e2e/install {}", self.install.join(" ")))
    }

    /// Returns the command that runs the tests on the server `kelson`. A test that lacks root or a tool
    /// fails, because a step that skips its tests would otherwise report success.
    pub(super) fn run(&self, kelson: &Path) -> Command {
        let workers = match self.jobs {
            1 => String::new(),
            jobs => format!(" -n {jobs}"),
        };
        let tests = self.tests.join(" ");
        let mut pytest = shell(&format!("target/tools/e2e/bin/pytest -v -m long{workers} {tests}"));
        let requirement = std::env::var_os("KELSON_REQUIRE_ALL").unwrap_or_else(|| "1".into());
        pytest.env("KELSON", kelson).env("KELSON_REQUIRE_ALL", requirement);
        pytest
    }
}
