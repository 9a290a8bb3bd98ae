//! [`Flaw`]: a rule of `--quota-prefix-bytes` that is accepted, and cannot do what it appears to. The log and
//! the doctor report it.

use kelson_storage::mvcc::index::prefixes::child_of;

use super::{PrefixRule, PrefixRules};
use crate::base::key_text::bounded;

/// A segment that stands for any child without a rule of its own.
const ANY_CHILD: &[u8] = b"\xff\0/";

/// A rule that cannot work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flaw {
    /// The rule as it was written, escaped.
    pub rule: String,
    /// The rest of a sentence whose subject is the rule. It refers to other rules by number, so it reveals no
    /// key.
    pub cause: String,
}

impl Flaw {
    pub fn new(rule: &str, cause: String) -> Self {
        Self { rule: bounded(rule), cause }
    }
}

/// Returns the first flaw of each of `rules`, which were written as `texts`. `quota_bytes` limits the whole
/// database.
pub(super) fn find(rules: &PrefixRules, texts: &[&str], quota_bytes: Option<u64>) -> Vec<Flaw> {
    let flaw = |(position, text): (usize, &&str)| {
        let rule = &rules.0[position];
        let cause = match (rule.limit_bytes, &rule.below_child) {
            _ if has_stray_text(text) => r"seems to hold stray text, such as a quote, a comment or a list's dash, which counts as part of its prefix; write \xNN for a character that is meant".to_owned(),
            (Some(bytes), _) => of_limit(rules, position, bytes, quota_bytes)?,
            (None, Some(below)) => of_star_exemption(rules, rule, below)?,
            (None, None) => of_exemption(rules, rule)?,
        };
        Some(Flaw::new(text, cause))
    };
    texts.iter().enumerate().filter_map(flaw).collect()
}

