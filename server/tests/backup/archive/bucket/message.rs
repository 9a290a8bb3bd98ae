//! The HTTP/1.1 messages of the mock.

use std::collections::BTreeMap;
use std::io::{self, BufRead};

use url::form_urlencoded;

pub struct Request {
    /// The first line, decoded.
    pub line: String,
    pub method: String,
    /// The path, decoded.
    pub path: String,
    /// The query, as it was sent.
    pub query: String,
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Request {
    /// Reads all but the body, which is left as zeros of the right length.
    pub fn read_head(socket: &mut impl BufRead) -> io::Result<Self> {
        let head = socket.lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
        let head: Vec<String> = head.collect::<io::Result<_>>()?;
        let (first, rest) = head.split_first().ok_or(io::ErrorKind::UnexpectedEof)?;
        let headers = rest.iter().filter_map(|line| line.split_once(": "));
        let headers =
            BTreeMap::from_iter(headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())));
        let mut words = first.split(' ');
        let (method, target) = (words.next().expect("a method"), words.next().expect("a target"));
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        Ok(Self {
            line: decoded(first),
            method: method.to_owned(),
            path: decoded(path),
            query: query.to_owned(),
            body: vec![
                0;
                headers.get("content-length").map_or(0, |length| length.parse().expect("a number"))
            ],
            headers,
        })
    }

    /// Returns the value of a header, which is empty if there is none.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// Returns a parameter of the query.
    pub fn parameter(&self, name: &str) -> Option<String> {
        field(self.query.as_bytes(), name)
    }

    /// Returns a field of the form in the body.
    pub fn field(&self, name: &str) -> Option<String> {
        field(&self.body, name)
    }
}

fn field(form: &[u8], name: &str) -> Option<String> {
    let (_, value) = form_urlencoded::parse(form).find(|(known, _)| known == name)?;
    Some(value.into_owned())
}

fn decoded(text: &str) -> String {
    let form = format!("text={}", text.replace('&', "%26").replace('+', "%2B"));
    field(form.as_bytes(), "text").expect("it was just added")
}

pub struct Response {
    status: u16,
    headers: String,
    pub content: Vec<u8>,
}

impl Response {
    pub fn new(status: u16, content: impl Into<Vec<u8>>) -> Self {
        let headers = "etag: 1\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n".to_owned();
        Self { status, headers, content: content.into() }
    }

    /// Returns an error in the XML of all three providers.
    pub fn error(status: u16, code: &str, message: &str) -> Self {
        Self::new(status, format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
    }

    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }

    pub fn head(&self) -> String {
        let Self { status, headers, content } = self;
        format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n{headers}\r\n", content.len())
    }
}
