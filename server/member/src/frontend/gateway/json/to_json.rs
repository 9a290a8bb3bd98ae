//! [`Printer`]: converts a message from protobuf's wire format to JSON, field by field as it arrives.
//!
//! Fields have their `.proto` names, 64-bit integers are strings, bytes are base64, and default values are
//! omitted. The input must be as this server encodes it: the elements of a repeated field are adjacent and
//! not packed, and any other field occurs once.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, BytesMut};

use super::schema::{Field, Kind, MessageType};

/// The longest varint, in bytes.
const VARINT_BYTES_MAX: usize = 10;
/// Wire types.
const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;

/// Input that is not a message of the expected type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// The state within one message.
pub(crate) struct Printer {
    /// The message, and the nested messages that have begun.
    open: Vec<Open>,
}

struct Open {
    message_type: &'static MessageType,
    /// Its bytes that have not been read, apart from those of open nested messages.
    left: usize,
    /// The field that was printed last.
    last: Option<&'static Field>,
}

impl Printer {
    /// Begins a message of `length` bytes in `json`.
    pub(crate) fn new(message_type: &'static MessageType, length: usize, json: &mut Vec<u8>) -> Self {
        json.push(b'{');
        Self { open: vec![Open { message_type, left: length, last: None }] }
    }

    /// Moves the complete fields at the front of `wire` to `json`. Returns whether the message has ended.
    pub(crate) fn print(&mut self, wire: &mut BytesMut, json: &mut Vec<u8>) -> Result<bool, Malformed> {
        while let Some(message) = self.open.last_mut() {
            if message.left == 0 {
                message.end_field(json);
                json.push(b'}');
                self.open.pop();
                continue;
            }
            let mut rest = &wire[..];
            let Some(key) = varint(&mut rest)? else {
                return Ok(false);
            };
            // The value, or its length.
            let Some(number) = varint(&mut rest)? else {
                return Ok(false);
            };
            let mut fields = message.message_type.fields.iter();
            let field = fields.find(|field| u64::from(field.number) == key >> 3).ok_or(Malformed)?;
            let length = match (&field.kind, key & 7) {
                (Kind::Message(_) | Kind::String | Kind::Bytes, LENGTH_DELIMITED) => {
                    usize::try_from(number).map_err(|_| Malformed)?
                }
                (Kind::Message(_) | Kind::String | Kind::Bytes, _) => return Err(Malformed),
                (_, VARINT) => 0,
                _ => return Err(Malformed),
            };
            let prefix = wire.len() - rest.len();
            let left = message.left.checked_sub(prefix.saturating_add(length)).ok_or(Malformed)?;
            if let Kind::Message(nested) = field.kind {
                message.left = left;
                message.begin_value(field, json);
                json.push(b'{');
                self.open.push(Open { message_type: nested.get(), left: length, last: None });
                wire.advance(prefix);
                continue;
            }
            let Some(content) = rest.get(..length) else {
                return Ok(false);
            };
            message.left = left;
            if number != 0 || field.is_repeated || field.oneof.is_some() {
                message.begin_value(field, json);
                print_scalar(&field.kind, number, content, json);
            }
            wire.advance(prefix + length);
        }
        Ok(true)
    }
}

impl Open {
    /// Prints what precedes a value of `field`.
    fn begin_value(&mut self, field: &'static Field, json: &mut Vec<u8>) {
        if field.is_repeated && self.last.is_some_and(|last| last.number == field.number) {
            json.push(b',');
            return;
        }
        self.end_field(json);
        if self.last.replace(field).is_some() {
            json.push(b',');
        }
        json.push(b'"');
        json.extend_from_slice(field.name.as_bytes());
        json.extend_from_slice(if field.is_repeated { b"\":[" } else { b"\":" });
    }

    fn end_field(&self, json: &mut Vec<u8>) {
        if self.last.is_some_and(|last| last.is_repeated) {
            json.push(b']');
        }
    }
}

/// Prints a varint's `number`, or the `content` of a string or of bytes.
fn print_scalar(kind: &Kind, number: u64, content: &[u8], json: &mut Vec<u8>) {
    let text = match kind {
        Kind::Bool => (number != 0).to_string(),
        Kind::Int32 => (number as i32).to_string(),
        Kind::Uint32 => (number as u32).to_string(),
        Kind::Int64 => format!("\"{}\"", number.cast_signed()),
        Kind::Uint64 => format!("\"{number}\""),
        Kind::Enum(values) => match values.iter().find(|(_, known)| *known == number as i32) {
            Some((name, _)) => format!("\"{name}\""),
            None => (number as i32).to_string(),
        },
        Kind::String => {
            let json = serde_json::Value::from(String::from_utf8_lossy(content)).to_string();
            kelson_shared::base::escape::json_for_terminal(&json).into_owned()
        }
        Kind::Bytes | Kind::Message(_) => {
            json.push(b'"');
            json.extend_from_slice(STANDARD.encode(content).as_bytes());
            json.push(b'"');
            return;
        }
    };
    json.extend_from_slice(text.as_bytes());
}

/// Reads a varint, or returns `None` if it is incomplete.
fn varint(bytes: &mut &[u8]) -> Result<Option<u64>, Malformed> {
    if bytes.len() < VARINT_BYTES_MAX && bytes.iter().all(|byte| byte & 0x80 != 0) {
        return Ok(None);
    }
    prost::encoding::decode_varint(bytes).map(Some).map_err(|_| Malformed)
}
