//! Keeps the unencrypted snapshots in a cluster directory out of git, whose history would retain them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The files of a recovery, and the snapshots that `adopt`, `restore` and the manual's commands write.
const RULES: [&str; 3] = ["/unfinished.*", "/*.db", "/*.db.part"];

/// Appends the rules to the `.gitignore` in the directory `root`, unless that has them.
pub(crate) fn hide_snapshots(root: &Path) -> io::Result<()> {
    let path = root.join(".gitignore");
    append_rules(&path)
        .map_err(|error| io::Error::other(format!("cannot extend {}: {error}", path.display())))
}

fn append_rules(path: &Path) -> io::Result<()> {
    let existing = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        contents => contents?,
    };
    let existing = String::from_utf8_lossy(&existing);
    if RULES.iter().all(|rule| existing.lines().any(|line| line == *rule)) {
        return Ok(());
    }
    let mut file = File::options().create(true).append(true).mode(0o600).open(path)?;
    // The user's last line may lack its line break.
    let separator = if existing.is_empty() { "" } else { "\n" };
    writeln!(file, "{separator}# Unencrypted snapshots.\n{}", RULES.join("\n"))?;
    file.sync_all()
}
