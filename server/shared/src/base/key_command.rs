//! Runs `--encryption-key-command` as a shell script would: with a pipe for its output, and in this process's
//! group, so that it can use the terminal. It ends when this process does, even by SIGKILL.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;

use tokio::time::Instant;

use super::platform::{Platform, platform};

/// Time that a command gets, unless a person may be typing a passphrase.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A script that reads a process id, and ends that process and its descendants if its input ends without a
/// second line. The kernel's parent-death signal would reach the shell alone, and a signal to the group would
/// reach this process. The pauses let a command clean up, as after Ctrl-C, and turn the terminal's echo back
/// on. The platform supplies the function `children`.
const WATCHDOG: &str = r#"
freeze() {
  kill -STOP "$1" || return
  tree="$tree $1"
  for child in $(children "$1"); do freeze "$child"; done
}
read -r pid && ! read -r _ || exit
sleep 0.5
tree=
freeze "$pid"
kill -TERM $tree
kill -CONT $tree
sleep 1
survivors=$tree tree=
for pid in $survivors; do freeze "$pid"; done
kill -KILL $tree
"#;

/// Returns the output of `command`, of which it reads at most one byte more than `bytes_max`. The command
/// shares standard error, and standard input if a person can type there; other input, such as a piped
/// snapshot, is not meant for it.
pub(super) fn run(command: &str, bytes_max: u64) -> Result<Vec<u8>, String> {
    let has_terminal = std::fs::File::open("/dev/tty").is_ok_and(is_in_foreground);
    run_within(platform(), command, bytes_max, if has_terminal { Duration::MAX } else { TIMEOUT })
}

/// Whether `file` is a terminal that this process may read. One in the background would be stopped.
fn is_in_foreground(file: impl AsFd) -> bool {
    // rustix asserts that the process group has an id, which one from outside the PID namespace lacks. So
    // only a terminal leads there.
    rustix::termios::tcgetpgrp(file).is_ok_and(|foreground| foreground == rustix::process::getpgrp())
}

fn run_within(
    platform: &dyn Platform,
    command: &str,
    bytes_max: u64,
    limit: Duration,
) -> Result<Vec<u8>, String> {
    let shell = |script: &str| {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", script]);
        shell
    };
    let supervise = || {
        // In a group of its own, it outlives Ctrl-C.
        let mut watchdog =
            shell(&format!("children() {{ {}; }}{WATCHDOG}", platform.list_children_command()));
        watchdog.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let spawned = watchdog.process_group(0).spawn();
        let mut watchdog =
            spawned.map_err(|error| io::Error::other(format!("cannot run /bin/sh: {error}")))?;
        let mut orders = watchdog.stdin.take().expect("the input is piped");
        let input = if is_in_foreground(io::stdin()) { Stdio::inherit() } else { Stdio::null() };
        let mut child = spawn_reporting(shell(command), input, &orders)?;
        let result = collect(&mut child, bytes_max, limit);
        if child.try_wait()?.is_some() {
            writeln!(orders)?;
        }
        drop(orders);
        watchdog.wait()?;
        child.wait()?;
        result
    };
    supervise().map_err(|error: io::Error| error.to_string())
}

/// Starts `command`, whose process writes its own id to `orders` before it runs anything. If this process
/// wrote the id, it could be killed in between, and nothing would end the command.
fn spawn_reporting(mut command: Command, input: Stdio, orders: &ChildStdin) -> io::Result<Child> {
    let mut orders = std::fs::File::from(orders.as_fd().try_clone_to_owned()?);
    // SAFETY: the closure only formats an integer and calls getpid and write, so it neither allocates nor
    // locks.
    unsafe { command.pre_exec(move || writeln!(orders, "{}", std::process::id())) };
    command.stdin(input).stdout(Stdio::piped()).spawn()
}

/// Reads the output of `child` until it exits. A daemon that it has started may keep the pipe open for
/// longer.
#[expect(clippy::disallowed_methods, reason = "it waits for another process, off the runtime")]
fn collect(child: &mut Child, bytes_max: u64, limit: Duration) -> io::Result<Vec<u8>> {
    let (began, mut text) = (Instant::now(), Vec::new());
    let output = child.stdout.take().expect("the output is piped");
    rustix::io::ioctl_fionbio(&output, true)?;
    let mut output = output.take(bytes_max + 1);
    while began.elapsed() < limit {
        let status = child.try_wait()?;
        // It fails when nothing more has arrived, and keeps what it has read.
        let _ = output.read_to_end(&mut text);
        match status {
            Some(status) if !status.success() => {
                return Err(io::Error::other(format!("the command failed ({status})")));
            }
            // The standard library cannot wait for a child with a deadline, so poll.
            None if output.limit() > 0 => std::thread::sleep(Duration::from_millis(5)),
            _ => return Ok(text),
        }
    }
    Err(io::Error::other(format!("the command did not finish in {limit:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::platform::Portable;

    #[test]
    fn a_command_must_succeed_in_time_with_bounded_output() {
        assert_eq!(run("echo key > /dev/stdout", 9).unwrap(), b"key\n");
        assert_eq!(run("sleep 2 2>&- & echo key", 9).unwrap(), b"key\n");
        assert_eq!(run("yes", 9).unwrap().len(), 10);
        assert_eq!(run("echo key; exit 3", 9).unwrap_err(), "the command failed (exit status: 3)");
    }

    #[test]
    fn a_late_command_is_ended_with_its_descendants() {
        assert_ends_descendants(platform());
    }

    #[test]
    fn descendants_are_found_without_proc() {
        if Command::new("pgrep").output().is_err() {
            return kelson_launcher::skip("pgrep");
        }
        assert_ends_descendants(&Portable);
    }

    /// The shell runs its trap only after the pipeline has ended, so the trap shows that `sleep` was found.
    fn assert_ends_descendants(platform: &dyn Platform) {
        let cleaned = tempfile::NamedTempFile::new().unwrap();
        let command = format!("trap 'echo yes > {}' TERM; sleep 600 | cat", cleaned.path().display());
        let late = run_within(platform, &command, 9, Duration::from_millis(100));
        assert_eq!(std::fs::read(&cleaned).unwrap(), b"yes\n");
        assert_eq!(late.unwrap_err(), "the command did not finish in 100ms");
    }
}
