//! `kelson completion`, in the real shells.

use kelson_launcher::{command, outcome, skip};

use crate::KELSON;

/// The words up to the cursor, one completion that must be offered, and one that must not.
const CASES: [(&str, &str, &str); 9] = [
    ("kelson d", "doctor", "get"),
    ("kelson --quota-b", "--quota-backend-bytes", "--name"),
    ("kelson certs re", "renew", "reset-root-password"),
    ("kelson --endpoints a:1 get key --pr", "--prefix", "--prev-kv"),
    ("kelson snapshot restore f --re", "--replace", "--rev"),
    ("kelson m", "move-leader", "remove"),
    ("kelson member re", "remove", "reset-root-password"),
    ("kelson endpoint status --c", "--cluster", "--consistency"),
    ("kelson completion z", "zsh", "bash"),
];

/// Runs `script` in `shell` for each case. It has the program in `$KELSON` and the words in `$LINE`, and
/// prints the completions.
fn check(shell: &str, script: &str) {
    if command(shell).arg("--version").output().is_err() {
        return skip(shell);
    }
    for (line, offered, not_offered) in CASES {
        let printed = outcome(command(shell).args(["-c", script]).env("KELSON", KELSON).env("LINE", line));
        let printed = printed.expect("the script works");
        let words: Vec<_> = printed.lines().filter_map(|line| line.split(['\t', ':']).next()).collect();
        assert!(words.contains(&offered) && !words.contains(&not_offered), "{shell}: {line}: {printed}");
    }
}

#[test]
fn bash_completes_commands_and_flags() {
    let script = r#"eval "$("$KELSON" completion bash)"; COMP_WORDS=($LINE); COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
        _kelson; printf '%s\n' "${COMPREPLY[@]}""#;
    check("bash", script);
}

/// zsh completes only in its line editor, so functions stand in for those of its completion system.
#[test]
fn zsh_completes_commands_and_flags() {
    let script = r#"compdef() {}; compset() { false }; _describe() { print -rl -- ${(M)${(P)2}:#$PREFIX*} }
        eval "$("$KELSON" completion zsh)"; words=(${=LINE}); CURRENT=$#words; PREFIX=$words[-1]; _kelson"#;
    check("zsh", script);
}

#[test]
fn fish_completes_commands_and_flags() {
    check("fish", "function kelson; end; $KELSON completion fish | source; complete -C $LINE");
}
