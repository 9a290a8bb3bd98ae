//! Reverse name lookups that see every name of an address.
//!
//! `getnameinfo` returns only one, but a pod has a PTR record for each service that selects it. So this file
//! reads `/etc/hosts` and queries the name servers itself, as Go's resolver does.

use std::fmt::Write;
use std::net::IpAddr;

use simple_dns::TYPE;

use super::dns::Servers;
use crate::base::blocking::spawn_blocking;

/// Whether `address` has a name that satisfies `wanted`: in `/etc/hosts`, in the DNS, or in another source of
/// the C library. Names have no trailing dot.
pub(crate) async fn has_name(address: IpAddr, wanted: impl Fn(&str) -> bool) -> bool {
    let wanted = |name: &String| wanted(name.trim_end_matches('.'));
    let read = |path| std::fs::read(path).unwrap_or_default();
    let files = spawn_blocking(move || {
        let names = in_hosts(&String::from_utf8_lossy(&read("/etc/hosts")), address);
        (names, Servers::of_system())
    });
    let Ok((names, servers)) = files.await else {
        return false;
    };
    if names.iter().any(wanted) {
        return true;
    }
    let pointers = servers.look_up(&arpa_name(address), TYPE::PTR).await;
    if pointers.iter().flatten().any(|pointer| wanted(&pointer.host)) {
        return true;
    }
    let name = spawn_blocking(move || dns_lookup::lookup_addr(&address)).await;
    matches!(name, Ok(Ok(name)) if wanted(&name))
}

/// The names and aliases of `address` on all lines of a hosts(5) file.
fn in_hosts(hosts: &str, address: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for line in hosts.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let listed = words.next().and_then(|word| word.parse::<IpAddr>().ok());
        if listed.is_some_and(|listed| listed.to_canonical() == address) {
            names.extend(words.map(str::to_owned));
        }
    }
    names
}

/// The name under which the DNS has the PTR records of `address` (RFC 1035, 3.5; RFC 3596, 2.5).
fn arpa_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(address) => {
            let mut name = String::new();
            for byte in address.octets().iter().rev() {
                write!(name, "{:x}.{:x}.", byte & 0xf, byte >> 4).expect("a String takes everything");
            }
            name + "ip6.arpa"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_and_alias_of_a_hosts_file_counts() {
        let hosts = "10.0.0.7 a b # c\n#10.0.0.7 d\n10.0.0.70 e\n\n::ffff:10.0.0.7\tf\r\n";
        assert_eq!(in_hosts(hosts, [10, 0, 0, 7].into()), ["a", "b", "f"]);
    }

    #[test]
    fn ipv6_addresses_are_reversed_by_nibble() {
        let expected = format!("b.a.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(22));
        assert_eq!(arpa_name("2001:db8::ab".parse().unwrap()), expected);
    }
}
