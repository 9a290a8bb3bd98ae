//! Redirects a path with `//`, `.` or `..` to its canonical form, as Go's `http.ServeMux` does. A client
//! whose base URL ends with a slash sends such paths.

use http::{HeaderValue, StatusCode, Uri, header};
use kelson_shared::base::reply::Reply;

/// Returns the redirect for `uri`, or `None` if its path is canonical. Code 307 keeps the method and the
/// body.
pub(crate) fn redirect(uri: &Uri) -> Option<Reply> {
    let path = uri.path();
    // Browsers read `/\host` as the address of another server.
    if !path.starts_with('/') || path.contains('\\') || !(path.contains("//") || path.contains("/.")) {
        return None;
    }
    let mut location = canonical(path);
    if location == path {
        return None;
    }
    if let Some(query) = uri.query() {
        location = format!("{location}?{query}");
    }
    let mut reply = Reply::default();
    *reply.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    reply.headers_mut().insert(header::LOCATION, HeaderValue::try_from(location).ok()?);
    Some(reply)
}

fn canonical(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    if path.ends_with('/') {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_that_is_not_canonical_is_redirected_and_never_to_another_server() {
        for (target, location) in [
            ("//health?a=b", Some("/health?a=b")),
            ("/a/./b/../c//", Some("/a/c/")),
            ("/..//example.com", Some("/example.com")),
            ("//", Some("/")),
            ("//\\example.com", None),
            ("/.well-known", None),
            ("/health/", None),
            ("*", None),
        ] {
            let reply = redirect(&Uri::from_static(target));
            let found = reply.as_ref().map(|reply| reply.headers()[header::LOCATION].to_str().unwrap());
            assert_eq!(found, location, "{target}");
        }
    }
}