/// Whether the prefix in the rule `text` seems to include the syntax of YAML, a shell or a template, or an
/// invisible character.
fn has_stray_text(text: &str) -> bool {
    let pattern = text.rsplit_once('=').map_or(text, |(pattern, _)| pattern).trim_end();
    let before_slash = pattern.split('/').next().unwrap_or_default();
    let is_quote = |character| matches!(character, '"' | '\'' | '`' | '\u{2018}'..='\u{201f}');
    let is_invisible = |character: char| {
        character.is_control()
            || matches!(character, '\u{a0}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
    };
    pattern.contains(is_quote)
        || pattern.contains(is_invisible)
        || pattern.starts_with(['-', '#', ';', '[', '|', '>', '^', '$'])
        || before_slash.ends_with(r"\n")
        || [" /", "/ ", " #", "=/", "/=", ";/", "${", "$(", "{{"].iter().any(|stray| pattern.contains(stray))
}

/// Returns the position of the wildcard with a limit that has `prefix` as a child.
fn wildcard_above(rules: &PrefixRules, prefix: &[u8]) -> Option<usize> {
    rules.0.iter().position(|rule| {
        rule.is_wildcard
            && rule.limit_bytes.is_some()
            && prefix.starts_with(&rule.prefix)
            && child_of(rule.prefix.len(), prefix) == (prefix, true)
    })
}

/// Whether `rule` takes the place of a wildcard's limit for one child.
fn replaces_wildcard(rules: &PrefixRules, rule: &PrefixRule) -> bool {
    rule.is_literal() && wildcard_above(rules, &rule.prefix).is_some()
}

/// Finds a rule that would raise a wildcard's limit for one child if it ended in a slash.
fn missing_slash(rules: &PrefixRules, rule: &PrefixRule) -> Option<String> {
    let wildcard = wildcard_above(rules, &[&rule.prefix[..], b"/"].concat())?;
    let raises = rule.limit_bytes.is_none() || rule.limit_bytes > rules.0[wildcard].limit_bytes;
    raises.then(|| {
        format!("does not replace the limit of rule {}, because its prefix does not end in /", wildcard + 1)
    })
}

fn of_limit(rules: &PrefixRules, position: usize, bytes: u64, quota_bytes: Option<u64>) -> Option<String> {
    let rule = &rules.0[position];
    let key = [&rule.prefix[..], ANY_CHILD].concat();
    if rules.limit_of(position, &key).is_none() {
        return Some("has no effect, because an exemption covers all of its keys".to_owned());
    }
    if replaces_wildcard(rules, rule) {
        return None;
    }
    if let Some(outer) =
        rules.limits_of(&rule.prefix).find(|outer| outer.rule != position && outer.bytes <= bytes)
    {
        return Some(format!(
            "has no effect, because rule {} limits the same keys to {} bytes",
            outer.rule + 1,
            outer.bytes
        ));
    }
    match quota_bytes {
        Some(quota) if bytes >= quota => Some(format!(
            "has no effect, because its limit of {bytes} bytes is not below --quota-backend-bytes"
        )),
        _ => missing_slash(rules, rule),
    }
}

fn of_exemption(rules: &PrefixRules, rule: &PrefixRule) -> Option<String> {
    if let Some(outer) = rules.limits_of(&rule.prefix).next() {
        return Some(format!(
            "does not exempt its keys from rule {}; only an exemption with a star, such as /*/leases/=-1, lifts the limit of an enclosing prefix",
            outer.rule + 1
        ));
    }
    if replaces_wildcard(rules, rule) {
        return None;
    }
    missing_slash(rules, rule)
        .or(Some("has no effect, because it names no child of a wildcard with a limit".to_owned()))
}

/// Tries the `exemption` on any child, and on each child that a rule names. `below` is what follows its star.
fn of_star_exemption(rules: &PrefixRules, exemption: &PrefixRule, below: &[u8]) -> Option<String> {
    let related = rules.0.iter().filter(|rule| rule.prefix.starts_with(&exemption.prefix));
    let mut keys = related.map(|rule| {
        let sample = [&rule.prefix[..], ANY_CHILD].concat();
        [child_of(exemption.prefix.len(), &sample).0, below].concat()
    });
    let lifts_a_limit = |key: Vec<u8>| {
        let mut limits = (0..rules.0.len()).filter_map(|rule| rules.limit_without_exemptions(rule, &key));
        limits.any(|limit| exemption.lifts(limit, &key))
    };
    (!keys.any(lifts_a_limit))
        .then(|| "has no effect, because no rule limits a prefix that encloses it".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flaws(list: &str) -> Vec<Flaw> {
        PrefixRules::read(&[], list, Some(1000)).unwrap().1
    }

    #[test]
    fn rules_that_work_are_not_reported() {
        for list in [
            "/r/*/=10,/r/pods/=20,/r/leases/=-1",
            "/r/*/=10,/r/=30,/r/a/b/=5,/r/pods=5",
            "/r/*/=10,/r/pods/=5000",
            "/*/=10,/big/=20,/*/leases/=-1,/*/masterleases/=-1",
            "/r/=10,/*/leases/=-1",
            "/r/*/=10,*/leases/=-1",
            r"/my app/=1,/env=prod/=1,/größe/=1,app:=1,\x22quoted/=1,/a/ = 1",
        ] {
            assert_eq!(flaws(list), [], "{list}");
        }
    }

    #[test]
    fn a_rule_that_cannot_work_is_reported_with_its_cause() {
        for (others, rule, cause) in [
            ("/r/=10", "/r/leases/=-1", "from rule 1"),
            ("/r/*/=10", "/r/leases/node/=-1", "from rule 1"),
            ("/r/*/=10", "/r/leases/*/=-1", "from rule 1"),
            ("/r/*/=10,/r/=30", "/r/leases/=-1", "from rule 2"),
            ("/r/*/=10", "/r/leases=-1", "does not end in /"),
            ("/r/*/=10", "/r/pods=20", "does not end in /"),
            ("/r/*/=10", "r/leases/=-1", "no child"),
            ("/r/*/=10", "/r/=-1", "no child"),
            ("/r/*/=10", "/t/*/leases/=-1", "no rule limits"),
            ("/r/=10", "/r/pods/=20", "rule 1 limits"),
            ("/r/=10", "/r/*/=10", "rule 1 limits"),
            ("/*/leases/=-1", "/r/leases/=5", "an exemption covers"),
            ("", "/r/=0", "--quota-backend-bytes"),
            ("", "- /r/*/=10", "stray"),
            ("", "#/r/=10", "stray"),
            ("", "\"/r/\"=10", "stray"),
            ("", "\u{feff}/r/=10", "stray"),
            ("", "ETCD_QUOTA_PREFIX_BYTES=/r/=10", "stray"),
            ("", "/r/=10/s/=10", "stray"),
            ("", "/${TENANT}/=10", "stray"),
        ] {
            let found = flaws(&format!("{others},{rule}"));
            assert!(
                matches!(&found[..], [flaw] if flaw.rule == bounded(rule) && flaw.cause.contains(cause)),
                "{rule}: {found:?}"
            );
        }
    }
}
