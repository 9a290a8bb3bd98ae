//! Runs one checker, with one mutant or none.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::Context;
use kelson_jepsen::mutants::Checker;

/// The interval at which a checker's process is polled.
const POLL: Duration = Duration::from_millis(20);

/// Runs checkers. Everything they leave behind is below one directory.
pub struct Runner {
    binaries: BTreeMap<String, PathBuf>,
    directory: PathBuf,
}

/// The result of one run of a checker.
pub struct Outcome {
    end: End,
    /// Whether the mutated code ran.
    reached: bool,
    took: Duration,
    /// The beginning of the checker's first panic message.
    panic_message: String,
    /// The file with the checker's output.
    log: PathBuf,
}

enum End {
    Green,
    Red,
    /// No test has such a name.
    Nothing,
    OutOfTime,
}

impl Outcome {
    /// Whether the checker detected the mutant: the mutated code ran, and a test failed.
    pub fn is_caught(&self) -> bool {
        self.reached && matches!(self.end, End::Red)
    }

    /// Whether some test ran, and all that ran passed.
    pub fn is_green(&self) -> bool {
        matches!(self.end, End::Green)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match (&self.end, self.reached) {
            (End::Red, true) => "caught",
            (End::Red, false) => "RED",
            (End::Green, true) => "SURVIVED",
            (End::Green, false) => "green",
            (End::Nothing, _) => "NO SUCH TEST",
            (End::OutOfTime, _) => "OUT OF TIME",
        };
        write!(f, "{verdict} in {:.1} s", self.took.as_secs_f64())?;
        match &self.end {
            End::Red => write!(f, " ({})", self.panic_message),
            End::Green => Ok(()),
            End::Nothing | End::OutOfTime => write!(f, " (see {})", self.log.display()),
        }
    }
}

impl Runner {
    /// Creates a runner for these test executables, which are keyed by cargo target.
    pub fn new(binaries: BTreeMap<String, PathBuf>) -> anyhow::Result<Self> {
        let directory = std::env::temp_dir().join(format!("kelson-mutants-{}", std::process::id()));
        fs::create_dir_all(&directory).context("no place for logs")?;
        println!("logs are in {}", directory.display());
        Ok(Self { binaries, directory })
    }

    /// Runs `checker` for at most `seconds`, with `mutant` enabled.
    pub fn run(&self, checker: Checker, mutant: Option<&str>, seconds: u64) -> anyhow::Result<Outcome> {
        let binary = self.binaries.get(checker.binary);
        let binary = binary.with_context(|| format!("no test binary {}", checker.binary))?;
        let name = match mutant {
            Some(mutant) => mutant.to_owned(),
            None => format!("none-{}-{}", checker.binary, checker.tests.replace("::", "-")),
        };
        let log = self.directory.join(format!("{name}.log"));
        let reached = self.directory.join(format!("{name}.reached"));
        let output = File::create(&log)?;
        let mut command = Command::new(binary);
        command
            .arg(checker.tests)
            .env("KELSON_THOROUGH", "1")
            .envs(checker.settings.iter().filter_map(|setting| setting.split_once('=')))
            // A case that fails because of a mutant is not worth shrinking or saving.
            .env("PROPTEST_MAX_SHRINK_ITERS", "0")
            .env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1")
            .env("KELSON_MUTANT_REACHED", &reached)
            .current_dir(&self.directory)
            .stdout(output.try_clone()?)
            .stderr(output)
            // The checker and the servers that it starts end together.
            .process_group(0);
        match mutant {
            Some(mutant) => command.env("KELSON_MUTANT", mutant),
            None => command.env_remove("KELSON_MUTANT"),
        };
        let begun = now();
        let mut child = command.spawn().context("a checker cannot be started")?;
        let status = wait(&mut child, begun, Duration::from_secs(seconds))?;
        let took = begun.elapsed();
        end_group(&child);
        Ok(Outcome {
            end: end(status, &log)?,
            reached: reached.exists(),
            took,
            panic_message: panic_message(&log)?,
            log,
        })
    }
}

#[expect(clippy::disallowed_methods, reason = "how long a checker took is a figure for people")]
fn now() -> Instant {
    Instant::now()
}

/// Waits for `child` to exit. After `limit`, kills it and returns `None`.
fn wait(child: &mut Child, begun: Instant, limit: Duration) -> anyhow::Result<Option<ExitStatus>> {
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        if begun.elapsed() > limit {
            child.kill()?;
            child.wait()?;
            return Ok(None);
        }
        #[expect(clippy::disallowed_methods, reason = "waits for another process, on no runtime")]
        std::thread::sleep(POLL);
    }
}

/// Ends what a checker has left running.
fn end_group(child: &Child) {
    let group = format!("-{}", child.id());
    // There is nothing left to end as a rule, and then this fails.
    let _ = Command::new("kill").args(["-KILL", "--", &group]).output();
}

fn end(status: Option<ExitStatus>, log: &Path) -> anyhow::Result<End> {
    Ok(match status {
        None => End::OutOfTime,
        Some(status) if !status.success() => End::Red,
        Some(_) if fs::read_to_string(log)?.contains("test result: ok. 0 passed") => End::Nothing,
        Some(_) => End::Green,
    })
}

/// The first panic in a log, without its place: two lines at most, cut to a width that fits a table.
fn panic_message(log: &Path) -> anyhow::Result<String> {
    const WIDTH: usize = 120;
    let bytes = fs::read(log)?;
    let text = String::from_utf8_lossy(&bytes);
    let mut lines = text.lines().skip_while(|line| !line.contains("panicked at"));
    let words: Vec<&str> = lines.by_ref().skip(1).take(1).map(str::trim).collect();
    let words = words.join(" ").replace('|', "/");
    Ok(words.chars().take(WIDTH).collect())
}
