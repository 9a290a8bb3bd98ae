//! `--config-file`: translates etcd's YAML format into flag values.
//!
//! Whatever etcd reads from a file has the same meaning here. What etcd drops silently is logged: unknown
//! keys, repeated keys and further documents. Durations may also be written as on the command line; a plain
//! number is in nanoseconds, as in etcd.
//!
//! The case of keys does not matter, and the last value of a repeated key counts. A list is equivalent to a
//! comma-separated value, but the items of `allowed-cn` may contain commas. A null or an empty list selects
//! the default. `listen-client-urls` may be set without `advertise-client-urls`, which then keeps its
//! default.

use std::collections::HashMap;
use std::io::Read;
use std::path::Path;

use super::meaning::{Meaning, meaning};
use super::misplaced::{self, Misplaced};
use super::yaml::{self, Node, Scalar};
use super::{Kind, loggable};
use crate::config::diagnostics::Note;

/// Size of a configuration file, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Flags that make no sense as settings of a file.
const NOT_IN_FILES: [&str; 2] = ["config-file", "version"];

/// Flags for which an empty string is a value, because it changes the member's name or ids. For all others it
/// stands for the default.
const MAY_BE_EMPTY: [&str; 2] = ["name", "initial-cluster-token"];

/// The nested keys of etcd's file in lower case, and the flag that each one sets. Source: `Config` and
/// `securityConfig` in etcd's `server/embed/config.go`.
const NESTED: &[(&str, &str)] = &[
    ("client-transport-security.cert-file", "cert-file"),
    ("client-transport-security.key-file", "key-file"),
    ("client-transport-security.client-cert-file", "client-cert-file"),
    ("client-transport-security.client-key-file", "client-key-file"),
    ("client-transport-security.client-cert-auth", "client-cert-auth"),
    ("client-transport-security.trusted-ca-file", "trusted-ca-file"),
    ("client-transport-security.auto-tls", "auto-tls"),
    ("client-transport-security.allowed-cn", "client-cert-allowed-cn"),
    ("client-transport-security.allowed-hostname", "client-cert-allowed-hostname"),
    ("client-transport-security.skip-client-san-verification", "metrics-skip-client-san-verification"),
    ("peer-transport-security.cert-file", "peer-cert-file"),
    ("peer-transport-security.key-file", "peer-key-file"),
    ("peer-transport-security.client-cert-file", "peer-client-cert-file"),
    ("peer-transport-security.client-key-file", "peer-client-key-file"),
    ("peer-transport-security.client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security.trusted-ca-file", "peer-trusted-ca-file"),
    ("peer-transport-security.auto-tls", "peer-auto-tls"),
    ("peer-transport-security.skip-client-san-verification", "peer-skip-client-san-verification"),
    ("peer-transport-security.allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security.allowed-hostname", "peer-cert-allowed-hostname"),
    // etcd has no key for a revocation list, but its decoder accepts the names of the Go fields.
    ("clienttlsinfo.crlfile", "client-crl-file"),
    ("peertlsinfo.crlfile", "peer-crl-file"),
    ("socket-options.reuse-port", "socket-reuse-port"),
    ("socket-options.reuse-address", "socket-reuse-address"),
    ("discovery-config.token", "discovery-token"),
    ("discovery-config.client.endpoints", "discovery-endpoints"),
    ("discovery-config.client.dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.client.request-timeout", "discovery-request-timeout"),
    ("discovery-config.client.keepalive-time", "discovery-keepalive-time"),
    ("discovery-config.client.keepalive-timeout", "discovery-keepalive-timeout"),
    ("discovery-config.client.secure.cert", "discovery-cert"),
    ("discovery-config.client.secure.key", "discovery-key"),
    ("discovery-config.client.secure.cacert", "discovery-cacert"),
    ("discovery-config.client.secure.insecure-transport", "discovery-insecure-transport"),
    ("discovery-config.client.secure.insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
    ("discovery-config.client.auth.username", "discovery-user"),
    ("discovery-config.client.auth.password", "discovery-password"),
];

/// Why the value of a repeated key has no effect.
pub(super) const REPEATED: &str = "a later key of the file overrides it";

/// One setting of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// As it stands in the file; a section and a key have a dot between them.
    pub key: String,
    /// The flag that it stands for, if there may be one.
    pub flag: Option<String>,
    /// The value as one would write it on the command line.
    pub text: String,
}

