//! [`Tool`]: a subcommand that an operator runs on the directory of one member, while the clients go on.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use rand::RngExt;

use crate::procedures::drill::{Drill, KELSON};

/// A command line of `kelson`.
pub struct Tool {
    words: Vec<String>,
    data_dir: PathBuf,
}

impl Tool {
    /// Returns the command `words` with the `--data-dir` of `member`.
    pub fn on(drill: &Drill, member: usize, words: &[&str]) -> Self {
        Self {
            words: words.iter().map(|&word| word.to_owned()).collect(),
            data_dir: drill.cluster.data(member),
        }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&*KELSON);
        command.args(&self.words).arg("--data-dir").arg(&self.data_dir);
        command
    }

    /// Runs it. Returns its standard output if it succeeds, and otherwise its standard error.
    pub async fn run(&self) -> Result<String, String> {
        outcome(self.command()).await
    }

    /// Requires that it succeeds, and returns its output.
    pub async fn succeeds(&self) -> String {
        self.run().await.unwrap_or_else(|error| panic!("{:?}: {error}", self.words))
    }

    /// Requires that it fails with `why`.
    pub async fn fails(&self, why: &str) {
        let error = self.run().await.expect_err(why);
        assert!(error.contains(why), "{:?}: {error}", self.words);
    }

    /// Requires that it fails with `why`, and changes no file of the stopped member.
    pub async fn is_refused(&self, why: &str) {
        let before = self.checksums().await;
        self.fails(why).await;
        assert_eq!(self.checksums().await, before);
    }

    /// Requires that it succeeds, and changes no file of the stopped member.
    pub async fn changes_nothing(&self) {
        let before = self.checksums().await;
        self.succeeds().await;
        assert_eq!(self.checksums().await, before);
    }

    /// Starts it in half of the cases, and kills it soon. Returns whether it did.
    pub async fn sometimes_kill(&self, drill: &mut Drill) -> bool {
        let kills = drill.rng.random_bool(0.5);
        if kills {
            let child = self.command().stdout(Stdio::null()).stderr(Stdio::null()).spawn();
            let mut child = child.expect("the binary starts");
            tokio::time::sleep(Duration::from_millis(drill.rng.random_range(0..150))).await;
            child.kill().and_then(|()| child.wait()).expect("own child");
        }
        kills
    }

    async fn checksums(&self) -> String {
        let mut list = Command::new("sh");
        let script = "{ find . -type d; find . -type f -exec cksum {} +; } | sort";
        list.args(["-c", script]).current_dir(&self.data_dir);
        outcome(list).await.expect("the files are readable")
    }
}

async fn outcome(mut command: Command) -> Result<String, String> {
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    let output = output.expect("no panic").expect("the program starts");
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(text(&output.stderr)),
    }
}

/// Returns the number that follows `name` in `text`.
pub fn number_after(name: &str, text: &str) -> u64 {
    let rest = text.split_once(name).unwrap_or_else(|| panic!("no {name} in {text:?}")).1;
    let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().expect("a number")
}
