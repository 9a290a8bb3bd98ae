//! [`PrefixRules`]: the rules of `--quota-prefix-bytes`, and which of them apply to a key. `flaws.rs` finds
//! the rules that cannot work.

mod flaws;

use std::fmt;

use kelson_storage::mvcc::index::prefixes::child_of;

pub use self::flaws::Flaw;
use super::flags::go_value::parse_int;
use super::flags::quantity::signed_size;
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
pub struct PrefixRule {
    /// The limited prefix. For a wildcard, it is the parent of the limited prefixes.
    pub prefix: Vec<u8>,
    pub is_wildcard: bool,
    /// For an exemption such as `/*/leases/=-1`, what follows the star's segment. `prefix` is what precedes
    /// it.
    below_child: Option<Vec<u8>>,
    /// Most bytes of live records; `None` if there is no limit.
    pub limit_bytes: Option<u64>,
}

/// A prefix that a rule limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Limit<'key> {
    /// The rule's position in the flag, from 0.
    pub rule: usize,
    pub prefix: &'key [u8],
    pub bytes: u64,
}

/// All rules, in the order of the flag.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrefixRules(Vec<PrefixRule>);

impl PrefixRules {
    /// Reads a list such as `/registry/*/=1000,/registry/pods/=-1`. The error names the rule that is
    /// malformed.
    pub fn parse(list: &str) -> Result<Self, String> {
        let mut rules: Vec<PrefixRule> = Vec::new();
        for text in items(list) {
            let invalid = |cause: &str| {
                format!("--quota-prefix-bytes has an invalid rule \"{}\": {cause}", bounded(text))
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

    /// Reads all occurrences of the flag, of which `last` follows those in `earlier`. Also returns the rules
    /// that cannot work, in a database that is limited to `quota_bytes`.
    ///
    /// Release 0.5.0 reads only `last`, and a member that starts with it must keep starting. So an earlier
    /// rule is never an error.
    pub fn read(
        earlier: &[String],
        last: &str,
        quota_bytes: Option<u64>,
    ) -> Result<(Self, Vec<Flaw>), String> {
        let (mut rules, mut texts) = (Self::parse(last)?, items(last).collect::<Vec<_>>());
        let mut flaws = Vec::new();
        for text in earlier.iter().flat_map(|list| items(list)).rev() {
            match rules.prepend(text) {
                Ok(()) => texts.insert(0, text),
                Err(cause) => flaws.push(Flaw::new(text, format!("is ignored: {cause}"))),
            }
        }
        flaws.truncate(RULES_MAX);
        flaws.extend(flaws::find(&rules, &texts, quota_bytes));
        Ok((rules, flaws))
    }

    fn prepend(&mut self, text: &str) -> Result<(), &'static str> {
        let rule = PrefixRule::parse(text)?;
        match self.0.len() {
            0 => return Err("the last occurrence of the flag is empty, which turns all limits off"),
            RULES_MAX => return Err("there are too many rules"),
            _ if self.0.iter().any(|later| later.has_pattern_of(&rule)) => {
                return Err("a later rule has the same prefix");
            }
            _ => self.0.insert(0, rule),
        }
        Ok(())
    }

    pub fn all(&self) -> &[PrefixRule] {
        &self.0
    }

    /// Returns the limits that a put of `key` counts against.
    pub fn limits_of<'key>(&self, key: &'key [u8]) -> impl Iterator<Item = Limit<'key>> {
        (0..self.0.len()).filter_map(move |rule| self.limit_of(rule, key))
    }

    /// Whether a rule says that `key` has no limit.
    pub fn exempts(&self, key: &[u8]) -> bool {
        self.0.iter().filter(|rule| rule.limit_bytes.is_none() && key.starts_with(&rule.prefix)).any(|rule| {
            let (child, _) = child_of(rule.prefix.len(), key);
            rule.below_child.as_ref().is_none_or(|below| key[child.len()..].starts_with(below))
        })
    }

