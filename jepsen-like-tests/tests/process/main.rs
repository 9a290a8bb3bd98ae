//! Short episodes of real members under faults, evaluated by all checkers.
//!
//! `KELSON_EPISODES` sets the number of episodes (default 1), which cycle through the plans of `GATE`.
//! One episode of the plan `membership` follows them.
//! `KELSON_SEED` sets the first seed (default 1).
//! Faults that need root or a missing tool are reported and skipped, or fail the test if
//! `KELSON_REQUIRE_ALL` is set.
//!
//! This is no libtest harness: namespaces are entered by a process of one thread, and members end with that
//! thread.

#[cfg(target_os = "linux")]
mod episodes;

use std::process::ExitCode;

#[cfg(target_os = "linux")]
use episodes::run;

/// The name by which `cargo test-all NAME` finds this.
const NAME: &str = "process::members_under_faults_keep_their_promises";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.iter().any(|argument| argument == "--list") {
        println!("{NAME}: test");
        return ExitCode::SUCCESS;
    }
    let mut filters = arguments.iter().filter(|argument| !argument.starts_with('-')).peekable();
    if filters.peek().is_some() && !filters.any(|filter| NAME.contains(filter.as_str())) {
        return ExitCode::SUCCESS;
    }
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{NAME}: {error:#}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn run() -> anyhow::Result<()> {
    println!("skipped: {NAME} needs Linux");
    Ok(())
}
