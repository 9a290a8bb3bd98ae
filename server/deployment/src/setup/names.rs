//! The names and addresses of members and clients. What is accepted here needs no quoting in a path, a URL,
//! an environment file or a script.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use anyhow::{Context, anyhow, bail};
use kelson_shared::config::urls::Url;

/// Longest name, in bytes. Source: the limit of a common name in RFC 5280.
const NAME_BYTES_MAX: usize = 64;
/// Longest host name, and longest label in one, in bytes. Source: RFC 1035.
const HOST_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// Where a member is reached.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Address {
    Ip(IpAddr),
    /// In lower case.
    Host(String),
}

impl Address {
    /// Parses an IP address, with or without brackets, or a host name.
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let bracketed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let ip = match bracketed {
            Some(inner) => inner.parse::<Ipv6Addr>().ok().map(IpAddr::V6),
            None => text.parse().ok(),
        };
        match ip.map(|ip| ip.to_canonical()) {
            Some(ip) if ip.is_unspecified() || ip.is_multicast() => {
                Err(anyhow!("the other members cannot connect to it"))
            }
            Some(IpAddr::V6(ip)) if ip.is_unicast_link_local() => {
                Err(anyhow!("a link-local address is not supported"))
            }
            Some(ip) => Ok(Self::Ip(ip)),
            None if is_host_name(text) => Ok(Self::Host(text.to_ascii_lowercase())),
            None => Err(anyhow!(
                "expected an IP address or a host name without a scheme or a port, such as 10.0.0.1, fd00::1 or db1.example.com"
            )),
        }
    }

    /// Returns the host of a URL to listen on. A listener needs an IP address, so a member with a host name
    /// listens on all addresses.
    pub(super) fn for_listening(&self) -> String {
        match self {
            Self::Ip(_) => self.to_string(),
            Self::Host(_) => "0.0.0.0".to_owned(),
        }
    }
}

/// Writes the address as the host of a URL, so an IPv6 address is in brackets.
impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(IpAddr::V6(ip)) => write!(formatter, "[{ip}]"),
            Self::Ip(ip) => write!(formatter, "{ip}"),
            Self::Host(name) => formatter.write_str(name),
        }
    }
}

fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // A name that ends in a number is a mistyped IPv4 address.
    let is_numeric = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
    text.len() <= HOST_BYTES_MAX
        && text.split('.').all(is_label)
        && !text.rsplit('.').next().is_some_and(is_numeric)
}

/// A member as the command line names it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MemberAddress {
    pub name: String,
    pub address: Address,
}

impl MemberAddress {
    /// Parses `NAME=ADDRESS`.
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let Some((name, address)) = text.split_once('=') else {
            bail!("{text:?} is not NAME=ADDRESS, such as m1=10.0.0.1");
        };
        // The member's directory stands beside the scripts and the keys.
        let is_reserved = |name: &str| {
            ["push", "start"].contains(&name)
                || [".crt", ".key", ".keys", ".env"].iter().any(|end| name.ends_with(end))
        };
        check_name(name, is_reserved)?;
        Ok(Self {
            name: name.to_owned(),
            address: Address::parse(address).with_context(|| format!("invalid address {address:?}"))?,
        })
    }

    /// Checks that this member can be in one cluster with `other`.
    pub(crate) fn check_compatible_with(&self, other: &Self) -> anyhow::Result<()> {
        match (&self.address, &other.address) {
            _ if self.name.eq_ignore_ascii_case(&other.name) => {
                Err(anyhow!("two members have the name {}", self.name))
            }
            (own, others) if own == others => {
                Err(anyhow!("{} and {} both have the address {own}", other.name, self.name))
            }
            // Each would dial the other from an address that its certificate does not name.
            (Address::Ip(own), Address::Ip(others)) if own.is_ipv4() != others.is_ipv4() => Err(anyhow!(
                "{} and {} mix IPv4 and IPv6; give all members addresses of one kind, or host names",
                other.name,
                self.name
            )),
            _ => Ok(()),
        }
    }

    pub(crate) fn peer_url(&self) -> String {
        format!("https://{}:2380", self.address)
    }

    /// Whether one of `peer_urls` has this member's address.
    pub(crate) fn is_at(&self, peer_urls: &[String]) -> bool {
        let mut hosts = peer_urls.iter().filter_map(|url| Address::parse(Url::parse(url).ok()?.host()).ok());
        hosts.any(|host| host == self.address)
    }

    pub(crate) fn client_url(&self) -> String {
        format!("https://{}:2379", self.address)
    }
}

