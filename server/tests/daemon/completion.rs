//! `kelson completion`, in the real shells.

use kelson_launcher::{command, outcome, skip};

use crate::KELSON;

/// The words up to the cursor, one completion that must be offered, and one that must not.
const CASES: [(&str, &str, &str); 11] = [
    ("kelson d", "doctor", "get"),
    ("kelson --quota-b", "--quota-backend-bytes", "--name"),
    ("kelson certs re", "renew", "reset-root-password"),
    ("kelson --endpoints a:1 get key --pr", "--prefix", "--prev-kv"),
    ("kelson snapshot restore f --re", "--replace", "--rev"),
    ("kelson m", "move-leader", "remove"),
    ("kelson member re", "remove", "reset-root-password"),
    ("kelson endpoint status --c", "--cluster", "--consistency"),
    ("kelson completion z", "zsh", "bash"),
    ("kelson cluster p", "pull", "push"),
    ("kelson get key --write-out j", "json", "simple"),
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

/// bash calls the function with the program, the word at the cursor and the word before it.
const BASH: &str = r#"eval "$("$KELSON" completion bash)"; read -ra COMP_WORDS <<< "$LINE."
    COMP_CWORD=$((${#COMP_WORDS[@]} - 1)); COMP_WORDS[COMP_CWORD]=${COMP_WORDS[COMP_CWORD]%.}
    _kelson kelson "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD-1]}"; printf '%s\n' "${COMPREPLY[@]}""#;

#[test]
fn bash_completes_commands_and_flags() {
    check("bash", BASH);
}

/// bash offers files if the function offers nothing.
#[test]
fn bash_completes_an_empty_operand_with_files() {
    let mut bash = command("bash");
    bash.args(["-c", BASH]).env("KELSON", KELSON).env("LINE", "kelson snapshot restore ");
    assert_eq!(outcome(&mut bash).expect("the script works").trim(), "");
}

/// zsh completes only in its line editor, so the script types the line into a pseudo-terminal. It records the
/// matches of each call of `compadd` that adds any.
#[test]
fn zsh_completes_commands_and_flags() {
    let script = r#"export MATCHES=$(mktemp) SETUP='autoload -U compinit; compinit -D -u; source <($KELSON completion zsh)
        compadd() {
            local -a matches
            [[ ${@[1,(i)(-|--)]} == *-[OAD]\ * ]] || builtin compadd -O matches "$@"
            print -rl -- $matches >> $MATCHES; builtin compadd "$@"
        }
        quit() { kill -KILL $$ }; comppostfuncs=(quit)'
        zmodload zsh/zpty; zpty shell zsh -f -i
        zpty -w shell 'eval $SETUP; print SET""UP-DONE'; zpty -r shell output '*SETUP-DONE*'
        zpty -w -n shell $LINE$'\t'; zpty -r shell > /dev/null
        cat $MATCHES; rm $MATCHES"#;
    check("zsh", script);
}

#[test]
fn fish_completes_commands_and_flags() {
    check("fish", "function kelson; end; $KELSON completion fish | source; complete -C $LINE");
}
