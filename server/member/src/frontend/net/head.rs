//! Responses to `HEAD` have no content (RFC 9110, section 9.3.2). hyper leaves it out only over HTTP/1.

use http::{Method, Request, Response, Version, header};
use hyper::body::Body;
use kelson_shared::base::reply::Reply;

/// Whether the response to `request` must pass through [`without_content`].
pub(super) fn is_over_http2<B>(request: &Request<B>) -> bool {
    request.method() == Method::HEAD && request.version() == Version::HTTP_2
}

/// Drops the content of `response`, and keeps its length in the headers if that is known.
pub(super) fn without_content(response: Response<impl Body>) -> Reply {
    let (mut head, content) = response.into_parts();
    if let Some(bytes @ 1..) = content.size_hint().exact() {
        head.headers.entry(header::CONTENT_LENGTH).or_insert(bytes.into());
    }
    Response::from_parts(head, Default::default())
}
