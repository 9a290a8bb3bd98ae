//! The launcher of the members that the server's integration tests run, whether they are Kelson or etcd.
//!
//! [`command`] and [`member_flags`] build a command line, and [`Process`] owns what it starts. Every function panics
//! where it fails, because only tests call it.

pub mod client;
pub mod membership;
mod process;
pub mod replies;
mod wait;
pub mod watching;

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};

pub use client::Client;
pub use process::{Process, tail};
pub use wait::{PROMPTLY, in_time};

/// Returns a command for `program` that has no input and inherits no `ETCD_*` setting.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"ETCD_") {
            command.env_remove(name);
        }
    }
    command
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

/// Reports that a test cannot run without `what`. That is a failure if `KELSON_REQUIRE_ALL` is set.
pub fn skip(what: &str) {
    let is_required = std::env::var_os("KELSON_REQUIRE_ALL").is_some();
    assert!(!is_required, "this test needs {what}");
    eprintln!("skipped: this test needs {what}");
}
