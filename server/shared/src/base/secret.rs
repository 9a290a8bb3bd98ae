//! Reads files with keys and passwords as people save them. No message quotes a secret.

use std::io::Read;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_storage::encoding::KEY_BYTES;

/// The byte order mark, with which editors on Windows begin a file.
pub const BOM: &str = "\u{feff}";

/// Returns the contents of `path`, which the flag called `flag` names, as [`contents`] does. Errors name
/// both.
pub fn read(flag: &str, path: &Path, bytes_max: u64) -> Result<Vec<u8>, String> {
    check_path(flag, &path.to_string_lossy())?;
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes));
    let read = read.map_err(|error| error.to_string()).and_then(|_| contents(&bytes, bytes_max));
    read.map_err(|why| unusable(flag, path, &why))
}

/// Returns the message for the file `path` of `flag`, which cannot be used.
pub fn unusable(flag: &str, path: &Path, why: &str) -> String {
    format!("cannot use --{flag} {}: {why}", path.display())
}

/// Returns `bytes` without a byte order mark. It refuses more than `bytes_max`, and UTF-16.
pub fn contents(bytes: &[u8], bytes_max: u64) -> Result<Vec<u8>, String> {
    match bytes {
        _ if bytes.len() as u64 > bytes_max => Err(format!("it has more than {bytes_max} bytes")),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Err("it is in UTF-16; save it as UTF-8".to_owned()),
        _ => Ok(bytes.strip_prefix(BOM.as_bytes()).unwrap_or(bytes).to_vec()),
    }
}

/// Returns a password without what a file adds to it: a byte order mark and final line breaks.
pub fn bare(text: &str) -> &str {
    text.strip_prefix(BOM).unwrap_or(text).trim_end_matches(['\r', '\n'])
}

/// Fails if `flag` takes the path of a key or a password, and `value` names no file and may be that secret
/// itself.
pub fn check_path(flag: &str, value: &str) -> Result<(), String> {
    let secret = match flag.strip_suffix("-file").unwrap_or(flag) {
        "auth-root-password" if !value.is_empty() => "password",
        "auth-token" => {
            let key = value.split(',').find_map(|option| option.strip_prefix("priv-key="));
            return check_path("auth-token's priv-key", key.unwrap_or_default());
        }
        name if (name.ends_with("key") || name == "identity") && value.lines().any(is_key) => "key",
        _ => return Ok(()),
    };
    match Path::new(value).symlink_metadata() {
        Ok(_) => Ok(()),
        Err(error) => Err(format!(
            "--{flag} takes the name of a file, not the {secret} itself, and cannot be opened: {error}"
        )),
    }
}

/// Whether `line` is a key of encryption at rest, or is part of a private key of age or in PEM.
pub fn is_key(line: &str) -> bool {
    let word = bare(line).split_whitespace().next().unwrap_or_default().as_bytes();
    let is_base64 = STANDARD.decode(word).is_ok_and(|key| key.len() == KEY_BYTES);
    let is_hex = word.len() == 2 * KEY_BYTES && word.iter().all(u8::is_ascii_hexdigit);
    // The last is how PEM begins in base64, as in a Secret of Kubernetes.
    is_base64
        || is_hex
        || ["AGE-SECRET-KEY-", "PRIVATE KEY-----", "LS0tLS1CRUdJTi"].iter().any(|mark| line.contains(mark))
}