    /// Returns the limit that the rule at position `rule` sets for `key`, if it sets one.
    pub fn limit_of<'key>(&self, rule: usize, key: &'key [u8]) -> Option<Limit<'key>> {
        let limit = self.limit_without_exemptions(rule, key)?;
        (!self.0.iter().any(|exemption| exemption.lifts(limit, key))).then_some(limit)
    }

    fn limit_without_exemptions<'key>(&self, rule: usize, key: &'key [u8]) -> Option<Limit<'key>> {
        let PrefixRule { prefix, is_wildcard, limit_bytes, .. } = &self.0[rule];
        if !key.starts_with(prefix) {
            return None;
        }
        let prefix = if *is_wildcard {
            let (child, is_prefix) = child_of(prefix.len(), key);
            let has_own_rule = self.0.iter().any(|other| other.is_literal() && other.prefix == child);
            if !is_prefix || has_own_rule {
                return None;
            }
            child
        } else {
            &key[..prefix.len()]
        };
        Some(Limit { rule, prefix, bytes: (*limit_bytes)? })
    }
}

impl PrefixRule {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let (pattern, size) = text.rsplit_once('=').ok_or("write it as PREFIX=BYTES")?;
        let has_unit = parse_int(size.trim()).is_err();
        let size = signed_size(size.trim()).map_err(|_| "expected a size such as 1GiB, 500MB or 1048576")?;
        let pattern = pattern.trim_end();
        if pattern.is_empty() {
            return Err("it has no prefix");
        }
        if has_rule_inside(pattern, has_unit) {
            return Err("separate rules by commas");
        }
        let at_star =
            pattern.split_once(WILDCARD).filter(|(parent, _)| parent.is_empty() || parent.ends_with('/'));
        let (prefix, rest) = at_star.unwrap_or((pattern, ""));
        if prefix.contains('*') || rest.contains('*') {
            return Err(
                r"* can only be one whole segment, as in /tenants/*/; write \x2a for a star in a key",
            );
        }
        if !rest.is_empty() && size >= 0 {
            return Err("* can only be the last segment, except in an exemption such as /*/leases/=-1");
        }
        let (prefix, rest) =
            unescape(prefix).zip(unescape(rest)).ok_or(r"the only escapes are \\ and \xNN")?;
        if prefix.len() + rest.len() > PREFIX_BYTES_MAX {
            return Err("the prefix is longer than 1024 bytes");
        }
        Ok(Self {
            prefix,
            is_wildcard: at_star.is_some() && rest.is_empty(),
            below_child: (!rest.is_empty()).then_some(rest),
            limit_bytes: quota_bytes(size),
        })
    }

    /// Returns the part before the `=`, as the flag takes it.
    pub fn pattern(&self) -> String {
        let [prefix, rest] = [&self.prefix, self.below_child.as_deref().unwrap_or_default()]
            .map(|part| escape(part).replace('*', r"\x2a").replace(',', r"\x2c"));
        let star = if self.is_literal() { "" } else { WILDCARD };
        format!("{prefix}{star}{rest}")
    }

    fn has_pattern_of(&self, other: &Self) -> bool {
        self.prefix == other.prefix
            && self.is_wildcard == other.is_wildcard
            && self.below_child == other.below_child
    }

    /// Whether the rule has no star.
    fn is_literal(&self) -> bool {
        !self.is_wildcard && self.below_child.is_none()
    }

    /// Whether this rule is an exemption with a star that frees `key` from `limit`. A limit on a longer
    /// prefix than the exempt one stays.
    fn lifts(&self, limit: Limit<'_>, key: &[u8]) -> bool {
        let Some(below) = &self.below_child else {
            return false;
        };
        if !key.starts_with(&self.prefix) {
            return false;
        }
        let (child, _) = child_of(self.prefix.len(), key);
        key[child.len()..].starts_with(below) && limit.prefix.len() <= child.len() + below.len()
    }
}

/// Returns the text of each rule in `list`.
fn items(list: &str) -> impl DoubleEndedIterator<Item = &str> {
    list.split(',').map(str::trim).filter(|text| !text.is_empty())
}

