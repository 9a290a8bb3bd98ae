//! Reads the files of a systemd unit, for the settings that `systemctl show` does not print as they are
//! written.

use std::fs;
use std::path::{Path, PathBuf};

use super::paths;
use super::unit::Unit;
use crate::drop_ins::UNITS;

/// Returns the text of the unit `unit`, followed by that of its drop-ins.
pub(super) fn text_of(unit: &Unit) -> String {
    let listed = [unit.property("FragmentPath"), unit.property("DropInPaths")].join(" ");
    let mut files: Vec<_> = listed.split_whitespace().map(PathBuf::from).collect();
    if files.is_empty() {
        files.push(Path::new(UNITS).join(format!("{}.service", unit.name)));
        files.extend(paths::entries(&unit.drop_in("")));
    }
    let texts = files.iter().filter_map(|path| fs::read_to_string(path).ok());
    texts.collect::<Vec<_>>().join("\n")
}

/// Returns the names and the values of the settings in `text` that are in the section `section`.
pub(super) fn settings_in(text: &str, section: &str) -> Vec<(String, String)> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let text = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
    let mut is_in_section = false;
    let mut settings = Vec::new();
    for line in text.lines() {
        if let Some(name) = line.strip_prefix('[') {
            is_in_section = name.strip_suffix(']') == Some(section);
        } else if let (true, Some((name, value))) = (is_in_section, line.split_once('=')) {
            settings.push((name.trim().to_owned(), value.trim().to_owned()));
        }
    }
    settings
}

/// Expands the specifiers in `value` that stand for parts of the unit's `name`.
pub(super) fn expand(value: &str, name: &str) -> String {
    let (prefix, instance) = name.split_once('@').unwrap_or((name, ""));
    let full_name = format!("{name}.service");
    let meanings = [
        ("%n", &*full_name),
        ("%N", name),
        ("%p", prefix),
        ("%P", prefix),
        ("%i", instance),
        ("%I", instance),
    ];
    let expand_part = |part: &str| {
        meanings.iter().fold(part.to_owned(), |part, (specifier, meaning)| part.replace(specifier, meaning))
    };
    value.split("%%").map(expand_part).collect::<Vec<_>>().join("%%")
}
