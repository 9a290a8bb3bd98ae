//! The URLs that flags accept: `http`, `https`, `unix` and `unixs`, with etcd's error texts.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use crate::base::list;
use crate::base::socket::{self, Address};

/// How a listener speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// TCP in the clear.
    Http,
    /// TCP under TLS.
    Https,
    /// A Unix socket in the clear.
    Unix,
    /// A Unix socket under TLS.
    Unixs,
}

impl Scheme {
    /// As written before `://`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Unix => "unix",
            Self::Unixs => "unixs",
        }
    }
}

/// One URL of a flag. The order is that of its text.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Url {
    text: String,
}

impl Url {
    /// Reads one URL; white space around it does not count. The error is etcd's.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (scheme, after_scheme) = text.split_once(':').unwrap_or_default();
        let scheme = scheme.to_ascii_lowercase();
        match scheme.as_str() {
            "unix" | "unixs" => {}
            "http" | "https" => {
                let rest = after_scheme.strip_prefix("//").unwrap_or_default();
                let authority_end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
                let (authority, path) = rest.split_at(authority_end);
                if split_host_port(authority).is_none() {
                    return Err(format!(r#"URL address does not have the form "host:port": {text}"#));
                }
                if !path.is_empty() {
                    return Err(format!("URL must not contain a path: {text}"));
                }
            }
            _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {text}")),
        }
        Ok(Self { text: format!("{scheme}:{after_scheme}") })
    }

    /// Reads an endpoint as etcd's client does: a URL, or `host:port`, which has TLS if `is_secure`.
    pub fn of_endpoint(endpoint: &str, is_secure: bool) -> Result<Self, String> {
        let endpoint = endpoint.trim();
        if endpoint.contains("://") || endpoint.starts_with("unix:") || endpoint.starts_with("unixs:") {
            return Self::parse(endpoint);
        }
        Self::parse(&format!("{}://{endpoint}", if is_secure { "https" } else { "http" }))
    }

    /// Reads a list that commas or line breaks separate: sorted, each URL once, never empty.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let mut urls = list::with_commas(text).split(',').map(Self::parse).collect::<Result<Vec<_>, _>>()?;
        urls.sort();
        urls.dedup();
        Ok(urls)
    }

    /// The URL as it was written, with its scheme in lower case.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// How to speak there.
    pub fn scheme(&self) -> Scheme {
        match self.text.split_once(':') {
            Some(("https", _)) => Scheme::Https,
            Some(("unix", _)) => Scheme::Unix,
            Some(("unixs", _)) => Scheme::Unixs,
            _ => Scheme::Http,
        }
    }

    /// Whether TLS is spoken there.
    pub fn is_tls(&self) -> bool {
        matches!(self.scheme(), Scheme::Https | Scheme::Unixs)
    }

    /// Whether it names a host and a port, not a file.
    pub fn is_tcp(&self) -> bool {
        matches!(self.scheme(), Scheme::Http | Scheme::Https)
    }

    /// `host:port`, or the path of a Unix socket, which may be written as `unix:///path` or `unix:/path`.
    pub fn authority(&self) -> &str {
        let (_, rest) = self.text.split_once(':').unwrap_or_default();
        rest.strip_prefix("//").unwrap_or(rest)
    }

    /// Host without brackets; empty for a Unix socket whose path is not of the form `host:port`.
    pub fn host(&self) -> &str {
        split_host_port(self.authority()).map_or("", |(host, _)| host)
    }

    /// As [`Self::host`], without the zone of an IPv6 address such as `fe80::1%25eth0`. A certificate names
    /// no zone.
    pub fn host_without_zone(&self) -> &str {
        match self.host().split_once('%') {
            Some((address, _)) if address.parse::<Ipv6Addr>().is_ok() => address,
            _ => self.host(),
        }
    }

    /// Port as written; empty for Unix sockets.
    pub fn port(&self) -> &str {
        split_host_port(self.authority()).map_or("", |(_, port)| port)
    }

    /// The same URL with another host.
    pub fn with_host(&self, host: IpAddr) -> Self {
        let port = self.port();
        let scheme = self.scheme().name();
        let text = match host {
            IpAddr::V4(host) => format!("{scheme}://{host}:{port}"),
            IpAddr::V6(host) => format!("{scheme}://[{host}]:{port}"),
        };
        Self { text }
    }

    /// The address to bind, for TCP schemes: `localhost` is 127.0.0.1, as where Go listens; other names are
    /// refused, because a listener must not depend on a name service.
    pub fn bind_address(&self) -> Result<SocketAddr, String> {
        if self.host_without_zone() != self.host() {
            let address = self.resolve().ok().and_then(|found| found.first().copied());
            return address
                .ok_or_else(|| format!("unknown zone or invalid port in URL for binding ({self})"));
        }
        let host = match self.host() {
            "localhost" => IpAddr::from([127, 0, 0, 1]),
            host => host.parse().map_err(|_| format!("expected IP in URL for binding ({self})"))?,
        };
        let port = self.port().parse().map_err(|_| format!("invalid port in URL for binding ({self})"))?;
        Ok(SocketAddr::new(host, port))
    }

