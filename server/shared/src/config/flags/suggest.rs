//! Finds the flag or command that a mistyped name probably means.

/// Length in bytes above which a name gets no suggestion. The longest flag has fewer than 50.
const NAME_BYTES_MAX: usize = 100;
/// Length in bytes from which a fragment of a name identifies it.
const FRAGMENT_BYTES_MIN: usize = 4;

/// Returns the name in `known` that is closest to `typed`, if one is close: at most one edit per four
/// characters away, or else the only one that contains `typed`. Case, and `_` for `-`, are ignored.
pub fn closest<'a>(typed: &str, known: &[&'a str]) -> Option<&'a str> {
    if typed.len() > NAME_BYTES_MAX {
        return None;
    }
    let typed = typed.to_ascii_lowercase().replace('_', "-");
    let distances = known.iter().map(|name| (strsim::osa_distance(&typed, name), *name));
    let near = distances.min().filter(|(edits, _)| *edits <= (typed.len() + 1) / 4);
    near.map(|(_, name)| name).or_else(|| {
        let mut containing =
            known.iter().filter(|name| typed.len() >= FRAGMENT_BYTES_MIN && name.contains(&typed));
        match (containing.next(), containing.next()) {
            (Some(only), None) => Some(*only),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::flags;

    #[test]
    fn typos_and_fragments_find_their_flag_and_other_words_find_none() {
        let known: Vec<_> = flags::all().map(|flag| flag.name).collect();
        for (typed, meant) in [
            ("nmae", Some("name")),
            ("datadir", Some("data-dir")),
            ("DATA_DIR", Some("data-dir")),
            ("listen-client-url", Some("listen-client-urls")),
            ("quota-backend", Some("quota-backend-bytes")),
            ("quota", None),
            ("experimental", None),
            ("bogus", None),
            ("x", None),
            ("", None),
            ("näme\n\u{1b}", None),
        ] {
            assert_eq!(closest(typed, &known), meant, "{typed}");
        }
    }
}
