//! [`PrefixRules`]: the rules of `--quota-prefix-bytes`, and which of them apply to a key.

use std::fmt;

use kelson_storage::mvcc::index::prefixes::child_of;

use super::flags::go_value::parse_int;
use super::validate::quota_bytes;
use crate::base::key_text::{bounded, escape, unescape};

/// Most rules. Every put is compared with all of them.
const RULES_MAX: usize = 64;
/// Longest prefix of a rule, in bytes. Errors and reports repeat it.
const PREFIX_BYTES_MAX: usize = 1024;
/// The end of a rule that gives each child of its prefix a limit of its own.
const WILDCARD: &str = "*/";

/// One rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PrefixRule {
    /// The limited prefix. For a wildcard, it is the parent of the limited prefixes.
    pub prefix: Vec<u8>,
    pub is_wildcard: bool,
    /// Most bytes of live records; `None` if there is no limit.
    pub limit_bytes: Option<u64>,
}

/// A prefix that a rule limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Limit<'key> {
    /// The rule's position in the flag, from 0.
    pub rule: usize,
    pub prefix: &'key [u8],
    pub bytes: u64,
}

/// All rules, in the order of the flag.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PrefixRules(Vec<PrefixRule>);

impl PrefixRules {
    /// Reads a list such as `/registry/*/=1000,/registry/pods/=-1`. The error names the rule that is malformed.
    pub(crate) fn parse(list: &str) -> Result<Self, String> {
        let mut rules: Vec<PrefixRule> = Vec::new();
        for text in list.split(',').map(str::trim).filter(|text| !text.is_empty()) {
            let invalid = |cause: &str| {
                format!(
                    "--quota-prefix-bytes has an invalid rule \"{}\": {cause}",
                    bounded(text)
                )
            };
            let rule = PrefixRule::parse(text).map_err(invalid)?;
            if rules.iter().any(|earlier| earlier.has_pattern_of(&rule)) {
                return Err(invalid("an earlier rule has the same prefix"));
            }
            if rules.len() == RULES_MAX {
                return Err(invalid(&format!("there can be at most {RULES_MAX} rules")));
            }
            rules.push(rule);
        }
        Ok(Self(rules))
    }

    pub(crate) fn all(&self) -> &[PrefixRule] {
        &self.0
    }

    /// Returns the limits that a put of `key` counts against.
    pub(crate) fn limits_of<'key>(&self, key: &'key [u8]) -> impl Iterator<Item = Limit<'key>> {
        (0..self.0.len()).filter_map(move |rule| self.limit_of(rule, key))
    }

    /// Returns the limit that the rule at position `rule` sets for `key`, if it sets one.
    pub(crate) fn limit_of<'key>(&self, rule: usize, key: &'key [u8]) -> Option<Limit<'key>> {
        let PrefixRule {
            prefix,
            is_wildcard,
            limit_bytes,
        } = &self.0[rule];
        if !key.starts_with(prefix) {
            return None;
        }
        let prefix = if *is_wildcard {
            let (child, is_prefix) = child_of(prefix.len(), key);
            let has_own_rule = self
                .0
                .iter()
                .any(|other| !other.is_wildcard && other.prefix == child);
            if !is_prefix || has_own_rule {
                return None;
            }
            child
        } else {
            &key[..prefix.len()]
        };
        Some(Limit {
            rule,
            prefix,
            bytes: (*limit_bytes)?,
        })
    }
}

impl PrefixRule {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let (pattern, size) = text.rsplit_once('=').ok_or("write it as PREFIX=BYTES")?;
        let size =
            parse_int(size.trim()).map_err(|_| "the size must be a whole number of bytes, without a unit")?;
        let pattern = pattern.trim_end();
        if pattern.is_empty() {
            return Err("it has no prefix");
        }
        if has_rule_inside(pattern) {
            return Err("separate rules by commas");
        }
        let parent = pattern
            .strip_suffix(WILDCARD)
            .filter(|parent| parent.is_empty() || parent.ends_with('/'));
        let prefix = parent.unwrap_or(pattern);
        if prefix.contains('*') {
            return Err(r"* can only be the last segment, as in /tenants/*/; write \x2a for a star in a key");
        }
        let prefix = unescape(prefix).ok_or(r"the only escapes are \\ and \xNN")?;
        if prefix.len() > PREFIX_BYTES_MAX {
            return Err("the prefix is longer than 1024 bytes");
        }
        Ok(Self {
            prefix,
            is_wildcard: parent.is_some(),
            limit_bytes: quota_bytes(size),
        })
    }

    fn has_pattern_of(&self, other: &Self) -> bool {
        (&self.prefix, self.is_wildcard) == (&other.prefix, other.is_wildcard)
    }
}

