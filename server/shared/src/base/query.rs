//! URL query parsing with the semantics of Go's `url.Values`: a key may occur several times.

use crate::base::escape::percent_decoded;

/// Decoded pairs in their order. Pairs with broken escapes are left out, as in Go.
#[derive(Debug, Default)]
pub struct Query {
    pairs: Vec<(String, String)>,
}

impl Query {
    /// Reads what follows the question mark.
    pub fn parse(query: &str) -> Self {
        let pair = |part: &str| {
            let (key, value) = part.split_once('=').unwrap_or((part, ""));
            Some((unescape(key)?, unescape(value)?))
        };
        let parts = query.split('&').filter(|part| !part.is_empty() && !part.contains(';'));
        Self { pairs: parts.filter_map(pair).collect() }
    }

    /// As [`Query::parse`], but returns `None` if a pair would be left out.
    pub fn parse_strictly(query: &str) -> Option<Self> {
        let parts = query.split('&').filter(|part| !part.is_empty()).count();
        Some(Self::parse(query)).filter(|query| query.pairs.len() == parts)
    }

    /// Whether the key is there, with any value.
    pub fn has(&self, key: &str) -> bool {
        self.all(key).next().is_some()
    }

    /// The first value of the key; empty if there is none.
    pub fn first<'q>(&'q self, key: &str) -> &'q str {
        self.all(key).next().unwrap_or_default()
    }

    /// All values of the key.
    pub fn all<'q>(&'q self, key: &str) -> impl Iterator<Item = &'q str> {
        self.pairs.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.as_str())
    }
}

/// Undoes `%41` and `+`; none for escapes that are no bytes, or bytes that are no text.
fn unescape(text: &str) -> Option<String> {
    percent_decoded(&text.replace('+', " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_may_repeat_and_values_may_be_missing() {
        let query = Query::parse("verbose&exclude=a&exclude=%62%20c&x=1+2&bad=%zz&&");
        assert!(query.has("verbose"));
        assert_eq!(query.first("verbose"), "");
        assert_eq!(query.all("exclude").collect::<Vec<_>>(), ["a", "b c"]);
        assert_eq!(query.first("x"), "1 2");
        assert!(!query.has("bad"));
        let strict =
            ["a=%41&&b", "a=%zz", "a=%ff", "a=b;c"].map(|query| Query::parse_strictly(query).is_some());
        assert_eq!(strict, [true, false, false, false]);
    }
}
