//! Reverse name lookups that see every name of an address.
//!
//! `getnameinfo` returns only one, but a pod has a PTR record for each service that selects it. So this file reads
//! `/etc/hosts` and queries the name servers itself, as Go's resolver does.

use std::fmt::Write;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::spawn_blocking;

const DNS_PORT: u16 = 53;
/// Name servers that are queried. Source: `MAXNS` in resolv.conf(5).
const SERVERS_MAX: usize = 3;
/// Largest `timeout` in seconds, and largest `attempts`. Source: resolv.conf(5).
const TIMEOUT_SECONDS_MAX: u32 = 30;
const ATTEMPTS_MAX: u32 = 5;
/// Largest response that is read from a datagram. Without EDNS, a server sends at most 512 bytes.
const DATAGRAM_BYTES_MAX: usize = 4096;

/// Whether `address` has a name that satisfies `wanted`: in `/etc/hosts`, in the DNS, or in another source of the
/// C library. Names have no trailing dot.
pub(crate) async fn has_name(address: IpAddr, wanted: impl Fn(&str) -> bool) -> bool {
    let wanted = |name: &String| wanted(name.trim_end_matches('.'));
    let read = |path| std::fs::read(path).unwrap_or_default();
    let files = spawn_blocking(move || {
        let names = in_hosts(&String::from_utf8_lossy(&read("/etc/hosts")), address);
        (names, Servers::parse(&read("/etc/resolv.conf")))
    });
    let Ok((names, servers)) = files.await else {
        return false;
    };
    if names.iter().any(wanted) || servers.names_of(address).await.iter().any(wanted) {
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

/// The name servers of resolv.conf(5).
struct Servers {
    addresses: Vec<SocketAddr>,
    timeout: Duration,
    attempts: u32,
}

impl Servers {
    fn parse(resolv_conf: &[u8]) -> Self {
        // The C library skips the lines that it does not understand, too.
        let (config, _) = resolv_conf::Config::parse_with_errors(resolv_conf);
        let servers = config.get_nameservers_or_local().into_iter().take(SERVERS_MAX);
        Self {
            addresses: servers.map(|ip| SocketAddr::new(ip.into(), DNS_PORT)).collect(),
            timeout: Duration::from_secs(config.timeout.clamp(1, TIMEOUT_SECONDS_MAX).into()),
            attempts: config.attempts.clamp(1, ATTEMPTS_MAX),
        }
    }

    /// The PTR records of `address` from the first server that responds; none if no server does.
    async fn names_of(&self, address: IpAddr) -> Vec<String> {
        let name = arpa_name(address);
        for _ in 0..self.attempts {
            for server in &self.addresses {
                if let Ok(Ok(names)) = tokio::time::timeout(self.timeout, query(*server, &name)).await {
                    return names;
                }
            }
        }
        Vec::new()
    }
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

/// Queries `server` over UDP, and again over TCP if the response is truncated.
async fn query(server: SocketAddr, name: &str) -> io::Result<Vec<String>> {
    let id = rand::random();
    let mut request = Packet::new_query(id);
    request.set_flags(PacketFlag::RECURSION_DESIRED);
    let question = Question::new(
        Name::new_unchecked(name),
        TYPE::PTR.into(),
        CLASS::IN.into(),
        false,
    );
    request.questions.push(question);
    let request = request.build_bytes_vec().map_err(io::Error::other)?;

    let local: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((local, 0)).await?;
    socket.connect(server).await?;
    socket.send(&request).await?;
    let mut response = vec![0; DATAGRAM_BYTES_MAX];
    let length = socket.recv(&mut response).await?;
    response.truncate(length);

    // The TC bit is read directly, because a truncated message may not parse.
    if response.get(2).is_some_and(|flags| flags & 0b10 != 0) {
        let mut stream = TcpStream::connect(server).await?;
        let length = u16::try_from(request.len()).map_err(io::Error::other)?;
        stream
            .write_all(&[&length.to_be_bytes()[..], &request].concat())
            .await?;
        response.resize(stream.read_u16().await?.into(), 0);
        stream.read_exact(&mut response).await?;
    }
    pointers(&response, id, name)
}

/// The PTR records in the response to the query `id` for `name`.
fn pointers(response: &[u8], id: u16, name: &str) -> io::Result<Vec<String>> {
    let response = Packet::parse(response).map_err(io::Error::other)?;
    let is_ours = response.id() == id
        && response.has_flags(PacketFlag::RESPONSE)
        && matches!(&response.questions[..], [asked] if asked.qname.to_string().eq_ignore_ascii_case(name));
    if !is_ours || !matches!(response.rcode(), RCODE::NoError | RCODE::NameError) {
        return Err(io::Error::other("the name server did not answer the query"));
    }
    let names = response.answers.iter().filter_map(|record| match &record.rdata {
        RData::PTR(pointer) => Some(pointer.0.to_string()),
        _ => None,
    });
    Ok(names.collect())
}

#[cfg(test)]
mod tests {
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::PTR;
    use tokio::net::TcpListener;

    use super::*;

    const NAMES: [&str; 2] = ["10-0-0-7.client.test", "m0.etcd.test"];
    const ARPA: &str = "7.0.0.10.in-addr.arpa";

    fn response(request: &[u8], is_truncated: bool) -> Vec<u8> {
        let mut packet = Packet::parse(request).unwrap().into_reply();
        let name = packet.questions[0].qname.clone();
        assert_eq!(name.to_string(), ARPA);
        let record = |target| {
            let pointer = RData::PTR(PTR(Name::new_unchecked(target)));
            ResourceRecord::new(name.clone(), CLASS::IN, 30, pointer)
        };
        packet.answers.extend(NAMES.map(record));
        if is_truncated {
            packet.answers.pop();
            packet.set_flags(PacketFlag::TRUNCATION);
        }
        packet.build_bytes_vec_compressed().unwrap()
    }

    /// A UDP and a TCP socket on one port.
    async fn name_server() -> (UdpSocket, TcpListener) {
        loop {
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
                return (udp, tcp);
            }
        }
    }

    #[tokio::test]
    async fn all_pointers_are_found_after_a_broken_server_and_after_truncation() {
        for is_truncated in [false, true] {
            let ((broken, _), (udp, tcp)) = (name_server().await, name_server().await);
            let servers = Servers {
                addresses: vec![broken.local_addr().unwrap(), udp.local_addr().unwrap()],
                timeout: Duration::from_secs(60),
                attempts: 1,
            };
            let serving = async {
                let mut request = vec![0; 512];
                let (_, client) = broken.recv_from(&mut request).await.unwrap();
                broken.send_to(b"\0\0\0garbage", client).await.unwrap();
                let (length, client) = udp.recv_from(&mut request).await.unwrap();
                let datagram = response(&request[..length], is_truncated);
                udp.send_to(&datagram, client).await.unwrap();
                let (mut stream, _) = tcp.accept().await.unwrap();
                request.resize(stream.read_u16().await.unwrap().into(), 0);
                stream.read_exact(&mut request).await.unwrap();
                let whole = response(&request, false);
                stream.write_u16(whole.len().try_into().unwrap()).await.unwrap();
                stream.write_all(&whole).await.unwrap();
                std::future::pending().await
            };
            tokio::select! {
                names = servers.names_of([10, 0, 0, 7].into()) => assert_eq!(names, NAMES),
                () = serving => {}
            }
        }
    }

    #[test]
    fn a_response_to_another_query_or_a_corrupt_one_is_an_error() {
        let mut request = Packet::new_query(1);
        let question = Question::new(
            Name::new_unchecked(ARPA),
            TYPE::PTR.into(),
            CLASS::IN.into(),
            false,
        );
        request.questions.push(question);
        let sound = response(&request.build_bytes_vec().unwrap(), false);
        assert_eq!(pointers(&sound, 1, ARPA).unwrap(), NAMES);
        assert!(pointers(&sound, 2, ARPA).is_err());
        assert!(pointers(&sound, 1, "8.0.0.10.in-addr.arpa").is_err());
        for at in 0..sound.len() {
            assert!(pointers(&sound[..at], 1, ARPA).is_err(), "cut at {at}");
            for byte in 0..=u8::MAX {
                let mut corrupt = sound.clone();
                corrupt[at] = byte;
                assert!(pointers(&corrupt, 1, ARPA).unwrap_or_default().len() <= NAMES.len());
            }
        }
    }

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
