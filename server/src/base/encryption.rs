//! Encryption at rest, as the server and the offline tools set it up: reads the keys, and checks them against a data
//! directory. No message quotes a key.

use std::fs::File;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::disk::{Disk, EncodedDisk};
use kelson_storage::encoding::{Encoding, KEY_BYTES, KEYS_MAX, Keyring};
use kelson_storage::error::Fault;
use kelson_storage::tables::Tables;
use kelson_storage::wal::Wal;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::Instant;

/// The flags that supply keys, without their dashes.
pub(crate) const KEY_FLAGS: [&str; 2] = ["encryption-key-file", "encryption-key-command"];

/// The first line that turns encryption off, while the keys after it still decrypt.
const PLAINTEXT: &str = "plaintext";

/// Most bytes of a key file, or of a key command's output.
const TEXT_BYTES_MAX: u64 = 64 * 1024;

/// Time that a key command gets.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 60 });

/// Where the keys come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum KeySource {
    /// There are no keys.
    #[default]
    None,
    File(PathBuf),
    /// A command line for `/bin/sh`.
    Command(String),
}

impl KeySource {
    /// Returns the source that the [`KEY_FLAGS`] name. `flag` returns the value of one, or an empty text.
    pub(crate) fn of<T: AsRef<str>>(flag: impl Fn(&str) -> T) -> Result<Self, String> {
        match KEY_FLAGS.map(flag).each_ref().map(AsRef::as_ref) {
            ["", ""] => Ok(Self::None),
            [path, ""] => Ok(Self::File(path.into())),
            ["", command] => Ok(Self::Command(command.to_owned())),
            _ => Err("--encryption-key-file and --encryption-key-command cannot both be set".to_owned()),
        }
    }

    /// Reads the keys. It blocks, for a command for up to [`COMMAND_TIMEOUT`].
    pub(crate) fn load(&self) -> Result<Keyring, String> {
        let (name, text) = match self {
            Self::None => return Ok(Keyring::default()),
            Self::File(path) => (
                format!("--encryption-key-file {}", path.display()),
                read_file(path),
            ),
            Self::Command(command) => ("--encryption-key-command".to_owned(), run_command(command)),
        };
        text.and_then(|text| parse(&text))
            .map_err(|why| format!("{name}: {why}"))
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    let read = File::open(path).and_then(|file| file.take(TEXT_BYTES_MAX + 1).read_to_end(&mut text));
    read.map(|_| text).map_err(|error| error.to_string())
}

/// Returns the output of `command`. Its standard error is that of this process.
fn run_command(command: &str) -> Result<Vec<u8>, String> {
    let start = || {
        // Unlike a pipe, a socket can be read with a timeout.
        let (output, theirs) = UnixStream::pair()?;
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", command])
            .stdin(Stdio::null())
            .stdout(OwnedFd::from(theirs));
        Ok((shell.process_group(0).spawn()?, output))
    };
    let (mut child, output) =
        start().map_err(|error: std::io::Error| format!("cannot run /bin/sh: {error}"))?;
    let result = collect(&mut child, output);
    if matches!(child.try_wait(), Ok(None)) {
        // Best effort: the error is reported either way.
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        let _ = child.wait();
    }
    result
}

/// Reads `output` until `child` exits. A daemon that the command has started may keep the socket open for longer.
#[expect(
    clippy::disallowed_methods,
    reason = "it waits for another process, off the runtime"
)]
fn collect(child: &mut Child, output: UnixStream) -> Result<Vec<u8>, String> {
    let (began, mut text) = (Instant::now(), Vec::new());
    output.set_nonblocking(true).map_err(|error| error.to_string())?;
    let mut output = output.take(TEXT_BYTES_MAX + 1);
    while began.elapsed() < COMMAND_TIMEOUT {
        let status = child.try_wait().map_err(|error| error.to_string())?;
        // It fails when nothing more has arrived, and keeps what it has read.
        let _ = output.read_to_end(&mut text);
        match status {
            Some(status) if !status.success() => return Err(format!("the command failed ({status})")),
            None if output.limit() > 0 => std::thread::sleep(Duration::from_millis(5)),
            _ => return Ok(text),
        }
    }
    Err(format!("the command did not finish in {COMMAND_TIMEOUT:?}"))
}

/// Parses one base64 key per line, newest first. Empty lines and those that start with `#` are skipped.
fn parse(text: &[u8]) -> Result<Keyring, String> {
    if text.len() as u64 > TEXT_BYTES_MAX {
        return Err(format!("more than {TEXT_BYTES_MAX} bytes of keys"));
    }
    let lines = (1..).zip(text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii));
    let mut lines = lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with(b"#"))
        .peekable();
    let encrypts = lines.next_if(|(_, line)| *line == PLAINTEXT.as_bytes()).is_none();
    let keys = lines.map(|(number, line)| {
        let key = STANDARD.decode(line).ok().and_then(|key| <[u8; KEY_BYTES]>::try_from(key).ok());
        key.ok_or_else(|| {
            format!("line {number} is not {KEY_BYTES} bytes in base64; `head -c {KEY_BYTES} /dev/urandom | base64` prints a key")
        })
    });
    match keys.collect::<Result<Vec<_>, _>>()? {
        keys if keys.is_empty() && encrypts => Err("it has no key".to_owned()),
        keys if keys.len() > KEYS_MAX => Err(format!("more than {KEYS_MAX} keys")),
        keys => Ok(Keyring::new(&keys, encrypts)),
    }
}

