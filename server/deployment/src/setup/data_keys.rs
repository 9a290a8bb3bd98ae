//! Files of data keys. A machine keeps every key that it has ever had, because its data or a copy of it may
//! need any of them.

use kelson_shared::base::{encryption, secret};

/// The file of keys that `kelson init` writes.
pub(crate) const FILE: &str = "data.keys";

/// Checks that a member can read the file `contents`.
pub(crate) fn check(contents: &[u8]) -> anyhow::Result<()> {
    encryption::parse(contents).map(drop).map_err(anyhow::Error::msg)
}

/// Returns the id of the key with which a member encrypts, if it starts with the file `contents`.
pub(crate) fn active_id(contents: &[u8]) -> Option<String> {
    Some(encryption::parse(contents).ok()?.active_id()?.to_string())
}

/// Returns the file `wanted`, followed by the keys of the file `installed` that it lacks.
pub(crate) fn merged(wanted: &[u8], installed: &[u8]) -> Vec<u8> {
    let mut merged = wanted.to_vec();
    let wanted_keys = keys_in(wanted);
    for key in keys_in(installed).into_iter().filter(|key| !wanted_keys.contains(key)) {
        if !merged.ends_with(b"\n") {
            merged.push(b'\n');
        }
        merged.extend(key.bytes().chain(*b"\n"));
    }
    merged
}

/// Whether the file `wanted` lacks the newest key of the file `installed`, as that of an outdated directory
/// does.
pub(crate) fn lacks_newest(wanted: &[u8], installed: &[u8]) -> bool {
    keys_in(installed).first().is_some_and(|newest| !keys_in(wanted).contains(newest))
}

/// Whether the file `other` has put a newer key in front of the newest key of the file `contents`.
pub(super) fn is_superseded_by(contents: &[u8], other: &[u8]) -> bool {
    keys_in(contents).first().is_some_and(|newest| keys_in(other).iter().skip(1).any(|key| key == newest))
}

fn keys_in(contents: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(contents);
    let lines = text.lines().map(|line| secret::bare(line).trim());
    lines.filter(|line| active_id(line.as_bytes()).is_some()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::secrets::new_data_key;

    #[test]
    fn a_machine_keeps_its_keys_and_encrypts_with_the_directorys_first() {
        let [new, old, oldest] = [(); 3].map(|()| new_data_key().unwrap());
        let wanted = format!("# note\n{new}\n{old}");
        let installed = format!("plaintext\n{old}\r\n{oldest}\n");
        let both = merged(wanted.as_bytes(), installed.as_bytes());
        assert_eq!(both, format!("{wanted}\n{oldest}\n").as_bytes());
        assert_eq!(merged(wanted.as_bytes(), &both), both);
        assert_eq!(active_id(&both), active_id(new.as_bytes()));
        assert!(!lacks_newest(wanted.as_bytes(), installed.as_bytes()));
        assert!(lacks_newest(installed.as_bytes(), &both));
    }
}
