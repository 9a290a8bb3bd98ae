//! Tests of `deploy/install-tuned`, with scripts in place of the compiler and its tools.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

const RUSTC: &str = r#"[ "$1" = -vV ] && echo 'LLVM version: 22.1.2' || echo /nonexistent/lib"#;
const CARGO: &str = r#"mkdir -p target/profiled; echo "$LLVM_PROFDATA $*" > target/profiled/kelson"#;

fn write_program(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().expect("the path is absolute")).unwrap();
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Returns the command that runs a copy of the script in `root`, where `llvm-profdata` is of LLVM `version`.
fn install(root: &Path, version: u32) -> Command {
    let script = root.join("deploy/install-tuned");
    write_program(&script, include_str!("../../../deploy/install-tuned"));
    let profile_tool = format!("echo '  LLVM version {version}.0.1'");
    for (name, text) in [("rustc", RUSTC), ("cargo", CARGO), ("llvm-profdata", &profile_tool)] {
        // A copy by another process has no handle that a test on another thread could inherit and keep open.
        let draft = root.join("draft");
        write_program(&draft, &format!("#!/bin/sh\n{text}\n"));
        let copied =
            Command::new("install").arg("-D").arg(&draft).arg(root.join("tools").join(name)).status();
        assert!(copied.unwrap().success());
    }
    let mut command = Command::new("bash");
    command
        .arg(script)
        .env_clear()
        .env("HOME", root)
        .env("PATH", format!("{}/tools:/usr/bin:/bin", root.display()));
    command
}

#[test]
fn a_missing_tool_is_named_before_anything_is_compiled() {
    let root = tempfile::tempdir().unwrap();
    let output = install(root.path(), 21).output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(message.contains("Run 'rustup component add llvm-tools'"), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
    assert!(!root.path().join("target").exists());
}

#[test]
fn the_build_gets_the_tool_and_its_result_is_installed() {
    let root = tempfile::tempdir().unwrap();
    let output = install(root.path(), 22).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let installed = fs::read_to_string(root.path().join(".cargo/bin/kelson")).unwrap();
    let call = "/tools/llvm-profdata run --locked --release --package kelson-bench -- build";
    assert!(installed.contains(call), "{installed}");
}

#[test]
fn other_arguments_neither_build_nor_install() {
    for (arguments, code) in [(&["--help"][..], 0), (&["--dir", "elsewhere"], 2)] {
        let root = tempfile::tempdir().unwrap();
        let output = install(root.path(), 22).args(arguments).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(!root.path().join("target").exists());
        assert!(!root.path().join(".cargo").exists());
    }
}

#[test]
fn a_relative_tool_is_found_from_the_directory_of_the_caller() {
    let root = tempfile::tempdir().unwrap();
    let output = install(root.path(), 22)
        .args(["--static", "true"])
        .current_dir(root.path().join("tools"))
        .env("LLVM_PROFDATA", "./llvm-profdata")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let installed = fs::read_to_string(root.path().join(".cargo/bin/kelson")).unwrap();
    assert!(installed.contains("/tools/./llvm-profdata run"), "{installed}");
    assert!(installed.ends_with("--static true\n"), "{installed}");
}
