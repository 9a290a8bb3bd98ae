//! [`Session`]: one ssh process that runs one script as root.
//!
//! The script is the first line of the standard input, so no name, setting or secret is ever in a process
//! list, and a script that arrives incompletely does not run. A script counts as done only if it has printed
//! both markers, whatever the exit code of ssh is.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use anyhow::{Context, bail};

/// Runs the script. `read` takes no more than its line, so the script can read the rest.
const RUN_SCRIPT: &str = r#"IFS= read -r SCRIPT && eval "$(printf %b "$SCRIPT")""#;

/// Runs the shell command `$0` through sudo, with two named pipes in place of its input and its output.
///
/// sudo can log its own streams, and those would have the keys. This shell keeps the output pipe open, so
/// that the reader ends even if sudo runs nothing. The pipes are in memory, because the disks may be full.
/// sudo may have a `/dev/shm` of its own, so the login's runtime directory is preferred.
const RELAY: &str = concat!(
    r#"D=$(mktemp -d -p "${XDG_RUNTIME_DIR:-/dev/shm}" 2> /dev/null || mktemp -d) && mkfifo "$D/in" "$D/out" || exit; "#,
    r#"exec 3<&0; cat <&3 2> /dev/null > "$D/in" & IN=$! ; cat "$D/out" & OUT=$! ; exec 4> "$D/out"; "#,
    r#"sudo -n sh -c "$0" "$D" "$@" < /dev/null >&2 3<&- 4>&-; "#,
    r#"exec 4>&-; kill $IN 2> /dev/null; rm -r "$D"; wait $OUT"#,
);

/// Returns the command for the login shell of `user`. `operations` are plain words that tell the readers of
/// sudo's log what the script does.
pub(super) fn remote_command(user: &str, operations: &[&str]) -> String {
    match user {
        "root" => format!("sh -c '{RUN_SCRIPT}'"),
        _ => format!(
            r#"sh -c '{RELAY}' 'exec < "$0/in" > "$0/out"; {RUN_SCRIPT}' kelson {}"#,
            operations.join(" ")
        ),
    }
}

const BEGIN: &str = "kelson-script-begins";
const END: &str = "kelson-script-has-ended";

/// Most bytes of one line, and of an output that is kept. The facts of a machine have less than 100 KiB.
const OUTPUT_BYTES_MAX: usize = 16 << 20;
/// Most bytes of its error output that are kept.
const ERROR_BYTES_MAX: u64 = 16 << 10;
/// How many of the last lines of that output a message quotes.
const ERROR_LINES_MAX: usize = 3;
/// How long the error output may stay open after the standard output has ended. A jump host's ssh can hold
/// it.
const ERROR_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval of the lines that show a held session that this program is alive. `machine.sh` waits 60 s for
/// one.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// A running ssh. Dropping it ends that process.
pub(super) struct Session {
    child: Child,
    input: Option<ChildStdin>,
    lines: Receiver<String>,
    errors: Receiver<String>,
    /// Whether the script has printed its first marker.
    has_begun: bool,
    /// Ends the heartbeats when it is dropped.
    _heartbeats: Option<SyncSender<()>>,
}

impl Session {
    /// Starts `ssh`, and sends it `script`. `epilogue` runs after the end has been reported.
    pub(super) fn start(mut ssh: Command, script: &str, epilogue: &str) -> anyhow::Result<Self> {
        ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = ssh.spawn().context("cannot run ssh")?;
        let output = child.stdout.take().expect("piped");
        let mut errors = child.stderr.take().expect("piped");
        let (line_sender, lines) = sync_channel(64);
        let (error_sender, error_receiver) = sync_channel(1);
        let input = child.stdin.take();
        let mut session =
            Self { child, input, lines, errors: error_receiver, has_begun: false, _heartbeats: None };
        in_background(move || {
            let mut output = BufReader::new(output);
            let mut line = Vec::new();
            while (&mut output)
                .take(OUTPUT_BYTES_MAX as u64)
                .read_until(b'\n', &mut line)
                .is_ok_and(|_| line.pop() == Some(b'\n'))
            {
                // Sending fails once the session is dropped.
                if line_sender.send(String::from_utf8_lossy(&line).into_owned()).is_err() {
                    break;
                }
                line.clear();
            }
        })?;
        in_background(move || {
            let mut error_output = Vec::new();
            // A failed read only shortens a message.
            let _ = errors.by_ref().take(ERROR_BYTES_MAX).read_to_end(&mut error_output);
            let _ = io::copy(&mut errors, &mut io::sink());
            let _ = error_sender.send(String::from_utf8_lossy(&error_output).into_owned());
        })?;
        // A login may print text without a final line break.
        let script = format!("echo; echo {BEGIN}\n{script}\necho {END}\n{epilogue}");
        let line = script.replace('\\', r"\\").replace('\n', r"\n") + "\n";
        session.send(&mut line.as_bytes())?;
        Ok(session)
    }

