//! HTTP responses that have their whole body.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::Full;

/// An answer with its whole body.
pub type Reply = Response<Full<Bytes>>;

pub const TEXT_PLAIN: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

pub fn reply(status: StatusCode, content_type: HeaderValue, body: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Full::new(body.into()));
    *reply.status_mut() = status;
    reply.headers_mut().insert(header::CONTENT_TYPE, content_type);
    reply
}

/// Plain text that browsers must not take for anything else, as Go's `http.Error` sends it.
pub fn plain_text(status: StatusCode, body: impl Into<Bytes>) -> Reply {
    let mut reply = reply(status, TEXT_PLAIN, body);
    reply.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    reply
}

pub fn not_found() -> Reply {
    plain_text(StatusCode::NOT_FOUND, "404 page not found\n")
}
