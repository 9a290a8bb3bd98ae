//! YAML 1.1 as etcd reads it, with anchors and merge keys.
//!
//! A scalar keeps the text that was written. The setting's type decides whether `no` or `010` is a string, so
//! no value changes its type unnoticed. Unlike in etcd, a string such as `name: 007` therefore needs no
//! quotes. Source of the rules: `resolve.go` and `decode.go` of go-yaml v2.

mod events;

use std::collections::HashMap;

use base64::Engine;
use serde_json::Value;

use self::events::{Event, Parser};
use super::go_value;

/// Levels of nesting. etcd's deepest setting is at level 4.
const DEPTH_MAX: usize = 64;
/// Memory for the copies that anchors and aliases make, in bytes.
const COPIED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A value.
#[derive(Clone, Debug)]
pub(super) enum Node {
    Null,
    Scalar(Scalar),
    List(Vec<Node>),
    /// In the file's order, with merge keys expanded in place. Of repeated keys, the last one counts.
    Map(Vec<(String, Node)>),
}

/// A scalar other than null.
#[derive(Clone, Debug)]
pub(super) struct Scalar {
    pub(super) text: String,
    /// Whether quotes or a tag make it a string.
    is_string: bool,
}

impl Scalar {
    /// The boolean that the scalar spells, if any.
    pub(super) fn boolean(&self) -> Option<bool> {
        match self.text.as_str() {
            _ if self.is_string => None,
            "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => Some(true),
            "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => {
                Some(false)
            }
            _ => None,
        }
    }

    /// The integer that the scalar spells, if any. That includes a float without a fraction, such as the
    /// `8.589934592e+09` that Helm writes.
    pub(super) fn integer(&self) -> Option<i128> {
        if self.is_string || self.text.starts_with('_') {
            return None;
        }
        let digits = self.text.replace('_', "");
        let signed = || go_value::parse_int(&digits).ok().map(i128::from);
        let unsigned = || go_value::parse_uint(&digits).ok().map(i128::from);
        let float = || {
            let float = digits.parse::<f64>().ok()?;
            (float.fract() == 0.0 && float.abs() < 1e21).then_some(float as i128)
        };
        signed().or_else(unsigned).or_else(float)
    }
}

/// The first document of a stream.
pub(super) struct Document {
    pub(super) root: Node,
    /// Whether anything but empty documents follows it.
    pub(super) is_followed: bool,
    /// The further documents, up to the first that is invalid.
    pub(super) later: Vec<Node>,
}

/// Reads the first document. The error names the line.
pub(super) fn read(input: &[u8]) -> Result<Document, String> {
    let mut loader = Loader { parser: Parser::new(input), anchors: HashMap::new(), copied_bytes: 0 };
    let root = loader.next(0)?.unwrap_or(Node::Null);
    let mut later = Vec::new();
    let is_followed = loop {
        match loader.next(0) {
            Ok(Some(Node::Null)) => {}
            Ok(Some(document)) => later.push(document),
            end => break end.is_err() || !later.is_empty(),
        }
    };
    Ok(Document { root, is_followed, later })
}

/// Reads the first document as JSON in which every scalar is a string.
pub fn to_json(input: &[u8]) -> Result<Value, String> {
    fn convert(node: Node) -> Value {
        match node {
            Node::Null => Value::Null,
            Node::Scalar(scalar) => scalar.text.into(),
            Node::List(items) => items.into_iter().map(convert).collect(),
            Node::Map(entries) => entries.into_iter().map(|(key, value)| (key, convert(value))).collect(),
        }
    }
    Ok(convert(read(input)?.root))
}

struct Loader<'a> {
    parser: Parser<'a>,
    anchors: HashMap<String, Node>,
    copied_bytes: usize,
}

impl Loader<'_> {
    /// The next node at this depth, or `None` at the end of its parent.
    fn next(&mut self, depth: usize) -> Result<Option<Node>, String> {
        if depth > DEPTH_MAX {
            return Err(self.error("it is nested too deeply"));
        }
        let (anchor, node) = match self.parser.next()? {
            Event::End => return Ok(None),
            Event::Alias(name) => {
                let node = self.anchors.get(&name).cloned();
                let node = node.ok_or_else(|| self.error(&format!("unknown anchor {name:?}")))?;
                self.charge(&node, depth)?;
                (None, node)
            }
            Event::Scalar { anchor, tag, text, is_plain } => {
                (anchor, self.scalar(tag.as_deref(), text, is_plain)?)
            }
            Event::List(anchor) => {
                let mut items = Vec::new();
                while let Some(item) = self.next(depth + 1)? {
                    items.push(item);
                }
                (anchor, Node::List(items))
            }
            Event::Map(anchor) => (anchor, self.map(depth + 1)?),
        };
        if let Some(anchor) = anchor {
            self.charge(&node, depth)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    fn scalar(&self, tag: Option<&str>, mut text: String, is_plain: bool) -> Result<Node, String> {
        let is_string = match tag.map(|tag| tag.trim_start_matches("tag:yaml.org,2002:")) {
            None => !is_plain,
            Some("null" | "bool" | "int" | "float" | "merge") => false,
            Some("binary") => {
                let encoded: String = text.split_whitespace().collect();
                let bytes = base64::engine::general_purpose::STANDARD.decode(encoded);
                let bytes = bytes.map_err(|_| self.error("a !!binary value is not base64"))?;
                text = String::from_utf8_lossy(&bytes).into_owned();
                true
            }
            Some(_) => true,
        };
        Ok(match text.as_str() {
            "" | "~" | "null" | "Null" | "NULL" if !is_string => Node::Null,
            _ => Node::Scalar(Scalar { text, is_string }),
        })
    }

    fn map(&mut self, depth: usize) -> Result<Node, String> {
        let mut entries = Vec::new();
        while let Some(key) = self.next(depth)? {
            let Node::Scalar(key) = key else {
                return Err(self.error("a key is not a string"));
            };
            let value = self.next(depth)?.unwrap_or(Node::Null);
            if key.text != "<<" || key.is_string {
                entries.push((key.text, value));
                continue;
            }
            let sources = match value {
                Node::List(sources) => sources,
                source => vec![source],
            };
            // Of several merged maps, the first one counts.
            for source in sources.into_iter().rev() {
                let Node::Map(merged) = source else {
                    return Err(self.error("<< needs a map or a list of maps"));
                };
                entries.extend(merged);
            }
        }
        Ok(Node::Map(entries))
    }

    /// Counts a copy of `node` at `depth` against the limits.
    fn charge(&mut self, node: &Node, depth: usize) -> Result<(), String> {
        self.copied_bytes += size_of::<Node>();
        match node {
            Node::Null => {}
            Node::Scalar(scalar) => self.copied_bytes += scalar.text.len(),
            Node::List(items) => items.iter().try_for_each(|item| self.charge(item, depth + 1))?,
            Node::Map(entries) => entries.iter().try_for_each(|(key, value)| {
                self.copied_bytes += size_of::<String>() + key.len();
                self.charge(value, depth + 1)
            })?,
        }
        if depth > DEPTH_MAX || self.copied_bytes > COPIED_BYTES_MAX {
            return Err(self.error("its aliases expand too far"));
        }
        Ok(())
    }

    fn error(&self, problem: &str) -> String {
        format!("line {}: {problem}", self.parser.line())
    }
}