    /// Sends `data` to the script. A broken pipe is ignored, because [`Self::finish`] reports why the script
    /// stopped reading.
    pub(super) fn send(&mut self, data: &mut dyn Read) -> io::Result<()> {
        match self.input.as_mut().map(|input| io::copy(data, input)) {
            Some(Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => Ok(()),
        }
    }

    /// Ends the script's input, and returns its output. `silence_max` limits the time for each line.
    pub(super) fn finish(mut self, silence_max: Duration) -> anyhow::Result<Vec<String>> {
        self.end_input();
        self.await_end(silence_max)
    }

    pub(super) fn end_input(&mut self) {
        self.input = None;
    }

    /// Keeps the epilogue of a script that has ended running, for as long as the result exists.
    pub(super) fn keep_alive(mut self) -> anyhow::Result<Self> {
        let mut input = self.input.take().expect("it is open until now");
        // Nothing is sent on this channel. Dropping the session disconnects it, which ends the heartbeats.
        let (sender, drop_signal) = sync_channel(0);
        in_background(move || {
            while drop_signal.recv_timeout(HEARTBEAT_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && input.write_all(b"\n").is_ok()
            {}
        })?;
        self._heartbeats = Some(sender);
        Ok(self)
    }

    /// Whether ssh still runs.
    pub(super) fn is_alive(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for the end of the script, and returns its output. Its epilogue runs until the session is
    /// dropped.
    pub(super) fn await_end(&mut self, silence_max: Duration) -> anyhow::Result<Vec<String>> {
        let (mut lines, mut bytes) = (Vec::new(), 0);
        while let Some(line) = self.next_line(silence_max)? {
            bytes += line.len() + 1;
            if bytes > OUTPUT_BYTES_MAX {
                bail!("the output has more than {OUTPUT_BYTES_MAX} bytes");
            }
            lines.push(line);
        }
        Ok(lines)
    }

    /// Returns the next line of the script's output, or `None` at its end.
    pub(super) fn next_line(&mut self, silence_max: Duration) -> anyhow::Result<Option<String>> {
        let mut banner_bytes = 0;
        loop {
            match self.lines.recv_timeout(silence_max) {
                Ok(line) if self.has_begun => return Ok((line != END).then_some(line)),
                Ok(_) if banner_bytes > OUTPUT_BYTES_MAX => bail!("the login shell prints too much output"),
                Ok(line) => {
                    self.has_begun = line == BEGIN;
                    banner_bytes += line.len() + 1;
                }
                Err(RecvTimeoutError::Timeout) => bail!("no response within {silence_max:?}"),
                Err(RecvTimeoutError::Disconnected) => bail!(self.cause_of_end()),
            }
        }
    }

    fn cause_of_end(&self) -> String {
        let errors = self.errors.recv_timeout(ERROR_TIMEOUT).unwrap_or_default();
        let lines: Vec<_> = errors.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        match lines[lines.len().saturating_sub(ERROR_LINES_MAX)..].join("; ") {
            cause if !cause.is_empty() => cause.trim_end_matches('.').to_owned(),
            _ if self.has_begun => "the remote command ended early".to_owned(),
            _ => "the SSH login did not run the command; check the user, which is SSH_USER in cluster.env"
                .to_owned(),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs `work` on a thread that nothing waits for, because a pipe may stay open after its ssh has ended.
fn in_background(work: impl FnOnce() + Send + 'static) -> anyhow::Result<()> {
    let thread = std::thread::Builder::new().name("kelson-ssh".to_owned()).spawn(work);
    thread.map(drop).context("cannot start a thread")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `script` through the local shell command `login`, which stands in for ssh.
    fn run(login: &str, script: &str, input: &str) -> anyhow::Result<Vec<String>> {
        let mut shell = Command::new("sh");
        shell.args(["-c", login]);
        let mut session = Session::start(shell, script, "")?;
        session.send(&mut input.as_bytes()).unwrap();
        session.finish(Duration::from_secs(120))
    }

    #[test]
    fn a_script_and_its_input_arrive_unchanged_behind_a_banner() {
        let login = format!("printf Welcome; {}", remote_command("root", &[]));
        let text = r#"\n \\ \c %s "$(id)" `id`"#;
        let output = run(&login, &format!("printf '%s\\n' '{text}'\ncat"), "input\n");
        assert_eq!(output.unwrap(), [text, "input"]);
    }

    #[test]
    fn sudo_sees_the_operations_but_neither_the_input_nor_the_output() {
        let scratch = tempfile::tempdir().unwrap();
        let (sudo, log) = (scratch.path().join("sudo"), scratch.path().join("log"));
        let login = |sudo_script: &str| {
            format!(
                "printf '%s\\n' '#!/bin/sh' '{sudo_script}' > {0}; chmod +x {0}; PATH={1}:$PATH; {2}",
                sudo.display(),
                scratch.path().display(),
                remote_command("ubuntu", &["receive"])
            )
        };
        let logging =
            login(&format!(r#"shift; echo "$@" > {0}; tee -a {0} | "$@" | tee -a {0}"#, log.display()));
        assert_eq!(run(&logging, "echo secret; cat", "secret\n").unwrap(), ["secret"; 2]);
        let log = std::fs::read_to_string(log).unwrap();
        assert!(log.contains("kelson receive") && !log.contains("secret"), "{log}");
        let refusing = login("echo a password is required >&2; exit 1");
        assert_eq!(run(&refusing, "true", "").unwrap_err().to_string(), "a password is required");
    }

    #[test]
    fn only_a_script_that_has_reached_its_end_counts() {
        let root = &*remote_command("root", &[]);
        let failure = |login, script| format!("{:#}", run(login, script, "").unwrap_err());
        assert!(failure("echo Please log in as ubuntu", "true").contains("SSH_USER"));
        assert!(failure("cat", "true").contains("SSH_USER"));
        assert!(failure(root, "exit 0").contains("ended early"));
        assert_eq!(failure(root, "echo the cause >&2; exit 1"), "the cause");
    }
}
