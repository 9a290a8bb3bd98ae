//! `cargo xtask long --list` is where a reader finds every suite that CI does not run. `e2e/test_runners.py`
//! checks that the steps select every long end-to-end test.

use std::path::Path;
use std::process::Command;

fn list() -> String {
    let output =
        Command::new(env!("CARGO_BIN_EXE_xtask")).args(["long", "--list"]).output().expect("xtask starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn the_list_names_every_suite_that_is_a_program_of_its_own() {
    let list = list();
    for suite in [".ci/check-macos", ".ci/check-release-code", "examples/embed/Cargo.toml", "e2e/install"] {
        assert!(list.contains(suite), "{suite} is not in:\n{list}");
        assert!(Path::new("..").join(suite).exists(), "{suite}");
    }
}

#[test]
fn every_run_of_pytest_selects_long_tests_that_exist() {
    let list = list();
    let runs: Vec<_> = list.lines().filter(|line| line.contains("/pytest ")).collect();
    assert!(!runs.is_empty(), "{list}");
    for run in runs {
        assert!(run.contains(" -m long "), "{run}");
        let selections: Vec<_> = run.split(' ').filter(|word| word.starts_with("e2e/")).collect();
        assert!(!selections.is_empty(), "{run}");
        for selection in selections {
            let path = selection.split_once("::").map_or(selection, |(file, _)| file);
            assert!(Path::new("..").join(path).exists(), "{selection}");
        }
    }
}
