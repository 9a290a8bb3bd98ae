//! Encryption at rest, as the server and the offline tools set it up: reads the keys, and checks them against
//! a data directory. No message quotes a key.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::disk::{Disk, EncodedDisk};
use kelson_storage::encoding::{Encoding, KEY_BYTES, KEYS_MAX, Keyring};
use kelson_storage::error::Fault;
use kelson_storage::tables::Tables;
use kelson_storage::wal::Wal;

use super::{key_command, secret};

/// The flags that supply keys, without their dashes.
pub const KEY_FLAGS: [&str; 2] = ["encryption-key-file", "encryption-key-command"];

/// The first line that turns encryption off, while the keys after it still decrypt.
const PLAINTEXT: &str = "plaintext";

/// Most bytes of a key file, or of a key command's output.
const TEXT_BYTES_MAX: u64 = 64 * 1024;

/// Where the keys come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum KeySource {
    /// There are no keys.
    #[default]
    None,
    File(PathBuf),
    /// A command line for `/bin/sh`.
    Command(String),
}

impl KeySource {
    /// Returns the source that the [`KEY_FLAGS`] name. `flag` returns the value of one, or an empty text.
    pub fn of<T: AsRef<str>>(flag: impl Fn(&str) -> T) -> Result<Self, String> {
        match KEY_FLAGS.map(flag).each_ref().map(AsRef::as_ref) {
            ["", ""] => Ok(Self::None),
            [path, ""] => Ok(Self::File(path.into())),
            ["", command] => Ok(Self::Command(command.to_owned())),
            _ => Err("--encryption-key-file and --encryption-key-command cannot both be set".to_owned()),
        }
    }

    /// Reads the keys. It blocks, for as long as a command runs.
    pub fn load(&self) -> Result<Keyring, String> {
        match self {
            Self::None => Ok(Keyring::default()),
            Self::File(path) => {
                let text = secret::read(KEY_FLAGS[0], path, TEXT_BYTES_MAX)?;
                parse(&text).map_err(|why| secret::unusable(KEY_FLAGS[0], path, &why))
            }
            // The shell would quote it in its message.
            Self::Command(command)
                if command.lines().find(|line| is_content(line)).is_some_and(secret::is_key) =>
            {
                Err("--encryption-key-command takes a command that prints the key, not the key itself"
                    .to_owned())
            }
            Self::Command(command) => key_command::run(command, TEXT_BYTES_MAX)
                .and_then(|output| parse(&secret::contents(&output, TEXT_BYTES_MAX)?))
                .map_err(|why| format!("cannot use --encryption-key-command: {why}")),
        }
    }
}

/// Whether `line` of a key file should be a key.
fn is_content(line: &str) -> bool {
    let line = secret::bare(line).trim();
    !line.is_empty() && !line.starts_with('#') && line != PLAINTEXT
}

/// Parses one base64 key per line, newest first. Empty lines and those that start with `#` are skipped.
pub fn parse(text: &[u8]) -> Result<Keyring, String> {
    // A rotation puts a new line before the first, with its byte order mark.
    let lines = text
        .split(|byte| *byte == b'\n')
        .map(|line| line.strip_prefix(secret::BOM.as_bytes()).unwrap_or(line));
    let lines = (1..).zip(lines.map(<[u8]>::trim_ascii));
    let mut lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with(b"#")).peekable();
    let encrypts = lines.next_if(|(_, line)| *line == PLAINTEXT.as_bytes()).is_none();
    let keys = lines.map(|(number, line)| {
        let key = STANDARD.decode(line).ok().and_then(|key| <[u8; KEY_BYTES]>::try_from(key).ok());
        key.ok_or_else(|| format!("line {number} {}", mistake(line)))
    });
    match keys.collect::<Result<Vec<_>, _>>()? {
        keys if keys.is_empty() && encrypts => Err("it has no key".to_owned()),
        keys if keys.len() > KEYS_MAX => Err(format!("more than {KEYS_MAX} keys")),
        keys => Ok(Keyring::new(&keys, encrypts)),
    }
}

/// Says why `line` is no key.
fn mistake(line: &[u8]) -> String {
    let word = line.split(|byte| *byte == b'#').next().unwrap_or_default().trim_ascii();
    if word.len() >= KEY_BYTES && word.iter().all(u8::is_ascii_hexdigit) {
        "is in hex, and must be in base64; `xxd -r -p | base64` converts it".to_owned()
    } else if word.len() < line.len() && word.is_ascii() {
        "ends with a comment; put that on a line of its own".to_owned()
    } else {
        format!(
            "is not {KEY_BYTES} bytes in base64; `head -c {KEY_BYTES} /dev/urandom | base64` prints a key"
        )
    }
}

/// Checks that `keys` open the member's `database` and the log in `wal`, without modifying a file. Other
/// faults are left to the startup that follows.
pub fn check_keys(keys: &Keyring, database: &Path, wal: &Path) -> Result<(), Fault> {
    let disk = read_only(ReadOnlyDisk::new(), keys);
    if disk.exists(database)
        && let Err(fault @ Fault::MissingKey { .. }) = Tables::open(disk.clone(), database, 0)
    {
        return Err(fault);
    }
    match Wal::check_keys(&*disk, wal) {
        Err(fault @ Fault::MissingKey { .. }) => Err(fault),
        _ => Ok(()),
    }
}

/// Returns `disk` with `keys`, for a tool that reads a member's files.
pub fn read_only(disk: ReadOnlyDisk, keys: &Keyring) -> std::sync::Arc<dyn Disk> {
    EncodedDisk::over(disk, Encoding::new(true, keys.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> String {
        STANDARD.encode([byte; KEY_BYTES])
    }

    /// Loads `text` from a file and from a command, which must agree.
    fn load(text: &str) -> Result<Keyring, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let from_command = KeySource::Command(format!("cat {}", file.path().display())).load();
        let from_file = KeySource::File(file.path().into()).load();
        assert_eq!(from_command.is_ok(), from_file.is_ok());
        from_file
    }

    #[test]
    fn the_first_key_encrypts_unless_the_first_line_turns_that_off() {
        let keys = load(&format!("\u{feff}# new\r\n{}\r\n\n\u{feff}{}", key(0), key(1))).unwrap();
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
            ("0f".repeat(30) + "\n0f0f", "line 1 is in hex"),
            (format!("{} # März", key(1)), "line 1 ends with a comment"),
            (format!("{}\n", key(1)).repeat(65), "more than 64 keys"),
            ("#".repeat(70_000), "more than 65536 bytes"),
        ] {
            let error = load(&text).unwrap_err();
            assert!(error.contains(why) && !error.contains(&short), "{error}");
        }
    }
}