/// A setting, and its items if it was written as a list.
pub(super) struct Entry {
    pub(super) setting: Setting,
    pub(super) items: Option<Vec<String>>,
}

/// The settings of a file in its order, and remarks about what was left out.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) entries: Vec<Entry>,
    pub(super) notes: Vec<Note>,
    pub(super) misplaced: Vec<Misplaced>,
}

/// Reads the settings of a file in its order, those without a value left out.
///
/// # Errors
/// What is wrong with the file, for people.
pub fn parse(text: &str) -> Result<Vec<Setting>, String> {
    let entries = Contents::parse(text.as_bytes())?.entries;
    Ok(entries.into_iter().map(|entry| entry.setting).collect())
}

/// Reads the file at `path`.
pub(super) fn read(path: &Path) -> Result<Contents, String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("it is larger than {FILE_BYTES_MAX} bytes"));
    }
    Contents::parse(&bytes)
}

/// What the flag `name` stands for, if a file may set it.
pub(super) fn meaning_in_file(name: &str) -> Option<Meaning> {
    if NOT_IN_FILES.contains(&name) {
        return None;
    }
    meaning(name)
}

/// The remark about a value of the file that is not used.
pub(super) fn overridden(key: &str, value: &str, reason: &'static str) -> Note {
    Note::WithoutEffect { setting: format!("{key}: {value} (configuration file)"), reason }
}

impl Contents {
    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let document = yaml::read(bytes)?;
        let mut contents = Self::default();
        if document.is_followed {
            contents.notes.push(Note::WithoutEffect {
                setting: "everything after the first YAML document (configuration file)".to_owned(),
                reason: "only the first document is read, as in etcd",
            });
        }
        for later in &document.later {
            if let Node::Map(entries) = later {
                let found = entries.iter().flat_map(|(key, node)| misplaced::find(key, node));
                contents.misplaced.extend(found);
            }
        }
        match &document.root {
            Node::Null => {}
            Node::Map(entries) => contents.add_map("", entries)?,
            _ => {
                return Err("it is not a map of settings: write `key: value`, with a plain space".to_owned());
            }
        }
        Ok(contents)
    }

    /// Adds the entries of a map. `prefix` is empty, or the section's key and a dot.
    fn add_map(&mut self, prefix: &str, entries: &[(String, Node)]) -> Result<(), String> {
        // Go's JSON decoder, through which etcd reads the file, ignores the case of keys.
        let paths: Vec<_> =
            entries.iter().map(|(key, _)| format!("{prefix}{key}").to_ascii_lowercase()).collect();
        let last: HashMap<_, _> = paths.iter().enumerate().map(|(at, path)| (path, at)).collect();
        for (at, ((name, node), path)) in entries.iter().zip(&paths).enumerate() {
            let key = format!("{prefix}{name}");
            let flag = match prefix {
                "" => Some(path.as_str()),
                _ => NESTED.iter().find(|(known, _)| known == path).map(|(_, flag)| *flag),
            };
            let meaning = flag.and_then(meaning_in_file);
            let is_below = |known: &str| known.strip_prefix(path).is_some_and(|rest| rest.starts_with('.'));
            match node {
                Node::Null => {}
                _ if last[path] != at => {
                    // The value of an unknown key may be a secret of another program.
                    let value = match (meaning, node) {
                        (Some(meaning), Node::Scalar(scalar)) => loggable(meaning.name(), &scalar.text),
                        _ => "...",
                    };
                    self.notes.push(overridden(&key, value, REPEATED));
                    // A later section replaces this one whole, and so drops keys that it does not repeat.
                    if matches!(node, Node::Map(_)) {
                        self.misplaced.extend(misplaced::find(&key, node));
                    }
                }
                _ if NESTED.iter().any(|(known, _)| is_below(known)) => match node {
                    Node::Map(entries) => self.add_map(&format!("{key}."), entries)?,
                    _ => return Err(format!("{key} is not a map of settings")),
                },
                _ => {
                    if meaning.is_none() {
                        self.misplaced.extend(misplaced::find(&key, node));
                    }
                    self.entries.extend(entry(key, flag, meaning, node)?);
                }
            }
        }
        Ok(())
    }
}

