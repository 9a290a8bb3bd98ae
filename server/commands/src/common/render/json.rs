//! JSON as Go's `encoding/json` writes it, byte for byte, except that no string can control a terminal. Each
//! function returns the text of one value.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_proto::etcdserverpb::ResponseHeader;
use kelson_shared::base::escape::json_for_terminal;

/// The name of an object's field, and the text of its value.
pub(crate) type Field<'a> = (&'a str, String);

/// Returns an object of those `fields` that do not have their default, as Go's `omitempty` does.
pub(crate) fn object<'a>(fields: impl IntoIterator<Item = Field<'a>>) -> String {
    full_object(without_defaults(fields))
}

/// Returns an object of all `fields`.
pub(crate) fn full_object<'a>(fields: impl IntoIterator<Item = Field<'a>>) -> String {
    let members: Vec<_> = fields.into_iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    format!("{{{}}}", members.join(","))
}

/// Drops the `fields` that have their default, and those without a text, which stand for a missing message.
pub(crate) fn without_defaults<'a>(fields: impl IntoIterator<Item = Field<'a>>) -> Vec<Field<'a>> {
    let is_default = |value: &str| ["0", "false", "\"\"", "[]", ""].contains(&value);
    fields.into_iter().filter(|(_, value)| !is_default(value)).collect()
}

pub(crate) fn array(values: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", values.into_iter().collect::<Vec<_>>().join(","))
}

/// As [`array()`], but `null` without values, as for a nil slice.
pub(crate) fn array_or_null(values: impl IntoIterator<Item = String>) -> String {
    match array(values) {
        empty if empty == "[]" => "null".to_owned(),
        array => array,
    }
}

/// Returns a string in which the characters that are special in HTML, in JavaScript or to a terminal are
/// escaped too.
pub(crate) fn string(text: &str) -> String {
    let escape =
        |json: String, special: char| json.replace(special, &format!("\\u{:04x}", u32::from(special)));
    let json = json_for_terminal(&serde_json::Value::from(text).to_string()).into_owned();
    ['<', '>', '&', '\u{2028}', '\u{2029}'].into_iter().fold(json, escape)
}

pub(crate) fn strings(texts: &[String]) -> String {
    array(texts.iter().map(|text| string(text)))
}

pub(crate) fn base64(bytes: &[u8]) -> String {
    format!("\"{}\"", STANDARD.encode(bytes))
}

pub(crate) fn header(header: &ResponseHeader) -> String {
    full_object(header_fields(header))
}

/// Returns the fields of `header` that do not have their default.
pub(crate) fn header_fields(header: &ResponseHeader) -> Vec<Field<'static>> {
    without_defaults([
        ("cluster_id", header.cluster_id.to_string()),
        ("member_id", header.member_id.to_string()),
        ("revision", header.revision.to_string()),
        ("raft_term", header.raft_term.to_string()),
    ])
}

/// Returns a response: its header if it has one, and those `fields` that do not have their default.
pub(crate) fn response<'a>(
    of: Option<ResponseHeader>,
    fields: impl IntoIterator<Item = Field<'a>>,
) -> String {
    object(of.map(|of| ("header", header(&of))).into_iter().chain(fields))
}