/// Whether `pattern` looks like `/a/=100 /b/`: a whole rule, a separator other than a comma, and the next rule's prefix.
fn has_rule_inside(pattern: &str) -> bool {
    let is_separator = |character: char| character.is_whitespace() || character == ';';
    let mut after_signs = pattern.split('=').skip(1);
    after_signs.any(|rest| {
        rest.split_once(is_separator)
            .is_some_and(|(size, _)| parse_int(size).is_ok())
    })
}

/// Writes the rules as the flag takes them.
impl fmt::Display for PrefixRules {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |rule: &PrefixRule| {
            let prefix = escape(&rule.prefix).replace('*', r"\x2a").replace(',', r"\x2c");
            let limit = rule
                .limit_bytes
                .map_or("-1".to_owned(), |bytes| bytes.to_string());
            format!("{prefix}{}={limit}", if rule.is_wildcard { WILDCARD } else { "" })
        };
        formatter.write_str(&self.0.iter().map(text).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_literal_rule_replaces_the_wildcard_for_its_prefix_and_all_others_add_up() {
        let rules = PrefixRules::parse("/r/*/=10, /r/pods/=20, /r/leases/=-1, /r/=0x1e, /r/a/b/=5,").unwrap();
        let limits = |key: &str| {
            let text = |limit: Limit<'_>| format!("{}={}", escape(limit.prefix), limit.bytes);
            rules
                .limits_of(key.as_bytes())
                .map(text)
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(limits("/r/jobs/x"), "/r/jobs/=10 /r/=30");
        assert_eq!(limits("/r/pods/x"), "/r/pods/=20 /r/=30");
        assert_eq!(limits("/r/leases/x"), "/r/=30");
        assert_eq!(limits("/r/a/b/c"), "/r/a/=10 /r/=30 /r/a/b/=5");
        assert_eq!(limits("/r/health"), "/r/=30", "a single key is no prefix");
        assert_eq!(limits("/other/x"), "");
    }

    #[test]
    fn the_text_of_the_rules_parses_to_the_same_rules() {
        let rules = PrefixRules::parse(r"*/=1,a=b\x2c\x2a\x00=1_000,/none/=-5,/default/=0").unwrap();
        assert_eq!(rules.all()[1].prefix, b"a=b,*\0");
        assert_eq!(
            rules.to_string(),
            r"*/=1,a=b\x2c\x2a\x00=1000,/none/=-1,/default/=2147483648"
        );
        assert_eq!(PrefixRules::parse(&rules.to_string()), Ok(rules));
    }

    #[test]
    fn a_malformed_rule_is_named() {
        let long = format!("{}=1", "k".repeat(1025));
        for rule in [
            "/a/",
            "/a/=",
            "/a/=1GiB",
            "/a/=1.5",
            "=1",
            "/a/*=1",
            "/a*/=1",
            "/*/b/=1",
            "/a\\q=1",
            "/ok/=2",
            "/a/=1 /b/=1",
            "/a/=-1;/b/=1",
            &long,
        ] {
            let error = PrefixRules::parse(&format!("/ok/=1,{rule}")).unwrap_err();
            assert!(error.contains(&format!("\"{}\"", bounded(rule))), "{error}");
        }
        let many = |count| {
            (0..count)
                .map(|number| format!("/{number}/=1"))
                .collect::<Vec<_>>()
                .join(",")
        };
        assert!(PrefixRules::parse(&many(64)).is_ok());
        assert!(
            PrefixRules::parse(&many(65))
                .unwrap_err()
                .contains("\"/64/=1\": there can be at most 64")
        );
    }
}
