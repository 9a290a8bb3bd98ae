//! Suggests the command that an unknown word probably means.
//!
//! Spelling alone is a poor guide, because commands that do the opposite are often spelled alike: `set` and
//! `get`, `store` and `restore`, `undelete` and `delete`. So the words that users know from other stores are
//! looked up by meaning first, and a misspelling must begin like the command that it suggests.

use clap::Command;
use kelson_shared::config::flags::suggest;

/// Words from other programs, and the full name of the command that does their job.
const SYNONYMS: &[(&[&str], &str)] = &[
    (&["set", "write", "create", "mk", "update", "insert"], "put"),
    (&["read", "ls", "list", "keys", "range", "scan"], "get"),
    (&["delete", "remove", "rm", "rmdir", "unset"], "del"),
    (&["backup", "dump", "store", "create"], "snapshot save"),
    (&["restore", "load"], "snapshot restore"),
    (&["undelete", "undo"], "archive undo"),
    (&["health", "cluster-health", "ping"], "endpoint health"),
    (&["members", "peers"], "member list"),
    (&["rm", "delete"], "member remove"),
    (&["move"], "member update"),
    (&["renew"], "lease keep-alive"),
    (&["leader"], "move-leader"),
    (&["defragment", "vacuum"], "defrag"),
];

/// Returns what to type instead of `word`, which is not a command of `group`. There can be several
/// candidates. `path` has the words that name the group.
pub fn commands_for(group: &Command, path: &[String], word: &str) -> Vec<String> {
    let word = word.to_ascii_lowercase();
    let prefix: String = path.iter().map(|name| format!("{name} ")).collect();
    let mut synonyms = SYNONYMS.iter().filter(|(words, _)| words.contains(&word.as_str()));
    if let Some(name) = synonyms.find_map(|(_, name)| name.strip_prefix(&prefix)) {
        return vec![name.to_owned()];
    }
    // The user may have left out the group, as in `kelson save`.
    let parents = group.get_subcommands().filter(|inner| inner.find_subcommand(&word).is_some());
    let namesakes: Vec<_> = parents.map(|inner| format!("{} {word}", inner.get_name())).collect();
    if !namesakes.is_empty() {
        return namesakes;
    }
    let names = group
        .get_subcommands()
        .flat_map(|command| [command.get_name()].into_iter().chain(command.get_all_aliases()));
    let names: Vec<_> = names.filter(|name| begins_alike(&word, name)).collect();
    suggest::closest(&word, &names).map(str::to_owned).into_iter().collect()
}

/// Whether both words have the same first letter, or the same first two letters in the opposite order.
fn begins_alike(one: &str, other: &str) -> bool {
    match (one.as_bytes(), other.as_bytes()) {
        ([a, ..], [b, ..]) if a == b => true,
        ([a, b, ..], [c, d, ..]) => (a, b) == (d, c),
        _ => false,
    }
}
