//! The rules that keep web pages away from the listeners. Neither authenticates a client.
//!
//! * **Origin.** A browser sends a form, a simple POST or a WebSocket to any site that a page names, and only
//!   hides the response. So a request from another origin is refused unless `--cors` lists that origin.
//! * **Host.** With DNS rebinding, a page's own name resolves to the member, so the origin matches. A
//!   certificate rules that out. Without TLS, the member therefore checks the name in `Host`.

use std::borrow::Cow;
use std::net::IpAddr;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Version, header};
use kelson_shared::base::key_text::bounded;
use kelson_shared::base::reply::{Reply, plain_text};
use kelson_shared::config::http::{AllowList, HttpSettings};

use super::is_health_path;

/// How a browser rates the relation between a page and the URL that it requests. A page cannot set it.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const PRIORITY: HeaderName = HeaderName::from_static("priority");

/// How a client has reached a listener.
pub(crate) struct Arrival {
    /// Whether the connection has TLS.
    pub is_secure: bool,
    /// The TLS server name or else the local address, with the local port. It stands in for the `:authority`
    /// of HTTP/2, which is not kept. Empty on a Unix socket.
    pub authority: String,
}

/// Returns the refusal of a request that a foreign web page may have sent.
pub(crate) fn refuse<B>(settings: &HttpSettings, arrival: &Arrival, request: &Request<B>) -> Option<Reply> {
    // Browsers use HTTP/2 only with TLS.
    if !arrival.is_secure
        && request.version() != Version::HTTP_2
        && let Some(refusal) = refuse_host(settings, request)
    {
        return Some(refusal);
    }
    if is_safe_from_any_origin(request) {
        return None;
    }
    refuse_origin(&settings.origins, arrival, request)
}

/// Whether `request` asks for a file of the status page, or is its login. A browser sends `Origin` with
/// these, which differs from `Host` behind a proxy. The files hold no data, and the login accepts only JSON,
/// which another origin can send only after a preflight that is refused.
fn is_safe_from_any_origin<B>(request: &Request<B>) -> bool {
    let name = request.uri().path().strip_prefix("/status/");
    name.is_some_and(|name| name != "json") && request.method() != Method::OPTIONS
}

/// Whether `request` is the call of a gRPC library, for which `origin` is ordinary metadata. A browser sends
/// this content type to another origin only after a preflight, which is refused, and uses HTTP/2 only where
/// it also rates the site.
fn is_from_grpc_library<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && content_type.is_some_and(|value| value == "application/grpc" || value == "application/grpc+proto")
        && !request.headers().contains_key(FETCH_SITE)
}

fn refuse_host<B>(settings: &HttpSettings, request: &Request<B>) -> Option<Reply> {
    let authority = authority_of(request).unwrap_or_default();
    let host = host_of(&authority);
    let is_host = |name: &str| name.eq_ignore_ascii_case(host);
    let text = if settings.hosts.is_empty() {
        let is_own = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || is_host("localhost")
            || settings.advertised_hosts.iter().any(|name| is_host(name));
        if is_own || is_health_path(request.uri().path()) || !is_from_browser(request) {
            return None;
        }
        format!(
            "This member does not serve browsers under the name {host:?}, to prevent DNS rebinding.\n\n\
             Use its IP address, localhost, a name that it advertises, or TLS. If the name is yours, you can \
             also add it to --advertise-client-urls, or list it in --host-whitelist. That flag applies to all \
             HTTP/1 clients without TLS, so list the names and addresses that programs and probes use too.\n"
        )
    } else if settings.hosts.allows(is_host) {
        return None;
    } else {
        // etcd's text.
        format!(
            "\netcd received your request, but the Host header was unrecognized.\n\n\
             To fix this, choose one of the following options:\n\
             - Enable TLS, then any HTTPS request will be allowed.\n\
             - Add the hostname you want to use to the whitelist in settings.\n  \
             - e.g. etcd --host-whitelist {host:?}\n\n\
             This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n\n"
        )
    };
    tracing::warn!(host = bounded(host), "rejecting HTTP request to prevent DNS rebinding attacks");
    Some(plain_text(StatusCode::MISDIRECTED_REQUEST, text))
}

/// Whether a browser may have sent `request`. Some browsers let a page replace `User-Agent`, so the headers
/// that a page cannot remove count too.
fn is_from_browser<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let agent = headers.get(header::USER_AGENT).map(text_of).unwrap_or_default();
    // PowerShell and monitoring services also call themselves Mozilla.
    let is_imitation = agent.contains("PowerShell/") || agent.contains("(compatible;");
    if (agent.starts_with("Mozilla/") && !is_imitation) || headers.contains_key(FETCH_SITE) {
        return true;
    }
    // A page cannot change the headers of a WebSocket, and libraries send an origin and a language too.
    if headers.contains_key(header::UPGRADE) {
        return false;
    }
    // A browser sends its origin with every other method, and the version is no secret.
    let may_lack_origin = request.method().is_safe() && request.uri().path() != "/version";
    headers.contains_key(header::ORIGIN) || (may_lack_origin && has_browser_language(headers))
}

