//! The output of `kelson help flags` and `--version`.

use std::fmt::Write;

use crate::base::version::{KELSON_BUILD, KELSON_COMMIT, KELSON_VERSION, SERVER_VERSION};
use crate::config::flags::{self, Support};

/// The beginning of [`usage`].
const HEAD: &str = "Usage:

  kelson [flags]
    Start a member.

  kelson COMMAND [flags]
    Run a command.

  kelson help [COMMAND]
    List the commands, or show the help of one.
";

const ABOUT_VARIABLES: &str = "\nEvery flag below can be set as an environment variable: ETCD_ and its name in upper case, with _ for -.\n";

/// What `kelson help flags` prints: the served flags. Tolerated ones are in the compatibility notes.
pub fn usage() -> String {
    let mut text = [HEAD, ABOUT_VARIABLES].concat();
    for (group, flags) in flags::TABLE {
        let mut heading = Some(group);
        for flag in flags.iter().filter(|flag| !flag.usage.is_empty()) {
            if let Some(group) = heading.take() {
                write!(text, "\n{group}:\n").expect("a String takes everything");
            }
            write!(text, "  --{} '{}'\n    {}", flag.name, flag.default, flag.usage)
                .expect("a String takes everything");
            if let Support::WithoutEffect(reason) = flag.standing {
                write!(text, " No effect: {reason}.").expect("a String takes everything");
            }
            text.push('\n');
        }
    }
    text
}

/// What `--version` prints: etcd's four lines, then Kelson's version and commit. Scripts read the third word
/// of the first line.
pub fn version() -> String {
    let os = std::env::consts::OS;
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {SERVER_VERSION}\nGit SHA: kelson-{KELSON_VERSION}\nGo Version: none (Rust, {KELSON_BUILD})\n\
         Go OS/Arch: {os}/{architecture}\nKelson Version: {KELSON_VERSION}\nKelson Commit: {KELSON_COMMIT}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_the_third_word() {
        let version = version();
        assert_eq!(version.split_whitespace().nth(2), Some(SERVER_VERSION));
    }

    #[test]
    fn usage_names_the_flags_everybody_sets() {
        let usage = usage();
        for flag in ["--name 'default'", "--listen-client-urls", "--initial-cluster-token", "--log-level"] {
            assert!(usage.contains(flag), "{flag}");
        }
    }
}
