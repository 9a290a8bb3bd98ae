//! Summarizes the writes that a restore will lose, as far as the archive has them.

use std::io;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use kelson_commands::common::progress;

use super::snapshot::Archive;

/// How long the summary may delay a restore, which must also work while the bucket is down.
const TIME_MAX: Duration = Duration::from_secs(15);

/// Returns the lines of the plan about the writes after `revision`. `timeline` is the one that the restore
/// leaves, if that is known.
pub(super) fn summary(archive: &Archive, revision: u64, timeline: Option<&str>) -> Vec<String> {
    let mut flags = vec!["--summary".to_owned(), format!("--from-revision={}", revision + 1)];
    flags.extend(timeline.map(|id| format!("--timeline={id}")));
    let _spinner = progress::spinner("counting the later writes");
    let output = archive.command("history", &flags).and_then(output_in_time).ok().flatten();
    let place = timeline.map_or("The archive".to_owned(), |id| format!("Timeline {id} of the archive"));
    match output {
        Some(table) if table.is_empty() => vec![format!("{place} has no later writes.")],
        Some(table) => [format!("{place} has these later writes:")]
            .into_iter()
            .chain(table.lines().map(str::to_owned))
            .collect(),
        None => vec![format!(
            "To count the later writes, run 'kelson archive history {}' in the cluster directory.",
            flags.join(" ")
        )],
    }
}

/// Returns the output of `command`, unless it fails or exceeds [`TIME_MAX`].
fn output_in_time(mut command: Command) -> io::Result<Option<String>> {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let pipe = child.stdout.take().expect("piped");
    let (sender, receiver) = mpsc::sync_channel(1);
    std::thread::scope(|scope| {
        scope.spawn(move || sender.send(io::read_to_string(pipe)));
        let output = receiver.recv_timeout(TIME_MAX).ok().and_then(Result::ok);
        if output.is_none() {
            child.kill()?;
        }
        let has_succeeded = child.wait()?.success();
        Ok(output.filter(|_| has_succeeded))
    })
}
