//! The launcher of the members that the server's integration tests run, whether they are Kelson or etcd.
//!
//! A [`Member`] is one server with its ports, data and log, a [`Cluster`] is several, and a [`Client`] calls
//! one. [`command`] and [`Process`] run any other command line. Every function panics where it fails, because
//! only tests call it. The exception is the network namespace, which a machine may not allow.

pub mod client;
mod cluster;
pub mod http;
mod member;
pub mod membership;
#[cfg(target_os = "linux")]
mod namespace;
mod page;
mod process;
pub mod replies;
mod wait;
pub mod watching;

use std::ffi::OsStr;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

pub use client::Client;
pub use cluster::{Cluster, Health};
pub use member::Member;
#[cfg(target_os = "linux")]
pub use namespace::Namespace;
pub use page::Page;
pub use process::Process;
pub use wait::{Condition, PATIENCE, PROMPTLY, eventually, in_time, soon, within};

/// Returns a command for `program` that has no input and inherits no `ETCD_*` or `ETCDCTL_*` setting.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"ETCD") {
            command.env_remove(name);
        }
    }
    command
}

/// Like [`command`], for a program that runs in `directory`.
pub fn command_in(program: &Path, directory: &Path) -> Command {
    let mut command = command(program);
    command.current_dir(directory);
    command
}

/// Makes the kernel kill the process of `command` when the thread that starts it ends, so that it does not
/// outlive a driver that is killed.
#[cfg(target_os = "linux")]
pub fn end_with_this_thread(command: &mut Command) {
    use std::os::unix::process::CommandExt;

    use rustix::process::{Signal, set_parent_process_death_signal};
    // SAFETY: prctl is async-signal-safe.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
}

/// Runs `command`. Returns its standard output if it succeeds, and otherwise its status and standard error.
pub fn outcome(command: &mut Command) -> Result<String, String> {
    let output = command.output().expect("the program starts");
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(format!("{}: {}", output.status, text(&output.stderr)))
    }
}

/// Copies a directory with `cp -a`.
pub fn copy(from: &Path, to: &Path) {
    outcome(command("cp").arg("-a").args([from, to])).expect("a copy");
}

/// Returns the flags of a member that listens on the URLs which it advertises.
pub fn member_flags(name: &str, data_dir: &Path, client_url: &str, peer_url: &str) -> Vec<String> {
    vec![
        format!("--name={name}"),
        format!("--data-dir={}", data_dir.display()),
        format!("--listen-client-urls={client_url}"),
        format!("--advertise-client-urls={client_url}"),
        format!("--listen-peer-urls={peer_url}"),
        format!("--initial-advertise-peer-urls={peer_url}"),
    ]
}

/// Returns the variables that move a process's wall clock by `offset`, such as `-26y`. Without libfaketime,
/// it calls [`skip`] and returns `None`.
pub fn shifted_clock(offset: &str) -> Option<[(&'static str, String); 3]> {
    let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    if !Path::new(&library).exists() {
        skip("libfaketime");
        return None;
    }
    Some([
        ("LD_PRELOAD", library),
        ("FAKETIME", offset.to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ])
}

/// Reports that a test cannot run without `what`. That is a failure if `KELSON_REQUIRE_ALL` is set.
pub fn skip(what: &str) {
    let is_required = std::env::var_os("KELSON_REQUIRE_ALL").is_some();
    assert!(!is_required, "this test needs {what}");
    // libtest hides what a passing test prints with `eprintln!`.
    let thread = std::thread::current();
    let line = format!("skipped: {} needs {what}\n", thread.name().unwrap_or("a test"));
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is open");
}
