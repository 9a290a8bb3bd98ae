//! Every flag of etcd 3.7 and Kelson's own, as data: its type, its default and its level of [`Support`].
//!
//! `table.rs` is the only list of flags. [`parse`] splits the command line, [`go_value`] and `quantity` parse
//! values, [`mod@file`] reads the YAML file, and [`merge`] combines the sources. `--help` ([`usage`]) and the
//! flag reference in `docs/flags.md` are generated from the table. [`suggest`] corrects mistyped names.
//! `releases` knows which release of etcd accepts which flag. `misplaced` finds the file's keys that would
//! restrict access in another section.

pub mod file;
pub mod go_value;
mod meaning;
pub mod merge;
mod misplaced;
pub mod parse;
pub mod quantity;
#[cfg(test)]
mod reference;
pub mod releases;
pub mod suggest;
mod table;
pub mod usage;
pub mod yaml;

pub use table::TABLE;

use self::go_value::GoDuration;
use self::parse::Arity;
use self::quantity::expected;
use super::feature_gates::FeatureGates;
use super::urls::Url;
use crate::base::{list, secret};

/// The flags of [`Kind::Text`] whose values are lists, and that are not split by the parser of URLs or of
/// recipients.
const TEXT_LISTS: [&str; 11] = [
    "auth-token",
    "cipher-suites",
    "client-cert-allowed-hostname",
    "cors",
    "discovery-endpoints",
    "host-whitelist",
    "initial-cluster",
    "log-outputs",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "quota-prefix-bytes",
];

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Go's `flag.Bool`.
    Bool,
    /// A signed 64-bit integer.
    Int,
    /// An unsigned 64-bit integer.
    Uint,
    /// An unsigned 32-bit integer.
    Uint32,
    /// A Go duration.
    Duration,
    /// Any text.
    Text,
    /// A list of URLs; sorted, each once.
    Urls,
    /// A list of URLs that may be empty.
    UrlsOrNone,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// `Name=true,...`.
    Gates,
    /// Whatever follows is discarded.
    Discarded,
}

/// What happens when a flag has a value other than its default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The flag takes effect.
    Served,
    /// The flag is accepted without effect; the text explains why that is harmless, and is logged.
    WithoutEffect(&'static str),
    /// Startup fails, because ignoring the flag would be unsafe.
    NotServed,
}

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// Without dashes.
    pub name: &'static str,
    /// Type of the value.
    pub kind: Kind,
    /// The default, as one would write it.
    pub default: &'static str,
    /// How the flag is supported.
    pub standing: Support,
    /// The description in `--help`; empty for flags that are not listed there.
    pub usage: &'static str,
}

impl Flag {
    /// Whether it needs a value.
    pub fn arity(&self) -> Arity {
        match self.kind {
            // etcd's discarded flags are switches that put up with any attached value.
            Kind::Bool | Kind::Discarded => Arity::Boolean,
            _ => Arity::Valued,
        }
    }

    /// Reads a value; the error is the cause that Go's or etcd's flag type names, and an example. A flag
    /// whose name ends in `-bytes` takes a unit.
    pub fn read(&self, text: &str) -> Result<Value, String> {
        let is_list = self.kind == Kind::Gates || TEXT_LISTS.contains(&self.name);
        let text = &*if is_list { list::with_commas(text) } else { text.into() };
        let is_size = self.name.ends_with("-bytes");
        Ok(match self.kind {
            Kind::Bool => Value::Bool(quantity::boolean(text)?),
            Kind::Int if is_size => Value::Int(quantity::signed_size(text)?),
            Kind::Int => Value::Int(quantity::integer(text)?),
            Kind::Uint => Value::Uint(match self.name {
                "heartbeat-interval" | "election-timeout" => quantity::ticks(text, "ms")?,
                "auth-token-ttl" => quantity::ticks(text, "s")?,
                "bootstrap-defrag-threshold-megabytes" => quantity::mebibytes(text)?,
                _ if is_size => quantity::size(text)?,
                _ => quantity::unsigned(text)?,
            }),
            Kind::Uint32 => {
                let number =
                    go_value::parse_uint32(text).map_err(expected("a whole number, such as 1000"))?;
                Value::Uint(number.into())
            }
            Kind::Duration => Value::Duration(quantity::duration(text)?),
            Kind::UrlsOrNone if text.is_empty() => Value::Urls(Vec::new()),
            // As in etcd, an empty value stands for the default.
            Kind::Urls if text.is_empty() => Value::Urls(Url::parse_list(self.default)?),
            Kind::Urls | Kind::UrlsOrNone => {
                Value::Urls(Url::parse_list(text).map_err(expected("a URL such as http://127.0.0.1:2379"))?)
            }
            Kind::OneOf(words) if !words.contains(&text) => {
                return Err(format!("invalid value; expected one of {}", words.join(", ")));
            }
            Kind::Gates => Value::Gates(
                FeatureGates::parse(text).map_err(expected("gates such as LeaseCheckpoint=true"))?,
            ),
            Kind::Text | Kind::OneOf(_) | Kind::Discarded => Value::Text(text.to_owned()),
        })
    }

    /// The default as a value.
    pub fn default_value(&self) -> Value {
        self.read(self.default).expect("a test reads every default of the table")
    }
}