/// Whether a browser may have added the `Accept-Language` in `headers`. A browser sends no mode without a
/// site.
///
/// The `fetch` of Node and of Deno sends `*`. Firefox lets a page do the same, but still shows in what no
/// page can change: it sends `Connection` after `Accept-Encoding`, and a priority with each `fetch`.
fn has_browser_language(headers: &HeaderMap) -> bool {
    let Some(language) = headers.get(header::ACCEPT_LANGUAGE) else {
        return false;
    };
    let mut after_encoding = headers.keys().skip_while(|name| **name != header::ACCEPT_ENCODING);
    let is_firefox = after_encoding.any(|name| name == header::CONNECTION) || headers.contains_key(PRIORITY);
    (language != "*" || is_firefox) && !headers.contains_key(FETCH_MODE)
}

fn refuse_origin<B>(origins: &AllowList, arrival: &Arrival, request: &Request<B>) -> Option<Reply> {
    let origin = text_of(request.headers().get(header::ORIGIN)?);
    // The browser's own verdict also holds behind a proxy that rewrites `Host`. Browsers send it only to
    // `https` and loopback URLs, and not all of them for a WebSocket.
    let is_own = match request.headers().get(FETCH_SITE) {
        Some(site) => site == "same-origin",
        None => is_origin_of(&origin, authority_of(request).as_deref().unwrap_or(&arrival.authority)),
    };
    if is_own || lists(origins, &origin) || is_from_grpc_library(request) {
        return None;
    }
    tracing::warn!(
        origin = bounded(&*origin),
        "rejecting HTTP request from an origin that --cors does not list"
    );
    let text = format!(
        "This member does not serve web pages of the origin {origin:?}. To allow a page that you trust, list its \
         origin in --cors.\n"
    );
    Some(plain_text(StatusCode::FORBIDDEN, text))
}

/// Whether `origin` has the host and the port of `authority`. The scheme may differ from the listener's,
/// because a proxy may have ended TLS.
fn is_origin_of(origin: &str, authority: &str) -> bool {
    let (scheme, own) = split_origin(origin);
    !own.is_empty() && own.eq_ignore_ascii_case(without_default_port(scheme, authority))
}

/// Whether `origins` allow `origin`. etcd requires a port in each entry, and browsers omit a default port.
fn lists(origins: &AllowList, origin: &str) -> bool {
    origins.allows(|listed| split_origin(&listed.to_ascii_lowercase()) == split_origin(origin))
}

/// Returns the scheme of `origin`, and its authority without the default port.
fn split_origin(origin: &str) -> (&str, &str) {
    let (scheme, authority) = origin.split_once("://").unwrap_or(("", origin));
    (scheme, without_default_port(scheme, authority.trim_end_matches('/')))
}

fn without_default_port<'a>(scheme: &str, authority: &'a str) -> &'a str {
    let port = if scheme == "https" { ":443" } else { ":80" };
    authority.strip_suffix(port).unwrap_or(authority)
}

/// Returns the `host:port` that `request` is addressed to, if it says so.
fn authority_of<B>(request: &Request<B>) -> Option<Cow<'_, str>> {
    match request.uri().authority() {
        Some(authority) => Some(authority.as_str().into()),
        None => request.headers().get(header::HOST).map(text_of),
    }
}

fn text_of(value: &HeaderValue) -> Cow<'_, str> {
    String::from_utf8_lossy(value.as_bytes())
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
    lists(origins, &text_of(origin)).then(|| origin.clone())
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
    use super::*;

    #[test]
    fn an_origin_matches_only_its_own_host_and_port() {
        for (origin, authority, is_own) in [
            ("http://a:2379", "a:2379", true),
            ("http://[::1]:2379", "[::1]:2379", true),
            ("http://A:2379/", "a:2379", true),
            ("https://a", "a:443", true),
            ("http://a:80", "a", true),
            ("http://a", "a:443", false),
            ("http://a", "a:2379", false),
            ("http://a:3000", "a:2379", false),
            ("http://a.b:2379", "a:2379", false),
            ("null", "a:2379", false),
            ("", "", false),
        ] {
            assert_eq!(is_origin_of(origin, authority), is_own, "{origin} at {authority}");
        }
    }

    #[test]
    fn only_a_grpc_library_may_send_any_origin() {
        let arrival = Arrival { is_secure: true, authority: "m:2379".to_owned() };
        for (version, content_type, site, is_served) in [
            (Version::HTTP_2, "application/grpc", None, true),
            (Version::HTTP_2, "application/grpc", Some("cross-site"), false),
            (Version::HTTP_2, "text/plain", None, false),
            (Version::HTTP_11, "application/grpc", None, false),
        ] {
            let mut request = Request::post("/etcdserverpb.KV/Put")
                .version(version)
                .header(header::ORIGIN, "https://billing.example")
                .header(header::CONTENT_TYPE, content_type);
            if let Some(site) = site {
                request = request.header(FETCH_SITE, site);
            }
            let refusal = refuse_origin(&AllowList::default(), &arrival, &request.body(()).unwrap());
            assert_eq!(refusal.is_none(), is_served, "{version:?} {content_type} {site:?}");
        }
    }

    #[test]
    fn the_host_is_split_off_as_go_does() {
        for (authority, host) in
            [("a:1", "a"), ("a", "a"), ("[::1]:1", "::1"), ("[::1]", "[::1]"), ("::1", "::1"), ("", "")]
        {
            assert_eq!(host_of(authority), host);
        }
    }
}