/// Checks the name of a client, whose files are `NAME.crt` and `NAME.key`.
pub(super) fn check_client(name: &str) -> anyhow::Result<()> {
    check_name(name, |name| ["peer-ca", "client-ca", "archive"].contains(&name))
}

/// Checks the name of a user on the machines.
pub(crate) fn check_login(name: &str) -> anyhow::Result<()> {
    match name.strip_prefix('_').unwrap_or(name) {
        name if check_name(name, |_| false).is_ok() => Ok(()),
        _ => Err(anyhow!("expected the name of a user, such as ubuntu")),
    }
}

/// Parses the value of `--ssh-user`.
pub(crate) fn parse_login(name: &str) -> anyhow::Result<String> {
    check_login(name).map(|()| name.to_owned())
}

/// Checks the name of a member, a client or a user. `is_reserved` is called with the name in lower case,
/// because a file system may ignore case.
fn check_name(name: &str, is_reserved: impl Fn(&str) -> bool) -> anyhow::Result<()> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte));
    if !is_valid {
        bail!(
            "invalid name {name:?}: expected up to {NAME_BYTES_MAX} letters, digits and the characters - _ . \
             @, with a letter or digit first, such as m1"
        );
    }
    match is_reserved(&name.to_ascii_lowercase()) {
        true => Err(anyhow!("invalid name {name:?}: it is reserved for a file in the cluster directory")),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_become_the_hosts_of_urls() {
        for (text, url) in [
            ("m1=10.0.0.1", "https://10.0.0.1:2380"),
            ("m1=FD00:0::1", "https://[fd00::1]:2380"),
            ("m1=[fd00::1]", "https://[fd00::1]:2380"),
            ("m1=::ffff:10.0.0.1", "https://10.0.0.1:2380"),
            ("db-3.example.com=DB3.example.com", "https://db3.example.com:2380"),
            ("3_a=3a", "https://3a:2380"),
        ] {
            assert_eq!(MemberAddress::parse(text).unwrap().peer_url(), url);
        }
    }

    #[test]
    fn nothing_that_a_path_or_a_shell_would_interpret_is_accepted() {
        let long = "a".repeat(65);
        let hostile =
            ["", ".", "..", "../a", "a/b", "-a", "a b", "a,b", "a\nb", "$(a)", "a;b", "a'", "*", "é", &long];
        for text in hostile {
            assert!(MemberAddress::parse(&format!("{text}=10.0.0.1")).is_err(), "{text}");
            assert!(MemberAddress::parse(&format!("m1={text}")).is_err(), "{text}");
            assert!(check_client(text).is_err(), "{text}");
        }
        for address in
            ["10.0.0.256", "10.0.1", "a:2380", "https://a", "0.0.0.0", "::", "fe80::1", "fd00::1%eth0", "[a]"]
        {
            assert!(MemberAddress::parse(&format!("m1={address}")).is_err(), "{address}");
        }
        for name in ["push", "Start", "archive.key", "cluster.env"] {
            assert!(MemberAddress::parse(&format!("{name}=a")).is_err(), "{name}");
        }
        for name in ["peer-ca", "Client-CA", "archive"] {
            assert!(check_client(name).is_err(), "{name}");
        }
    }
}