/// The value of a flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Of [`Kind::Bool`].
    Bool(bool),
    /// Of [`Kind::Int`].
    Int(i64),
    /// Of [`Kind::Uint`] and [`Kind::Uint32`].
    Uint(u64),
    /// Of [`Kind::Duration`].
    Duration(GoDuration),
    /// Of [`Kind::Text`], [`Kind::OneOf`] and [`Kind::Discarded`].
    Text(String),
    /// Of [`Kind::Urls`] and [`Kind::UrlsOrNone`].
    Urls(Vec<Url>),
    /// Of [`Kind::Gates`].
    Gates(FeatureGates),
}

/// The flag of that name.
pub fn find(name: &str) -> Option<&'static Flag> {
    TABLE.iter().flat_map(|(_, flags)| flags.iter()).find(|flag| flag.name == name)
}

/// Whether `name` is a flag that etcd does not have, and would refuse.
pub fn is_only_kelsons(name: &str) -> bool {
    table::KELSON_ONLY.contains(&name)
}

/// All flags, in the order of the table.
pub fn all() -> impl Iterator<Item = &'static Flag> {
    TABLE.iter().flat_map(|(_, flags)| flags.iter())
}

/// The present name of a flag of etcd 3.5 and 3.6 that lost its `experimental-` prefix.
pub fn renamed(former: &str) -> Option<&'static Flag> {
    let name = former.strip_prefix("experimental-")?;
    FORMER_NAMES.contains(&name).then(|| find(name)).flatten()
}

/// Flags whose values are credentials.
const SECRETS: [&str; 4] =
    ["discovery-password", "discovery-token", "discovery-user", "encryption-key-command"];

/// The value of the flag `name` as it may be logged.
fn loggable<'a>(name: &str, value: &'a str) -> &'a str {
    if SECRETS.contains(&name) || secret::check_path(name, value).is_err() { "<redacted>" } else { value }
}

/// A command line as it may be logged: without the values of flags that are credentials.
pub fn redacted(arguments: &[String]) -> Vec<String> {
    let mut previous = "";
    let mut redacted = Vec::new();
    for argument in arguments {
        let value =
            loggable(previous.strip_prefix('-').unwrap_or_default().trim_start_matches('-'), argument);
        redacted.push(match value.split_once('=') {
            Some((flag, value)) => format!("{flag}={}", loggable(flag.trim_start_matches('-'), value)),
            None => value.to_owned(),
        });
        previous = argument;
    }
    redacted
}

/// Flags that were `--experimental-<name>` before etcd 3.7.
const FORMER_NAMES: &[&str] = &[
    "bootstrap-defrag-threshold-megabytes",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "distributed-tracing-address",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name",
    "downgrade-check-time",
    "enable-distributed-tracing",
    "max-learners",
    "memory-mlock",
    "peer-skip-client-san-verification",
    "snapshot-catchup-entries",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_default_is_readable_and_every_name_is_there_once() {
        let mut names = BTreeSet::new();
        for flag in all() {
            flag.read(flag.default).unwrap_or_else(|cause| panic!("{}: {cause}", flag.name));
            assert!(names.insert(flag.name), "{} twice", flag.name);
        }
        assert!(FORMER_NAMES.iter().all(|name| find(name).is_some()));
    }

    #[test]
    fn every_size_and_duration_takes_a_unit_and_every_error_has_an_example() {
        for flag in all() {
            if flag.name.ends_with("-bytes") && flag.kind != Kind::Text {
                assert_eq!(flag.read("2KiB"), Ok(flag.read("2048").unwrap()), "{}", flag.name);
            }
            if flag.kind == Kind::Duration {
                assert_eq!(flag.read("1d"), Ok(flag.read("24h").unwrap()), "{}", flag.name);
            }
            if let Err(error) = flag.read("?") {
                let example = error.split_once("; expected ").expect(flag.name).1;
                let is_valid = |word: &str| flag.read(word.trim_end_matches(',')).is_ok();
                assert!(example.split(' ').any(is_valid), "{}: {error}", flag.name);
            }
        }
    }

    #[test]
    fn former_names_lead_to_present_flags() {
        let found = |name| renamed(name).map(|flag| flag.name);
        assert_eq!(
            found("experimental-watch-progress-notify-interval"),
            Some("watch-progress-notify-interval")
        );
        assert_eq!(found("experimental-name"), None);
        assert_eq!(found("watch-progress-notify-interval"), None);
    }

    #[test]
    fn the_help_marks_exactly_the_flags_that_only_kelson_has() {
        assert!(table::KELSON_ONLY.iter().all(|name| find(name).is_some()));
        for flag in all() {
            assert_eq!(is_only_kelsons(flag.name), flag.usage.contains("Kelson only"), "{}", flag.name);
        }
    }

    #[test]
    fn served_flags_explain_themselves() {
        for flag in all().filter(|flag| flag.standing == Support::Served) {
            assert!(!flag.usage.is_empty(), "{}", flag.name);
        }
    }

    #[test]
    fn a_list_takes_line_breaks_and_an_empty_url_flag_is_its_default() {
        let read = |name: &str, text: &str| find(name).unwrap().read(text).unwrap();
        for name in TEXT_LISTS {
            assert_eq!(read(name, "a\nb,\n"), Value::Text("a,b".to_owned()), "{name}");
        }
        for flag in all().filter(|flag| flag.kind == Kind::Urls) {
            assert_eq!(read(flag.name, ""), flag.default_value());
            assert_eq!(read(flag.name, "http://a:1\nhttp://b:1\n"), read(flag.name, "http://a:1,http://b:1"));
        }
    }
}