/// Checks that `keys` open the member's `database` and the log in `wal`, without modifying a file. Other faults are left
/// to the startup that follows.
pub(crate) fn check_keys(keys: &Keyring, database: &Path, wal: &Path) -> Result<(), Fault> {
    let disk = read_only(ReadOnlyDisk::new(), keys);
    let opened = disk
        .exists(database)
        .then(|| Tables::open(disk.clone(), database, 0).map(drop));
    let faults = [opened.and_then(Result::err), Wal::check_keys(&*disk, wal).err()];
    let missing = faults
        .into_iter()
        .flatten()
        .find(|fault| matches!(fault, Fault::MissingKey { .. }));
    missing.map_or(Ok(()), Err)
}

/// Returns `disk` with `keys`, for a tool that reads a member's files.
pub(crate) fn read_only(disk: ReadOnlyDisk, keys: &Keyring) -> std::sync::Arc<dyn Disk> {
    EncodedDisk::over(disk, Encoding::new(true, keys.clone()))
}

/// Returns what `data_dir` and `wal_dir` hold beside the member's own files, and a conversion therefore leaves as it is.
pub(crate) fn unconverted_copies(data_dir: &Path, wal_dir: Option<&Path>) -> Vec<PathBuf> {
    let with_prefix = |directory: PathBuf, prefix: &'static str| {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        entries.filter(move |entry| entry.file_name().to_string_lossy().starts_with(prefix))
    };
    let copies = with_prefix(data_dir.to_owned(), "member.etcd");
    let copies = copies.chain(with_prefix(data_dir.join("member"), "before-restore-"));
    let in_wal_dir = wal_dir.map(|wal_dir| with_prefix(wal_dir.to_owned(), "wal.etcd"));
    copies
        .chain(in_wal_dir.into_iter().flatten())
        .map(|entry| entry.path())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> String {
        STANDARD.encode([byte; KEY_BYTES])
    }

    #[test]
    fn the_first_key_encrypts_unless_the_first_line_turns_that_off() {
        let keys = parse(format!("# new\r\n{}\r\n\n  {}", key(0), key(1)).as_bytes()).unwrap();
        assert_eq!(keys.active_id().unwrap().to_string(), "66687aadf862bd77");
        assert_eq!(keys.ids().count(), 2);
        let keys = parse(format!("plaintext\n{}\n", key(0)).as_bytes()).unwrap();
        assert_eq!((keys.active_id(), keys.ids().count()), (None, 1));
    }

    #[test]
    fn bad_keys_are_refused_by_line_and_never_quoted() {
        let short = STANDARD.encode([7; 31]);
        for (text, why) in [
            (String::new(), "it has no key"),
            (format!("{}\n{short}", key(1)), "line 2 is not 32 bytes"),
            (format!("{}\nplaintext", key(1)), "line 2 is not 32 bytes"),
            (format!("{}\n", key(1)).repeat(65), "more than 64 keys"),
            ("#".repeat(70_000), "more than 65536 bytes"),
        ] {
            let error = parse(text.as_bytes()).unwrap_err();
            assert!(error.contains(why) && !error.contains(&short), "{error}");
        }
    }

    #[test]
    fn what_an_adoption_or_a_restore_has_set_aside_is_found_in_both_directories() {
        let root = tempfile::tempdir().unwrap();
        let copies = ["d/member.etcd.1", "d/member/before-restore-1-2.db", "w/wal.etcd"]
            .map(|path| root.path().join(path));
        for path in copies.iter().chain([&root.path().join("d/member/snap")]) {
            std::fs::create_dir_all(path).unwrap();
        }
        assert_eq!(
            unconverted_copies(&root.path().join("d"), Some(&root.path().join("w"))),
            copies
        );
    }

    #[test]
    fn a_command_must_succeed_in_time_with_bounded_output() {
        let load = |command: String| KeySource::Command(command).load();
        assert_eq!(
            load(format!("sleep 2 2>&- & echo {}", key(1)))
                .unwrap()
                .ids()
                .count(),
            1
        );
        for (command, why) in [
            (
                format!("echo {}; exit 3", key(1)),
                "the command failed (exit status: 3)",
            ),
            ("sleep 60".to_owned(), "did not finish"),
            ("yes".to_owned(), "more than 65536 bytes"),
        ] {
            let error = load(command).unwrap_err();
            assert!(error.contains(why) && !error.contains(&key(1)), "{error}");
        }
    }
}
