//! [`Scanner`]: checks the syntax of one JSON value (RFC 8259) as its bytes arrive, and finds its end.
//!
//! It does not recurse and reads each byte once, so invalid or deeply nested input is refused at its first
//! bad byte.

use kelson_shared::rpc::errors::ClientError;

use super::{invalid, is_space};

/// The deepest nesting of objects and arrays. Source: `maxNestingDepth` in Go's `encoding/json`.
const DEPTH_MAX: usize = 10_000;

/// What the next byte may be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Expect {
    #[default]
    Value,
    ValueOrClose,
    Key,
    KeyOrClose,
    Colon,
    CommaOrClose,
    /// A byte of a string.
    Text,
    /// The byte after a backslash.
    Escape,
    /// One of this many remaining digits of `\u`.
    Hex(u8),
    /// The byte at this position of `true`, `false` or `null`.
    Literal(&'static str, usize),
    Number(Number),
    /// The value has ended.
    Nothing,
}

/// The part of a number that was read last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Number {
    Minus,
    Zero,
    Integer,
    Point,
    Fraction,
    E,
    ExponentSign,
    Exponent,
}

/// The state within one value.
#[derive(Debug, Default)]
pub(crate) struct Scanner {
    expect: Expect,
    /// The closing bracket of each open object and array.
    open: Vec<u8>,
    /// Whether the current string is a key.
    is_key: bool,
}

impl Scanner {
    /// Reads the next bytes. Once the value has ended, returns how many of `bytes` belong to it.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<Option<usize>, ClientError> {
        let mut position = 0;
        while self.expect != Expect::Nothing {
            if self.expect == Expect::Text {
                let rest = &bytes[position..];
                position +=
                    rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | ..0x20)).unwrap_or(rest.len());
            }
            let Some(&byte) = bytes.get(position) else {
                return Ok(None);
            };
            let is_taken = self
                .step(byte)
                .map_err(|context| invalid(format!("invalid character {} {context}", quoted(byte))))?;
            position += usize::from(is_taken);
        }
        Ok(Some(position))
    }

    /// Checks that the value can end with the input. Only a number has no closing byte.
    pub(crate) fn finish(&mut self) -> Result<(), ClientError> {
        match self.push(b" ") {
            Ok(Some(_)) => Ok(()),
            _ => Err(invalid("unexpected EOF".to_owned())),
        }
    }

    /// Advances over `byte`. Returns false if it ended a number and must be read again. The error is Go's
    /// description of the context.
    fn step(&mut self, byte: u8) -> Result<bool, String> {
        use Expect::*;
        let is_in_object = self.open.last() == Some(&b'}');
        self.expect = match (self.expect, byte) {
            (Value | ValueOrClose | Key | KeyOrClose | Colon | CommaOrClose, _) if is_space(byte) => {
                self.expect
            }
            (ValueOrClose | KeyOrClose | CommaOrClose, _) if self.open.last() == Some(&byte) => {
                self.open.pop();
                self.after_value()
            }
            (Value | ValueOrClose, _) => self.begin_value(byte)?,
            (Key | KeyOrClose, b'"') => {
                self.is_key = true;
                Text
            }
            (Key | KeyOrClose, _) => return Err("looking for beginning of object key string".into()),
            (Colon, b':') => Value,
            (Colon, _) => return Err("after object key".into()),
            (CommaOrClose, b',') if is_in_object => Key,
            (CommaOrClose, b',') => Value,
            (CommaOrClose, _) if is_in_object => return Err("after object key:value pair".into()),
            (CommaOrClose, _) => return Err("after array element".into()),
            (Text, b'"') if self.is_key => Colon,
            (Text, b'"') => self.after_value(),
            (Text, b'\\') => Escape,
            (Text, ..0x20) => return Err("in string literal".into()),
            (Text, _) | (Escape, b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't') => Text,
            (Escape, b'u') => Hex(4),
            (Escape, _) => return Err("in string escape code".into()),
            (Hex(_), _) if !byte.is_ascii_hexdigit() => {
                return Err("in \\u hexadecimal character escape".into());
            }
            (Hex(1), _) => Text,
            (Hex(left), _) => Hex(left - 1),
            (Literal(word, at), _) if word.as_bytes()[at] != byte => {
                return Err(format!("in literal {word} (expecting {})", quoted(word.as_bytes()[at])));
            }
            (Literal(word, at), _) if at + 1 == word.len() => self.after_value(),
            (Literal(word, at), _) => Literal(word, at + 1),
            (Number(part), _) => match part.next(byte)? {
                Some(part) => Number(part),
                None => {
                    self.expect = self.after_value();
                    return Ok(false);
                }
            },
            (Nothing, _) => return Ok(false),
        };
        Ok(true)
    }

    fn begin_value(&mut self, byte: u8) -> Result<Expect, &'static str> {
        Ok(match byte {
            b'{' | b'[' if self.open.len() == DEPTH_MAX => return Err("exceeded max depth"),
            b'{' => {
                self.open.push(b'}');
                Expect::KeyOrClose
            }
            b'[' => {
                self.open.push(b']');
                Expect::ValueOrClose
            }
            b'"' => {
                self.is_key = false;
                Expect::Text
            }
            b't' => Expect::Literal("true", 1),
            b'f' => Expect::Literal("false", 1),
            b'n' => Expect::Literal("null", 1),
            b'-' => Expect::Number(Number::Minus),
            b'0' => Expect::Number(Number::Zero),
            b'1'..=b'9' => Expect::Number(Number::Integer),
            _ => return Err("looking for beginning of value"),
        })
    }

    fn after_value(&self) -> Expect {
        if self.open.is_empty() { Expect::Nothing } else { Expect::CommaOrClose }
    }
}

impl Number {
    /// Returns the part that `byte` belongs to, or `None` if the number ended before it.
    fn next(self, byte: u8) -> Result<Option<Self>, &'static str> {
        use Number::*;
        Ok(Some(match (self, byte) {
            (Minus, b'0') => Zero,
            (Minus | Integer, b'0'..=b'9') => Integer,
            (Minus, _) => return Err("in numeric literal"),
            (Zero | Integer, b'.') => Point,
            (Point | Fraction, b'0'..=b'9') => Fraction,
            (Point, _) => return Err("after decimal point in numeric literal"),
            (Zero | Integer | Fraction, b'e' | b'E') => E,
            (E, b'+' | b'-') => ExponentSign,
            (E | ExponentSign | Exponent, b'0'..=b'9') => Exponent,
            (E | ExponentSign, _) => return Err("in exponent of numeric literal"),
            (Zero | Integer | Fraction | Exponent, _) => return Ok(None),
        }))
    }
}

/// Returns `byte` as Go quotes a character.
fn quoted(byte: u8) -> String {
    match byte {
        b'"' => "'\"'".to_owned(),
        0xa1.. => format!("'{}'", char::from(byte)),
        _ => format!("'{}'", byte.escape_ascii()),
    }
}