/// The entry for a key and its value; `None` if the value stands for the default.
fn entry(
    key: String,
    flag: Option<&str>,
    meaning: Option<Meaning>,
    node: &Node,
) -> Result<Option<Entry>, String> {
    let kind = meaning.map_or(Kind::Discarded, Meaning::kind);
    let item = |item: &Node| match item {
        Node::Scalar(scalar) => Some(scalar.text.clone()),
        Node::Null => Some(String::new()),
        _ => None,
    };
    let items: Option<Vec<String>> = match node {
        Node::List(items) => items.iter().map(item).collect(),
        _ => None,
    };
    let text = match (node, &items) {
        (Node::Scalar(scalar), _) => typed(scalar, kind),
        (_, Some(items)) => items.join(","),
        _ if kind == Kind::Discarded => String::new(),
        _ => return Err(format!("{key} has neither a value nor a list of values")),
    };
    let is_empty = items.as_ref().map_or(text.is_empty(), Vec::is_empty);
    if is_empty && meaning.is_some_and(|meaning| !MAY_BE_EMPTY.contains(&meaning.name())) {
        return Ok(None);
    }
    let flag = flag.map(str::to_owned);
    Ok(Some(Entry { setting: Setting { key, flag, text }, items }))
}

/// The scalar as one would write it for a flag of this kind. Text stays exactly as it was written.
fn typed(scalar: &Scalar, kind: Kind) -> String {
    let converted = match kind {
        Kind::Bool => scalar.boolean().map(|value| value.to_string()),
        Kind::Int | Kind::Uint | Kind::Uint32 => scalar.integer().map(|number| number.to_string()),
        Kind::Duration => scalar.integer().map(|number| format!("{number}ns")),
        _ => None,
    };
    converted.unwrap_or_else(|| scalar.text.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags_of(text: &str) -> Vec<(String, String)> {
        let settings = parse(text).unwrap();
        let flags = settings
            .into_iter()
            .map(|setting| (setting.flag.unwrap_or_else(|| format!("? {}", setting.key)), setting.text));
        flags.collect()
    }

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        let owned = pairs.iter().map(|(flag, text)| ((*flag).to_owned(), (*text).to_owned()));
        owned.collect()
    }

    #[test]
    fn settings_are_read_as_flags() {
        let text = "
name: 'one'
data-dir:
quota-backend-bytes: 0
pre-vote: false
snapshot-count: 5000
watch-progress-notify-interval: 5000000000
warning-apply-duration: 100ms
log-outputs: [stderr, /var/log/kelson]
client-transport-security:
  cert-file: a.crt
  client-cert-auth: true
  colour: blue
peer-transport-security:
  cert-file: b.crt
  allowed-cn: [x, y]
";
        let expected = pairs(&[
            ("name", "one"),
            ("quota-backend-bytes", "0"),
            ("pre-vote", "false"),
            ("snapshot-count", "5000"),
            ("watch-progress-notify-interval", "5000000000ns"),
            ("warning-apply-duration", "100ms"),
            ("log-outputs", "stderr,/var/log/kelson"),
            ("cert-file", "a.crt"),
            ("client-cert-auth", "true"),
            ("? client-transport-security.colour", "blue"),
            ("peer-cert-file", "b.crt"),
            ("peer-cert-allowed-cn", "x,y"),
        ]);
        assert_eq!(flags_of(text), expected);
    }

    #[test]
    fn json_is_yaml_too() {
        assert_eq!(
            flags_of(r#"{"name": "one", "pre-vote": true}"#),
            pairs(&[("name", "one"), ("pre-vote", "true")])
        );
        assert_eq!(flags_of(""), []);
        assert_eq!(flags_of("# nothing\n"), []);
    }

    #[test]
    fn a_scalar_has_the_type_of_its_setting() {
        for (line, text) in [
            ("name: no", "no"),
            ("name: 007", "007"),
            ("name: ''", ""),
            ("name: 'null'", "null"),
            ("name: !!binary YQ==", "a"),
            ("initial-cluster-token: 1.10", "1.10"),
            ("initial-cluster-token: 12e345", "12e345"),
            ("data-dir: 0x10", "0x10"),
            ("auto-compaction-retention: 8", "8"),
            ("pre-vote: yes", "true"),
            ("pre-vote: Off", "false"),
            ("pre-vote: 'no'", "no"),
            ("pre-vote: !!bool 'n'", "false"),
            ("experimental-initial-corrupt-check: on", "true"),
            ("max-txn-ops: 010", "8"),
            ("max-txn-ops: 08", "8"),
            ("max-txn-ops: +1_000", "1000"),
            ("max-txn-ops: 1.5", "1.5"),
            ("max-txn-ops: .inf", ".inf"),
            ("snapshot-count: 18446744073709551615", "18446744073709551615"),
            ("quota-backend-bytes: 8.589934592e+09", "8589934592"),
            ("grpc-keepalive-timeout: 2e+10", "20000000000ns"),
        ] {
            assert_eq!(parse(line).unwrap()[0].text, text, "{line}");
        }
        assert_eq!(flags_of("name: ~\ncors: ''\nlog-outputs: []\nlisten-peer-urls: \"\"\n"), []);
    }

    #[test]
    fn the_syntax_is_that_of_etcds_parser() {
        let expected = pairs(&[("name", "a"), ("log-outputs", "stderr,stdout")]);
        let plain = "name: a\nlog-outputs: [stderr, stdout]\n";
        for text in [
            "name:\ta\nlog-outputs: [\nstderr,\nstdout,\n]\n",
            "\u{feff}---\r\nName: 'a'#comment\r\nLOG-OUTPUTS:\r\n- stderr\r\n- stdout\r\n...\r\n",
            "name: b\nname: a\nlog-outputs: [stderr, stdout]\n---\n]",
            "<<: [{name: a}, {name: b}]\nlog-outputs: [stderr, stdout]",
            "data-dir: d\ndata-dir:\nname: >-\n  a\nlog-outputs: [stderr, stdout]",
        ] {
            assert_eq!(flags_of(text), expected, "{text}");
        }
        let utf16: Vec<u8> = format!("\u{feff}{plain}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(Contents::parse(&utf16).unwrap().entries[1].setting.text, "stderr,stdout");
    }

    #[test]
    fn every_nested_key_sets_a_flag() {
        for (path, flag) in NESTED {
            let text = path.rsplit('.').fold("x".to_owned(), |inner, key| format!("{{{key}: {inner}}}"));
            assert_eq!(flags_of(&text), pairs(&[(flag, "x")]));
            assert!(meaning_in_file(flag).is_some(), "{flag}");
        }
    }

    #[test]
    fn any_text_gives_settings_or_an_error_that_names_the_cause() {
        use rand::seq::IndexedRandom;
        use rand::{RngExt, SeedableRng};
        let tokens: Vec<_> = "name|<<|socket-options|: |: |- |\n|\n  |[|]|{|}|,|&a |*a|!|!!binary |'|\"|\\|>|%|#|?|\t|---|é|1e9"
            .split('|')
            .collect();
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let mut accepted = 0;
        for _ in 0..20_000 {
            let length = random.random_range(0..12);
            let text: String = (0..length).map(|_| *tokens.choose(&mut random).unwrap()).collect();
            match parse(&text) {
                Ok(_) => accepted += 1,
                Err(error) => assert!(error.len() > "line 1: ".len(), "{text:?}: {error}"),
            }
        }
        assert!(accepted > 1000, "{accepted}");
    }

    /// A file with `length` anchors, each of which is `shape` around the one before.
    fn chain(length: usize, shape: &str) -> String {
        let link =
            |at: usize| format!("x{at}: &a{at} {}\n", shape.replace("PREVIOUS", &format!("*a{}", at - 1)));
        "x0: &a0 {a: b}\n".to_owned() + &(1..length).map(link).collect::<String>()
    }

    #[test]
    fn what_cannot_be_read_is_said() {
        for (text, complaint) in [
            ("- a\n- b\n", "not a map"),
            ("name: {a: b}", "name has neither"),
            ("name: [[a]]", "name has neither"),
            ("client-transport-security: yes please", "not a map"),
            ("socket-options: [a]", "not a map"),
            ("[1]: a", "line 1: a key is not a string"),
            ("\nname: 'a", "line 2"),
            ("a:\n\tb: c", "not tabs"),
            ("name: *a", "unknown anchor"),
            ("x: &a [*a]", "unknown anchor"),
            ("<<: a", "needs a map"),
            ("name: a\u{1}", "byte 7"),
            (&format!("x: {}", "[".repeat(100_000)), "nested too deeply"),
            (&chain(100, "[PREVIOUS]"), "expand too far"),
            (&chain(40, "[PREVIOUS, PREVIOUS]"), "expand too far"),
            (&chain(40, "{<<: [PREVIOUS, PREVIOUS]}"), "expand too far"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(complaint), "{text}: {error}");
        }
    }
}
