//! The status page's files and responses, which a member and `kelson status --serve` both send. `assets/` has
//! the page, as plain HTML, CSS and JavaScript modules.
//!
//! The files hold no data, so they are public. No response has CORS headers, whatever `--cors` allows: a
//! browser presents its client certificate on behalf of any page, so another origin must not be able to read
//! the result.

use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode, header};
use serde::Serialize;

use super::report::Failure;
use crate::base::key_text;
use crate::base::manual::MANUAL_URL;
use crate::base::reply::{Reply, not_found, reply};

/// The path of the [`super::report::Report`].
pub const REPORT_PATH: &str = "/status/json";
/// The path that exchanges a `Login` for a `Session`.
pub const LOGIN_PATH: &str = "/status/login";

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The path, content type and content of each file.
const FILES: [(&str, &str, &str); 11] = [
    ("/status", "text/html; charset=utf-8", include_str!("assets/index.html")),
    ("/status/style.css", "text/css; charset=utf-8", include_str!("assets/style.css")),
    ("/status/icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
    ("/status/api.js", SCRIPT, include_str!("assets/api.js")),
    ("/status/app.js", SCRIPT, include_str!("assets/app.js")),
    ("/status/chart.js", SCRIPT, include_str!("assets/chart.js")),
    ("/status/dom.js", SCRIPT, include_str!("assets/dom.js")),
    ("/status/format.js", SCRIPT, include_str!("assets/format.js")),
    ("/status/prefix.js", SCRIPT, include_str!("assets/prefix.js")),
    ("/status/verdict.js", SCRIPT, include_str!("assets/verdict.js")),
    ("/status/views.js", SCRIPT, include_str!("assets/views.js")),
];

/// The headers of every response. Trusted Types make the browser refuse any assignment of a string as markup.
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

/// Longest prefix that can be requested, in bytes. Each row of the response repeats it.
const PREFIX_BYTES_MAX: usize = 1024;

/// The program that sends the page. The page's advice on a failed request depends on it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Server {
    Member,
    /// `kelson status --serve`.
    Command,
}

/// Responds with the page's file at `path`.
pub fn file(path: &str, server: Server) -> Reply {
    if path == "/status/" {
        let mut redirect = with_header(Reply::default(), header::LOCATION, "../status");
        *redirect.status_mut() = StatusCode::TEMPORARY_REDIRECT;
        return redirect;
    }
    let Some(&(_, kind, text)) = FILES.iter().find(|(known, ..)| *known == path) else {
        return not_found();
    };
    let server = if server == Server::Command { "command" } else { "member" };
    let content = match path {
        "/status" => Bytes::from(text.replace("{MANUAL_URL}", MANUAL_URL).replace("{SERVER}", server)),
        _ => Bytes::from(text),
    };
    reply(StatusCode::OK, HeaderValue::from_static(kind), content)
}

/// Returns the bytes of a `prefix` in a request, or why it is refused.
pub fn parse_prefix(prefix: &str) -> Result<Vec<u8>, String> {
    match key_text::unescape(prefix) {
        Some(prefix) if prefix.len() <= PREFIX_BYTES_MAX => Ok(prefix),
        Some(_) => Err(format!("a prefix has at most {PREFIX_BYTES_MAX} bytes")),
        None => Err(r"in a prefix, a backslash must begin \\ or \xNN".to_owned()),
    }
}

/// Adds the headers that keep other origins and injected markup out.
pub fn protect(mut response: Reply) -> Reply {
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Responds with a [`Failure`].
pub fn failure(status: StatusCode, error: &str) -> Reply {
    json(status, &Failure { error: error.to_owned() })
}

/// Responds with `document`.
pub fn json(status: StatusCode, document: &impl Serialize) -> Reply {
    let json = serde_json::to_string(document).expect("the documents have no map and no custom serializer");
    let body = format!("{}\n", crate::base::escape::json_for_terminal(&json));
    reply(status, HeaderValue::from_static("application/json"), body)
}

pub fn with_header(mut reply: Reply, name: HeaderName, value: &'static str) -> Reply {
    reply.headers_mut().insert(name, HeaderValue::from_static(value));
    reply
}
