//! The format of a recorded history, such as the one in `bench/data`.
//!
//! A history has one JSON object per line: `type` (`PUT` or `DELETE`), and `key` and `value` in base64.

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;

/// A put, or a delete if it has no value.
#[derive(Debug, PartialEq)]
pub(crate) struct Change {
    pub(crate) key: Bytes,
    pub(crate) value: Option<Bytes>,
}

#[derive(Deserialize)]
struct Line {
    r#type: String,
    key: String,
    value: Option<String>,
}

/// Returns the changes in `text`. An error names the line.
pub(crate) fn parse(text: &str) -> anyhow::Result<Vec<Change>> {
    let change = |line| {
        let Line { r#type, key, value } = serde_json::from_str(line)?;
        let value = match r#type.as_str() {
            "PUT" => Some(STANDARD.decode(value.unwrap_or_default())?.into()),
            "DELETE" => None,
            other => anyhow::bail!("unknown type {other:?}"),
        };
        let key = STANDARD.decode(key)?.into();
        Ok(Change { key, value })
    };
    let lines = (1..).zip(text.lines());
    let changes =
        lines.map(|(number, line)| change(line).with_context(|| format!("line {number} of the history")));
    let changes = changes.collect::<anyhow::Result<Vec<_>>>()?;
    anyhow::ensure!(!changes.is_empty(), "the history is empty");
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn puts_and_deletes_are_read_and_a_bad_line_is_named() {
        let text = "{\"rev\":2,\"type\":\"PUT\",\"key\":\"aw==\",\"value\":\"dg==\"}\n{\"type\":\"DELETE\",\"key\":\"aw==\"}\n";
        let change = |value: Option<&'static str>| Change { key: "k".into(), value: value.map(Bytes::from) };
        assert_eq!(parse(text).unwrap(), [change(Some("v")), change(None)]);
        let error = parse(&format!("{text}{{}}")).unwrap_err();
        assert_eq!(error.to_string(), "line 3 of the history");
    }
}
