//! Suggests the command that an unknown word probably means.
//!
//! Spelling alone is a poor guide, because commands that do the opposite are often spelled alike: `set` and
//! `get`, `store` and `restore`, `undelete` and `delete`. So the words that users know from other stores are
//! looked up by meaning first, and a misspelling must begin like the command that it suggests.

use kelson_shared::config::flags::suggest;

use super::command::Command;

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
/// candidates.
pub fn commands_for(group: &Command, word: &str) -> Vec<&'static str> {
    let word = word.to_ascii_lowercase();
    let within_group = |name: &'static str| match group.name {
        "" => Some(name),
        group_name => name.strip_prefix(group_name)?.strip_prefix(' '),
    };
    let mut synonyms = SYNONYMS.iter().filter(|(words, _)| words.contains(&word.as_str()));
    if let Some(name) = synonyms.find_map(|(_, name)| within_group(name)) {
        return vec![name];
    }
    // The user may have left out the group, as in `kelson save`.
    let nested = group.subcommands().iter().flat_map(Command::subcommands);
    let namesakes = nested.filter(|command| command.word() == word);
    let namesakes: Vec<_> = namesakes.filter_map(|command| within_group(command.name)).collect();
    if !namesakes.is_empty() {
        return namesakes;
    }
    let names = group.subcommands().iter().map(Command::word);
    let names: Vec<_> = names.filter(|name| begins_alike(&word, name)).collect();
    suggest::closest(&word, &names).into_iter().collect()
}

/// Whether both words have the same first letter, or the same first two letters in the opposite order.
fn begins_alike(one: &str, other: &str) -> bool {
    match (one.as_bytes(), other.as_bytes()) {
        ([a, ..], [b, ..]) if a == b => true,
        ([a, b, ..], [c, d, ..]) => (a, b) == (d, c),
        _ => false,
    }
}