    /// Where a listener for this URL binds.
    pub fn listen_address(&self) -> Result<Address, String> {
        match self.authority() {
            _ if self.is_tcp() => self.bind_address().map(Address::Tcp),
            "" => Err(format!("expected a path in URL for binding ({self})")),
            path => Ok(Address::Unix(path.into())),
        }
    }

    /// Every address the host resolves to, sorted; asks the name service.
    pub fn resolve(&self) -> std::io::Result<Vec<SocketAddr>> {
        let mut addresses = socket::resolve(self.authority())?;
        for address in &mut addresses {
            address.set_ip(address.ip().to_canonical());
        }
        addresses.sort();
        addresses.dedup();
        Ok(addresses)
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A URL whose host did not resolve.
#[derive(Debug, thiserror::Error)]
#[error("failed to resolve {:?}: {error}", url.as_str())]
pub struct Unresolved {
    pub url: Url,
    pub error: std::io::Error,
}

/// Whether each URL of either list has a counterpart in the other: the same text or, for TCP, a common
/// address. Blocks on name resolution if the texts differ.
pub fn same_endpoints(ours: &[Url], theirs: &[Url]) -> Result<bool, Unresolved> {
    let resolve = |url: &Url| url.resolve().map_err(|error| Unresolved { url: url.clone(), error });
    let has_counterpart = |url: &Url, others: &[Url]| {
        if others.contains(url) || !url.is_tcp() {
            return Ok(others.contains(url));
        }
        let addresses = resolve(url)?;
        let mut found = Ok(false);
        for other in others.iter().filter(|other| other.is_tcp()) {
            match resolve(other) {
                Ok(known) if known.iter().any(|address| addresses.contains(address)) => return Ok(true),
                Ok(_) => {}
                Err(cause) => found = Err(cause),
            }
        }
        found
    };
    for (urls, others) in [(ours, theirs), (theirs, ours)] {
        for url in urls {
            if !has_counterpart(url, others)? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// The URLs with commas between them.
pub fn join(urls: &[Url]) -> String {
    let texts: Vec<&str> = urls.iter().map(Url::as_str).collect();
    texts.join(",")
}

/// Go's `net.SplitHostPort`, as far as URLs need it: one colon, or brackets around an IPv6 host.
fn split_host_port(authority: &str) -> Option<(&str, &str)> {
    let (host, port) = match authority.strip_prefix('[') {
        Some(bracketed) => {
            let (host, rest) = bracketed.split_once(']')?;
            (host, rest.strip_prefix(':')?)
        }
        None => authority.split_once(':')?,
    };
    let plain = |text: &str| !text.contains(['[', ']', '@']);
    (plain(host) && plain(port) && !port.contains(':')).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_taken_apart() {
        let url = Url::parse(" http://10.0.0.1:2379 ").expect("valid");
        assert_eq!((url.host(), url.port(), url.scheme()), ("10.0.0.1", "2379", Scheme::Http));
        let url = Url::parse("https://[::1]:2379").expect("valid");
        assert_eq!((url.host(), url.port(), url.scheme()), ("::1", "2379", Scheme::Https));
        for text in ["unix:///run/k.sock", "unix:/run/k.sock", "UNIX:///run/k.sock"] {
            let url = Url::parse(text).expect("valid");
            assert_eq!((url.authority(), url.scheme()), ("/run/k.sock", Scheme::Unix));
        }
        assert_eq!(Url::parse("HTTP://A:1").expect("valid").as_str(), "http://A:1");
    }

    #[test]
    fn malformed_urls_are_refused_in_etcds_words() {
        for (text, message) in [
            ("foo", "URL scheme must be http, https, unix, or unixs: foo"),
            ("", "URL scheme must be http, https, unix, or unixs: "),
            ("ftp://a:1", "URL scheme must be http, https, unix, or unixs: ftp://a:1"),
            ("http://a", "URL address does not have the form \"host:port\": http://a"),
            ("http://::1:2379", "URL address does not have the form \"host:port\": http://::1:2379"),
            ("http://a:1/", "URL must not contain a path: http://a:1/"),
            ("http://a:1/x", "URL must not contain a path: http://a:1/x"),
        ] {
            assert_eq!(Url::parse(text), Err(message.to_owned()), "{text}");
        }
    }

    #[test]
    fn lists_are_sorted_and_each_url_counts_once() {
        let urls = Url::parse_list("http://b:1,http://a:1, http://b:1").expect("valid");
        assert_eq!(join(&urls), "http://a:1,http://b:1");
    }

    #[test]
    fn only_addresses_and_localhost_can_be_bound() {
        let bound = |text| Url::parse(text).expect("valid").bind_address();
        assert_eq!(bound("http://localhost:2379"), Ok(SocketAddr::from(([127, 0, 0, 1], 2379))));
        assert_eq!(bound("http://0.0.0.0:1"), Ok(SocketAddr::from(([0, 0, 0, 0], 1))));
        assert_eq!(
            bound("http://example.com:2379"),
            Err("expected IP in URL for binding (http://example.com:2379)".to_owned())
        );
        assert!(bound("http://127.0.0.1:99999").is_err());
    }
}