/// Whether `pattern` looks like `/a/=100 /b/`: a whole rule, a separator other than a comma, and the next
/// rule's prefix.
///
/// A size with a unit counts only if the outer rule `has_unit` too, because release 0.6.0 starts with
/// `/a/=1GiB /b/=1`.
fn has_rule_inside(pattern: &str, has_unit: bool) -> bool {
    let parse_size = if has_unit { signed_size } else { parse_int };
    let is_separator = |character: char| character.is_whitespace() || character == ';';
    let mut after_signs = pattern.split('=').skip(1);
    after_signs.any(|rest| rest.split_once(is_separator).is_some_and(|(size, _)| parse_size(size).is_ok()))
}

/// Writes the rules as the flag takes them.
impl fmt::Display for PrefixRules {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |rule: &PrefixRule| {
            let limit = rule.limit_bytes.map_or("-1".to_owned(), |bytes| bytes.to_string());
            format!("{}={limit}", rule.pattern())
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
            rules.limits_of(key.as_bytes()).map(text).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(limits("/r/jobs/x"), "/r/jobs/=10 /r/=30");
        assert_eq!(limits("/r/pods/x"), "/r/pods/=20 /r/=30");
        assert_eq!(limits("/r/leases/x"), "/r/=30");
        assert_eq!(limits("/r/a/b/c"), "/r/a/=10 /r/=30 /r/a/b/=5");
        assert_eq!(limits("/r/health"), "/r/=30", "a single key is no prefix");
        assert_eq!(limits("/other/x"), "");
    }

    #[test]
    fn an_exemption_with_a_star_frees_its_keys_in_every_child() {
        let list = "/*/=10,/big/=20,/=99,/*/leases/=-1,/a/leases/few/=5";
        let rules = PrefixRules::parse(list).unwrap();
        assert_eq!(rules.to_string(), list);
        for (key, expected) in [
            ("/a/pods/x", &[10, 99][..]),
            ("/a/pods/leases/x", &[10, 99]),
            ("/leases/x", &[10, 99]),
            ("/a/leases/x", &[]),
            ("/big/leases/x", &[]),
            ("/a/leases/few/x", &[5]),
            ("/", &[99]),
        ] {
            assert_eq!(
                rules.limits_of(key.as_bytes()).map(|limit| limit.bytes).collect::<Vec<_>>(),
                expected,
                "{key}"
            );
        }
    }

    #[test]
    fn a_repeated_flag_adds_rules_and_is_never_an_error() {
        let read = |earlier: &str, last| {
            let (rules, flaws) = PrefixRules::read(&[earlier.to_owned()], last, None).unwrap();
            (rules.to_string(), flaws.len())
        };
        assert_eq!(read("/a/=1,/b/=2", "/c/=3"), ("/a/=1,/b/=2,/c/=3".to_owned(), 0));
        assert_eq!(read("/a/=1,/b/=much", "/a/=3"), ("/a/=3".to_owned(), 2));
        assert_eq!(read("/a/=1KiB", "/b/=1kB"), ("/a/=1024,/b/=1000".to_owned(), 0));
        assert_eq!(read("/a/=1", ""), (String::new(), 1));
        let many: Vec<_> = (0..640).map(|number| format!("/{number}/=1")).collect();
        assert_eq!(read(&many.join(","), "/c/=3").0.split(',').count(), RULES_MAX);
    }

    #[test]
    fn the_text_of_the_rules_parses_to_the_same_rules() {
        let rules = PrefixRules::parse(r"*/=1,a=b\x2c\x2a\x00=1_000,/none/=-5,/default/=0").unwrap();
        assert_eq!(rules.all()[1].prefix, b"a=b,*\0");
        assert_eq!(rules.to_string(), r"*/=1,a=b\x2c\x2a\x00=1000,/none/=-1,/default/=2147483648");
        assert_eq!(PrefixRules::parse(&rules.to_string()), Ok(rules));
    }

    #[test]
    fn a_malformed_rule_is_named() {
        let long = format!("{}=1", "k".repeat(1025));
        for rule in [
            "/a/",
            "/a/=",
            "/a/=1GiBs",
            "/a/=1GiB /b/=1GiB",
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
        let many = |count| (0..count).map(|number| format!("/{number}/=1")).collect::<Vec<_>>().join(",");
        assert!(PrefixRules::parse(&many(64)).is_ok());
        assert!(PrefixRules::parse(&many(65)).unwrap_err().contains("\"/64/=1\": there can be at most 64"));
    }
}
