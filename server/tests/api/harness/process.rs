//! The server binary under test, which is Kelson or etcd.

use std::path::{Path, PathBuf};

pub use kelson_launcher::Process;

/// Where the server binary is.
pub fn target_binary() -> PathBuf {
    std::env::var_os("KELSON_API_TARGET_BIN")
        .map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_kelson")), PathBuf::from)
}

/// Starts the target binary with `flags`, its output appended to `log`.
pub fn start(flags: &[String], log: &Path) -> Process {
    let mut command = kelson_launcher::command(target_binary());
    // The default has no workers on a small machine. etcd ignores the variable.
    Process::spawn(command.args(flags).env("ETCD_WORKER_THREADS", "2"), log)
}
