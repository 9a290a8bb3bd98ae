//! The rules for browsers on the client listeners: `--host-whitelist` against DNS rebinding, and `--cors`.
//! Neither authenticates a client.

use http::{HeaderMap, HeaderValue, Request, StatusCode, Version, header};

use super::{Reply, plain_text};
use crate::config::http::AllowList;

/// Returns the refusal of a request without TLS whose `Host` is not in `hosts`.
///
/// HTTP/2 is exempt: browsers use it only with TLS, and its `:authority` is not kept.
pub(crate) fn refuse_host<B>(hosts: &AllowList, request: &Request<B>) -> Option<Reply> {
    if hosts.allows_all() || request.version() == Version::HTTP_2 {
        return None;
    }
    let authority = match request.uri().authority() {
        Some(authority) => authority.as_str().as_bytes(),
        None => request
            .headers()
            .get(header::HOST)
            .map_or(&[][..], HeaderValue::as_bytes),
    };
    let authority = String::from_utf8_lossy(authority);
    let host = host_of(&authority);
    if hosts.allows(host) {
        return None;
    }
    tracing::warn!(host, "rejecting HTTP request to prevent DNS rebinding attacks");
    // etcd's text.
    let text = format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To fix this, choose one of the following options:\n\
         - Enable TLS, then any HTTPS request will be allowed.\n\
         - Add the hostname you want to use to the whitelist in settings.\n  \
         - e.g. etcd --host-whitelist {host:?}\n\n\
         This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n\n"
    );
    Some(plain_text(StatusCode::MISDIRECTED_REQUEST, text))
}

/// Returns the host of `host:port` without brackets. As in etcd, a text without a port is returned whole.
fn host_of(authority: &str) -> &str {
    let Some((host, _)) = authority.rsplit_once(':') else {
        return authority;
    };
    match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address,
        None if host.contains(':') => authority,
        None => host,
    }
}

/// Returns the value of `Access-Control-Allow-Origin` for a request, or `None` if its origin is not allowed.
pub(crate) fn allowed_origin(origins: &AllowList, request: &HeaderMap) -> Option<HeaderValue> {
    if origins.allows_all() {
        return Some(HeaderValue::from_static("*"));
    }
    let origin = request.get(header::ORIGIN)?;
    origins.allows(origin.to_str().ok()?).then(|| origin.clone())
}

/// Adds etcd's CORS headers for the result of [`allowed_origin`].
pub(crate) fn add_cors_headers(origins: &AllowList, origin: Option<HeaderValue>, response: &mut HeaderMap) {
    if !origins.allows_all() {
        response.insert(header::VARY, HeaderValue::from_static("Origin"));
    }
    let Some(origin) = origin else { return };
    response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    response.insert(
        header::ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
    );
    response.insert(
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("accept, content-type, authorization"),
    );
}

#[cfg(test)]
mod tests {
    use super::host_of;

    #[test]
    fn the_host_is_split_off_as_go_does() {
        for (authority, host) in [
            ("a:1", "a"),
            ("a", "a"),
            ("[::1]:1", "::1"),
            ("[::1]", "[::1]"),
            ("::1", "::1"),
            ("", ""),
        ] {
            assert_eq!(host_of(authority), host);
        }
    }
}
