//! `kelson dev` in a terminal: `stop NAME` and `start NAME`, and sharing the terminal with the shell.

use tempfile::TempDir;

use crate::daemon::embedded::{read, write};
use crate::daemon::terminal::{CTRL_C, CTRL_D, CTRL_Z, PROMPT, Terminal};

const HINT: &str = "To try a failover";

/// Types `command` into a new terminal. Returns the endpoints that it prints.
async fn start(command: &str) -> (TempDir, Terminal, Vec<String>) {
    let directory = tempfile::tempdir().expect("scratch space");
    let terminal = Terminal::open(directory.path()).await;
    terminal.enter(command).await;
    terminal.read_until("export ETCDCTL_ENDPOINTS=").await;
    let endpoints = terminal.read_until("\n").await;
    let endpoints = endpoints.split(',').map(str::to_owned).collect();
    (directory, terminal, endpoints)
}

async fn assert_replies(terminal: &Terminal, line: &str, reply: &str) {
    terminal.enter(line).await;
    terminal.read_until(reply).await;
}

/// Presses Ctrl-C, and checks that `kelson dev` deletes its data and succeeds.
async fn interrupt(terminal: &Terminal) {
    terminal.press(CTRL_C);
    terminal.read_until("Stopped, and deleted").await;
    terminal.read_until(PROMPT).await;
    assert_eq!(terminal.run("echo $?").await, "0\n");
}

/// Checks that the shell gets its input, and that the cluster at `endpoint` runs and serves meanwhile.
async fn assert_serves_in_background(terminal: &Terminal, endpoint: &str) {
    // Time for the job to try a read, which would suspend it.
    assert_replies(terminal, "sleep 1; jobs; echo $((6 * 7))", "Running").await;
    terminal.read_until("42\n").await;
    write(endpoint, "in the background").await;
}

#[tokio::test]
async fn all_members_stop_and_start_again_with_their_data() {
    let (_directory, terminal, endpoints) = start("target/debug/kelson dev --members 3").await;
    terminal.read_until(HINT).await;
    write(&endpoints[0], "kept").await;
    for (index, endpoint) in endpoints.iter().enumerate() {
        let name = format!("member-{index}");
        assert_replies(&terminal, &format!("stop {name}"), &format!("Stopped {name}")).await;
        let address = endpoint.trim_start_matches("http://");
        assert!(tokio::net::TcpStream::connect(address).await.is_err());
    }
    // The first member has no quorum, which must not keep the user from starting the second.
    assert_replies(&terminal, "start member-0", "Starting member-0.").await;
    assert_replies(&terminal, "start member-2", "member-2 is ready.").await;
    assert_eq!(read(&endpoints[2]).await.as_deref(), Some("kept"));
    interrupt(&terminal).await;
}

#[tokio::test]
async fn mistakes_and_end_of_input_leave_the_cluster_running() {
    let (_directory, terminal, endpoints) = start("target/debug/kelson dev").await;
    for (line, reply) in [
        ("stop", "Unknown command."),
        ("kelson put a b", "Unknown command."),
        ("stop member-0 member-1", "Unknown command."),
        ("stop member-1", "no member called member-1. Choose one of: member-0."),
        ("start member-0", "member-0 is already running."),
    ] {
        assert_replies(&terminal, line, reply).await;
    }
    terminal.press(CTRL_D);
    write(&endpoints[0], "after Ctrl-D").await;
    assert_replies(&terminal, " stop  member-0 ", "Stopped member-0, which was the leader.").await;
    assert_replies(&terminal, "stop member-0", "member-0 is not running.").await;
    assert_replies(&terminal, "start member-0", "member-0 is ready.").await;
    interrupt(&terminal).await;
}

#[tokio::test]
async fn a_background_job_serves_and_reads_commands_only_after_fg() {
    let (_directory, terminal, endpoints) = start("target/debug/kelson dev &").await;
    terminal.press("sleep 1; echo $((6 * 7))\n");
    assert!(!terminal.read_until("42\n").await.contains(HINT));
    assert_serves_in_background(&terminal, &endpoints[0]).await;
    assert_replies(&terminal, "fg", "kelson dev\n").await;
    assert_replies(&terminal, "stop member-0", "Stopped member-0").await;
    interrupt(&terminal).await;
}

#[tokio::test]
async fn ctrl_z_and_bg_during_a_read_do_not_suspend_the_cluster() {
    let (_directory, terminal, endpoints) = start("target/debug/kelson dev").await;
    // After this reply, the next read is pending.
    assert_replies(&terminal, "start member-0", "already running").await;
    terminal.press(CTRL_Z);
    terminal.read_until(PROMPT).await;
    terminal.run("bg").await;
    assert_serves_in_background(&terminal, &endpoints[0]).await;
    assert_replies(&terminal, "fg", "kelson dev\n").await;
    assert_replies(&terminal, "stop member-0", "Stopped member-0").await;
    interrupt(&terminal).await;
}

#[tokio::test]
async fn a_pipe_is_not_read() {
    let script = "echo stop member-0 | (trap : INT; target/debug/kelson dev; echo \"unread: $(cat)\")";
    let (_directory, terminal, endpoints) = start(script).await;
    write(&endpoints[0], "still running").await;
    terminal.press(CTRL_C);
    let output = terminal.read_until("unread: stop member-0\n").await;
    assert!(!output.contains(HINT), "{output}");
}
