//! Follows `docs/tutorial.md` in three terminals, and compares what they show with the page.
//!
//! The test departs from the page where a reader would: it stops whichever member is the leader, and repeats
//! a command until the cluster or the archive has caught up. It also uses free ports, and the binary that is
//! already built.

use kelson_launcher::{Page, eventually};

use crate::daemon::terminal::{CTRL_C, PROMPT, Terminal};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/tutorial.md");
/// The leader in the run that the page shows.
const SHOWN_LEADER: &str = "member-1";
const SHOWN_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:2380,http://127.0.0.1:2381";

struct Tutorial {
    commands: Page,
    outputs: Page,
    /// What the reader types into `kelson dev`, with its replies.
    dialogs: Page,
}

impl Tutorial {
    /// Runs each line of the block `name`, and returns their output.
    async fn run(&self, terminal: &Terminal, name: &str) -> String {
        run_lines(terminal, self.commands.block(name)).await
    }

    /// Checks that `output` is what the page shows in its block `name`.
    #[track_caller]
    fn assert_shown(&self, name: &str, output: &str) {
        let shown = self.outputs.block(name);
        assert_eq!(comparable(output), comparable(shown), "{name}:\n{output}");
    }

    /// Repeats the block `commands` until it prints what the page shows in its block `shown`.
    async fn repeat_until_shown(&self, terminal: &Terminal, commands: &str, shown: &str) -> String {
        let expected = comparable(self.outputs.block(shown));
        let attempt = async || {
            let output = self.run(terminal, commands).await;
            println!("{commands}:\n{output}");
            (comparable(&output) == expected).then_some(output)
        };
        eventually(&format!("the output of {shown}"), attempt).await
    }

    /// Checks that the watch in `terminal` continues with the lines of the block `name`. As the page says, it
    /// may first warn that it is reconnecting.
    async fn await_shown(&self, terminal: &Terminal, name: &str) {
        let before = terminal.read_until(self.outputs.block(name)).await;
        assert!(before.lines().all(|line| line.ends_with("reconnecting")), "{before}");
    }

    /// Types the first line of the block `name` for the member `leader`, and waits for the other lines.
    async fn converse(&self, terminal: &Terminal, name: &str, leader: &str) {
        let dialog = self.dialogs.block(name).replace(SHOWN_LEADER, leader);
        let (line, replies) = dialog.split_once('\n').expect("a reply");
        terminal.enter(line).await;
        assert_eq!(terminal.read_until(replies).await, "");
    }
}

async fn run_lines(terminal: &Terminal, script: &str) -> String {
    let mut output = String::new();
    for line in script.lines() {
        output += &terminal.run(line).await;
    }
    output
}

/// Returns the words of `text`, without those that differ between runs: times, IDs, addresses, temporary
/// directories and the names of members. Short numbers such as revisions and counts stay.
fn comparable(text: &str) -> Vec<&str> {
    let varies =
        |word: &str| word.contains("/kelson-") || (word.len() > 3 && word.contains(char::is_numeric));
    let words = text.split_whitespace();
    words.map(|word| if varies(word) { "*" } else { word }).collect()
}

/// Returns the name and the role of each member in the output of `kelson status`.
fn roles(status: &str) -> Vec<(&str, &str)> {
    let rows = status.lines().filter(|line| line.starts_with("member-"));
    let rows = rows.map(|row| Vec::from_iter(row.split_whitespace()));
    rows.map(|row| (row[0], row[2])).collect()
}

fn leader_in(status: &str) -> &str {
    let leader = roles(status).into_iter().find(|(_, role)| *role == "leader");
    leader.expect(status).0
}

#[tokio::test]
async fn the_tutorial_shows_what_its_commands_print() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let [commands, outputs, dialogs] = ["sh", "text", "console"].map(|language| Page::new(&page, language));
    let tutorial = Tutorial { commands, outputs, dialogs };
    let clone = tempfile::tempdir().unwrap();
    let cluster = Terminal::open(clone.path()).await;
    let client = Terminal::open(clone.path()).await;
    let watcher = Terminal::open(clone.path()).await;

    let start = tutorial.commands.block("1. Start a cluster 1").trim_end();
    let (preparation, start) = start.split_once('\n').unwrap();
    let readme = Page::new(include_str!("../../../README.md"), "sh");
    assert!(start.starts_with(readme.block("Quick start 1").trim_end()));
    cluster.run(preparation).await;
    let start = start.replace("cargo run --", "target/debug/kelson");
    cluster.enter(&start.replace("--port 2379 ", "")).await;
    let last_words = "`stop member-0`.\n";
    let banner = cluster.read_until(last_words).await + last_words;
    tutorial.assert_shown("1. Start a cluster 1", &banner);
    let endpoints = banner.split_once("ENDPOINTS=").unwrap().1.lines().next().unwrap();
    let with_endpoints = |name| tutorial.commands.block(name).replace(SHOWN_ENDPOINTS, endpoints);

    assert_eq!(run_lines(&client, &with_endpoints("2. Write and read keys 1")).await, "");
    let output = tutorial.run(&client, "2. Write and read keys 2").await;
    tutorial.assert_shown("2. Write and read keys 1", &output);

    let watch = with_endpoints("3. Watch for changes 1");
    let (preparation, watch) = watch.trim_end().rsplit_once('\n').unwrap();
    run_lines(&watcher, preparation).await;
    watcher.enter(watch).await;
    tutorial.await_shown(&watcher, "3. Watch for changes 1").await;
    assert_eq!(tutorial.run(&client, "3. Watch for changes 2").await, "OK\n");
    tutorial.await_shown(&watcher, "3. Watch for changes 2").await;

    let status = tutorial.run(&client, "4. Look at the status page 1").await;
    let shown = tutorial.outputs.block("4. Look at the status page 1");
    for (line, shown_line) in status.lines().zip(shown.lines()) {
        assert_eq!(line.split(' ').next(), shown_line.split(' ').next(), "{status}");
    }
    assert_eq!((roles(&status).len(), leader_in(shown)), (3, SHOWN_LEADER));
    let leader = leader_in(&status);

    let step = |number| format!("5. Stop the leader {number}");
    tutorial.converse(&cluster, &step(1), leader).await;
    tutorial.assert_shown(&step(1), &tutorial.run(&client, &step(1)).await);
    tutorial.await_shown(&watcher, &step(2)).await;
    let diagnosis = tutorial.repeat_until_shown(&client, &step(2), &step(3)).await;
    assert!(diagnosis.contains(&format!("{leader} is unreachable")), "{diagnosis}");
    tutorial.converse(&cluster, &step(2), leader).await;
    tutorial.repeat_until_shown(&client, &step(3), &step(4)).await;

    let step = |number| format!("6. Recover deleted keys {number}");
    tutorial.assert_shown(&step(1), &tutorial.run(&client, &step(1)).await);
    tutorial.repeat_until_shown(&client, &step(2), &step(2)).await;
    for number in 3..=5 {
        tutorial.assert_shown(&step(number), &tutorial.run(&client, &step(number)).await);
    }

    watcher.press(CTRL_C);
    watcher.read_until(PROMPT).await;
    cluster.press(CTRL_C);
    cluster.read_until("Stopped, and deleted").await;
    assert_eq!(tutorial.run(&client, "7. Clean up 1").await, "");
    assert_eq!(client.run("find . -type f").await, "");
    for page in [tutorial.commands, tutorial.outputs, tutorial.dialogs] {
        page.assert_all_used();
    }
}
