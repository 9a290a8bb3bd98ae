//! `cargo xtask fuzz`: builds the fuzzer of `fuzz/` and lets it loose on one target, or on all of them in
//! turn.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use kelson_jepsen::fuzz::{self, TARGETS, Target};

/// Limits of a fuzzing process: memory in MiB, and time per input in seconds. Exceeding one is a finding,
/// because no input may cause unbounded memory use or a hang.
const LIMITS: [&str; 2] = ["-rss_limit_mb=512", "-timeout=2"];
const PLATFORM: &str = "x86_64-unknown-linux-gnu";
/// What libFuzzer needs to see where an input goes.
const COVERAGE: &str = "--cfg tokio_unstable --cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
                        -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
                        -Cllvm-args=-sanitizer-coverage-trace-compares";
const SANITIZER: &str = "-Zsanitizer=address";

/// The flags of the subcommand.
#[derive(clap::Args)]
#[command(after_help = targets_help())]
pub struct Flags {
    /// The name of a target, or `all`
    target: String,
    /// Run this one input, and say whether it breaks the promise
    file: Option<PathBuf>,
    /// How long each target is fuzzed
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The number of processes at the same time
    #[arg(long, default_value_t = 1)]
    jobs: u32,
    /// Leave out AddressSanitizer, which is twice as fast
    #[arg(long = "no-sanitizer", action = clap::ArgAction::SetFalse)]
    sanitizer: bool,
    /// Accepted without effect
    #[arg(long = "ledger", hide = true)]
    _ledger: bool,
}

/// Runs the command.
pub fn run(flags: &Flags) -> anyhow::Result<()> {
    let targets = flags.targets()?;
    if let Some(file) = &flags.file {
        let bytes = std::fs::read(file).with_context(|| file.display().to_string())?;
        for target in targets {
            println!("{}: {}", target.name, target.promise);
            (target.run)(&bytes);
        }
        println!("held");
        return Ok(());
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz");
    let fuzzer = flags.build(&root)?;
    let mut broken = Vec::new();
    for target in targets {
        let verdict = flags.fuzz(&root, &fuzzer, target)?;
        if !verdict {
            broken.push(target.name);
        }
    }
    ensure!(
        broken.is_empty(),
        "{broken:?} do not hold; the inputs are in {}",
        root.join("artifacts").display()
    );
    Ok(())
}

impl Flags {
    fn targets(&self) -> anyhow::Result<Vec<&'static Target>> {
        if self.target == "all" {
            return Ok(TARGETS.iter().collect());
        }
        let target = fuzz::target(&self.target);
        Ok(vec![target.with_context(|| format!("there is no target {}\n{}", self.target, targets_help()))?])
    }

    /// Builds the fuzzer; returns its path.
    fn build(&self, root: &Path) -> anyhow::Result<PathBuf> {
        let mut instrumentation = COVERAGE.to_owned();
        if self.sanitizer {
            instrumentation = format!("{instrumentation} {SANITIZER}");
        }
        let directory = match std::env::var_os("CARGO_TARGET_DIR") {
            Some(directory) => PathBuf::from(directory).join("fuzz"),
            None => root.join("target"),
        };
        // Naming the platform keeps the flags away from build scripts.
        let built = Command::new("cargo")
            .args(["build", "--target", PLATFORM])
            .arg("--manifest-path")
            .arg(root.join("Cargo.toml"))
            .arg("--target-dir")
            .arg(&directory)
            .env("RUSTFLAGS", instrumentation)
            // The sanitizer is there in stable compilers, behind a door.
            .env("RUSTC_BOOTSTRAP", "1")
            .status()
            .context("cargo")?;
        ensure!(built.success(), "the fuzzer does not build");
        Ok(directory.join(PLATFORM).join("debug/fuzz"))
    }

    /// Fuzzes one target. What is found on the way is kept beside the build, not in the corpus: that is small
    /// and chosen.
    fn fuzz(&self, root: &Path, fuzzer: &Path, target: &Target) -> anyhow::Result<bool> {
        println!("fuzz {} --seconds {}: {}", target.name, self.seconds, target.promise);
        let seeds = root.join("corpus").join(target.name);
        let found = root.join("found").join(target.name);
        let artifacts = root.join("artifacts").join(target.name);
        for directory in [&seeds, &found, &artifacts] {
            std::fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
        }
        let output = Command::new(fuzzer)
            .arg(format!("-max_total_time={}", self.seconds))
            .arg(format!("-artifact_prefix={}/", artifacts.display()))
            .arg(format!("-fork={}", self.jobs))
            .args(["-print_final_stats=1", "-max_len=4096"])
            .args(LIMITS)
            .args([&found, &seeds])
            .env("KELSON_FUZZ_TARGET", target.name)
            .output()
            .with_context(|| fuzzer.display().to_string())?;
        let log = String::from_utf8_lossy(&output.stderr);
        let held = output.status.success();
        let runs = runs_of(&log);
        println!("{}: {runs} runs, {}", target.name, if held { "held" } else { "BROKEN" });
        if !held {
            let lines: Vec<&str> = log.lines().collect();
            println!("{}", lines[lines.len().saturating_sub(40)..].join("\n"));
        }
        Ok(held)
    }
}

/// Inputs tried, by the newest progress line of libFuzzer (`#1234: cov: ...`).
fn runs_of(log: &str) -> u64 {
    let runs = log.lines().rev().find_map(|line| {
        let rest = line.strip_prefix('#')?;
        let end = rest.find(|letter: char| !letter.is_ascii_digit())?;
        rest[..end].parse().ok()
    });
    runs.unwrap_or(0)
}

fn targets_help() -> String {
    let targets = TARGETS.iter().map(|target| format!("\n  {:<16} {}", target.name, target.promise));
    format!("Targets:{}", targets.collect::<String>())
}
