//! Converts the JSON of a request to protobuf's wire format.
//!
//! Fields may have either of their names. Bytes may be in URL-safe or unpadded base64, and integers and enums
//! may be numbers. Unknown fields and `null` are ignored, and a field or a oneof that is set twice is an
//! error. An enum's name may be in any case. An unknown name is an error, because ignoring it would select
//! the enum's first value, and so run a compare with `NOT_EQUALS` as `EQUAL`.

use kelson_shared::rpc::errors::ClientError;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::schema::{Field, Kind, MessageType};
use super::{invalid, is_space, scalar};

/// The deepest nesting of messages, which bounds the recursion. Only transactions nest without limit, and the
/// router refuses them from a depth of 100 with the same error.
const DEPTH_MAX: usize = 128;
/// The fields of a compare that are enums. With an unknown number in either, the compare would always hold.
const COMPARE_ENUMS: [&str; 2] = ["result", "target"];
/// The most characters of a token that an error repeats.
const QUOTED_CHARS_MAX: usize = 256;

/// Converts `json`, which must be one value that the [scanner](super::scan) has accepted.
pub(crate) fn convert(message_type: &MessageType, json: &[u8]) -> Result<Vec<u8>, ClientError> {
    let text = str::from_utf8(json).map_err(|error| {
        let valid = String::from_utf8_lossy(&json[..error.valid_up_to()]);
        invalid(format!("proto: syntax error {}: invalid UTF-8 in string", position(&valid)))
    })?;
    let mut converter = Converter { text, offset: 0, wire: Vec::new() };
    let first = converter.token();
    converter.message(message_type, first, 0)?;
    Ok(converter.wire)
}

/// A bracket, a string with its quotes, a number or a literal. Empty at the end of the text.
#[derive(Clone, Copy)]
struct Token<'a> {
    text: &'a str,
    offset: usize,
}

struct Converter<'a> {
    text: &'a str,
    /// Where the next token is sought.
    offset: usize,
    wire: Vec<u8>,
}

impl<'a> Converter<'a> {
    /// Returns the next token. Commas and colons are skipped, because the syntax has been checked.
    fn token(&mut self) -> Token<'a> {
        let bytes = self.text.as_bytes();
        let is_separator = |byte: u8| is_space(byte) || byte == b',' || byte == b':';
        let find = |from: usize, wanted: &dyn Fn(u8) -> bool| {
            bytes[from..].iter().position(|&byte| wanted(byte)).map_or(bytes.len(), |found| from + found)
        };
        let start = find(self.offset, &|byte| !is_separator(byte));
        self.offset = match bytes.get(start) {
            Some(b'{' | b'}' | b'[' | b']') => start + 1,
            Some(b'"') => start + string_length(&bytes[start..]),
            _ => find(start, &|byte| is_separator(byte) || byte == b'}' || byte == b']'),
        };
        Token { text: &self.text[start..self.offset], offset: start }
    }

    /// Converts the fields of the object that `first` opens.
    fn message(
        &mut self,
        message_type: &MessageType,
        first: Token<'a>,
        depth: usize,
    ) -> Result<(), ClientError> {
        if first.text != "{" {
            return Err(self.unexpected(first));
        }
        if depth > DEPTH_MAX {
            return Err(ClientError::TooManyOps);
        }
        let (mut seen, mut oneofs) = (0_u64, Vec::new());
        loop {
            let key = self.token();
            if key.text == "}" {
                return Ok(());
            }
            let name = scalar::string(key.text).ok_or_else(|| self.unexpected(key))?;
            let value = self.token();
            let mut fields = message_type.fields.iter().enumerate();
            let Some((index, field)) =
                fields.find(|(_, field)| field.name == name || field.json_name == name)
            else {
                self.skip(value);
                continue;
            };
            if seen & 1 << index != 0 {
                return Err(self.error(key, &format!("duplicate field {}", quoted(key))));
            }
            seen |= 1 << index;
            if value.text == "null" {
                continue;
            }
            if let Some(oneof) = &field.oneof {
                if oneofs.contains(&oneof) {
                    return Err(self.error(
                        key,
                        &format!("error parsing {}, oneof {oneof} is already set", quoted(key)),
                    ));
                }
                oneofs.push(oneof);
            }
            if field.is_repeated {
                self.list(field, value, depth)?;
            } else {
                self.value(field, value, depth)?;
            }
        }
    }

    /// Converts the elements of the array that `first` opens.
    fn list(&mut self, field: &Field, first: Token<'a>, depth: usize) -> Result<(), ClientError> {
        if first.text != "[" {
            return Err(self.unexpected(first));
        }
        loop {
            let element = self.token();
            if element.text == "]" {
                return Ok(());
            }
            self.value(field, element, depth)?;
        }
    }

    /// Converts one value of `field`, which begins with `token`.
    fn value(&mut self, field: &Field, token: Token<'a>, depth: usize) -> Result<(), ClientError> {
        let text = token.text;
        let written = match &field.kind {
            Kind::Message(message_type) => {
                encode_key(field.number, WireType::LengthDelimited, &mut self.wire);
                let start = self.wire.len();
                self.message(message_type.get(), token, depth + 1)?;
                let mut length = Vec::new();
                encode_varint((self.wire.len() - start) as u64, &mut length);
                self.wire.splice(start..start, length);
                Some(())
            }
            Kind::Bool => text.parse::<bool>().ok().map(|value| self.varint(field, value.into())),
            Kind::Int32 => scalar::integer::<i32>(text).map(|value| self.signed(field, value.into())),
            Kind::Int64 => scalar::integer(text).map(|value| self.signed(field, value)),
            Kind::Uint32 => scalar::integer::<u32>(text).map(|value| self.varint(field, value.into())),
            Kind::Uint64 => scalar::integer(text).map(|value| self.varint(field, value)),
            Kind::String => scalar::string(text).map(|value| self.delimited(field, value.as_bytes())),
            Kind::Bytes => scalar::bytes(text).map(|value| self.delimited(field, &value)),
            Kind::Enum(values) => {
                let is_compare = COMPARE_ENUMS.contains(&&*field.json_name);
                let name = scalar::string(text);
                let named = |name: &str| values.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
                let number = match name.as_deref() {
                    Some(name) if let Some((_, number)) = named(name) => Some(*number),
                    // In a list, etcd skips any other text, and the first value is no default.
                    Some(_) if field.is_repeated => None,
                    Some("") if !is_compare => Some(0),
                    _ => scalar::integer::<i32>(text),
                };
                number
                    .filter(|number| !is_compare || values.iter().any(|(_, known)| known == number))
                    .map(|number| self.signed(field, number.into()))
            }
        };
        written.ok_or_else(|| {
            let (kind, name) = (field.kind.name(), &field.json_name);
            self.error(token, &format!("invalid value for {kind} field {name}: {}", quoted(token)))
        })
    }

    /// Passes over the value that begins with `token`.
    fn skip(&mut self, mut token: Token<'a>) {
        let mut depth = 0_usize;
        loop {
            match token.text {
                "{" | "[" => depth += 1,
                "}" | "]" => depth = depth.saturating_sub(1),
                _ => {}
            }
            if depth == 0 || token.text.is_empty() {
                return;
            }
            token = self.token();
        }
    }

    fn varint(&mut self, field: &Field, value: u64) {
        encode_key(field.number, WireType::Varint, &mut self.wire);
        encode_varint(value, &mut self.wire);
    }

    fn signed(&mut self, field: &Field, value: i64) {
        self.varint(field, value.cast_unsigned());
    }

    fn delimited(&mut self, field: &Field, value: &[u8]) {
        encode_key(field.number, WireType::LengthDelimited, &mut self.wire);
        encode_varint(value.len() as u64, &mut self.wire);
        self.wire.extend_from_slice(value);
    }

    fn unexpected(&self, token: Token<'_>) -> ClientError {
        let position = position(&self.text[..token.offset]);
        invalid(format!("proto: syntax error {position}: unexpected token {}", quoted(token)))
    }

    fn error(&self, token: Token<'_>, text: &str) -> ClientError {
        invalid(format!("proto: {}: {text}", position(&self.text[..token.offset])))
    }
}

/// Returns the length of the string that `bytes` begin with, in bytes and with its quotes.
fn string_length(bytes: &[u8]) -> usize {
    let mut length = 1;
    while let Some(found) =
        bytes.get(length..).and_then(|rest| rest.iter().position(|byte| matches!(byte, b'"' | b'\\')))
    {
        length += found;
        if bytes[length] == b'"' {
            return length + 1;
        }
        length += 2;
    }
    bytes.len()
}

/// Returns the line and column that follow `before`, as Go reports them.
fn position(before: &str) -> String {
    let line = before.rsplit('\n').next().unwrap_or_default();
    format!("(line {}:{})", before.matches('\n').count() + 1, line.chars().count() + 1)
}

/// Returns the text of `token` for an error.
fn quoted(token: Token<'_>) -> String {
    match token.text.char_indices().nth(QUOTED_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &token.text[..end]),
        None => token.text.to_owned(),
    }
}
