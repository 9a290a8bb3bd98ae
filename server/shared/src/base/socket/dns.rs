//! A stub resolver for the PTR and SRV records that the C library does not return in full.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use crate::base::blocking::spawn_blocking;

const DNS_PORT: u16 = 53;
/// Name servers that are queried. Source: `MAXNS` in resolv.conf(5).
const SERVERS_MAX: usize = 3;
/// Largest `timeout` in seconds, and largest `attempts`. Source: resolv.conf(5).
const TIMEOUT_SECONDS_MAX: u32 = 30;
const ATTEMPTS_MAX: u32 = 5;
/// Largest response that is read from a datagram. Without EDNS, a server sends at most 512 bytes.
const DATAGRAM_BYTES_MAX: usize = 4096;

/// The host that a record points to.
#[derive(Debug)]
pub(crate) struct Target {
    /// Without a trailing dot.
    pub host: String,
    /// 0 for a PTR record.
    pub port: u16,
}

/// Returns the SRV records of `name`, which is subject to the search list of resolv.conf(5). It fails if it
/// finds none and a query went unanswered.
pub(crate) async fn services(name: &str) -> io::Result<Vec<Target>> {
    let servers = spawn_blocking(Servers::of_system).await?;
    let mut outcome = Ok(Vec::new());
    for candidate in servers.candidates(name) {
        match servers.look_up(&candidate, TYPE::SRV).await {
            Ok(targets) if targets.is_empty() => {}
            Ok(targets) => return Ok(targets),
            failed => outcome = failed,
        }
    }
    outcome
}

/// The settings of resolv.conf(5).
pub(super) struct Servers {
    addresses: Vec<SocketAddr>,
    timeout: Duration,
    attempts: u32,
    search: Vec<String>,
    /// `ndots`.
    dots_min: u32,
}

impl Servers {
    /// Reads `/etc/resolv.conf`, which blocks.
    pub(super) fn of_system() -> Self {
        Self::parse(&std::fs::read("/etc/resolv.conf").unwrap_or_default())
    }

    fn parse(resolv_conf: &[u8]) -> Self {
        // The C library skips the lines that it does not understand, too.
        let (config, _) = resolv_conf::Config::parse_with_errors(resolv_conf);
        let servers = config.get_nameservers_or_local().into_iter().take(SERVERS_MAX);
        Self {
            addresses: servers.map(|ip| SocketAddr::new(ip.into(), DNS_PORT)).collect(),
            timeout: Duration::from_secs(config.timeout.clamp(1, TIMEOUT_SECONDS_MAX).into()),
            attempts: config.attempts.clamp(1, ATTEMPTS_MAX),
            search: config.get_last_search_or_domain().cloned().collect(),
            dots_min: config.ndots,
        }
    }

    /// Returns the full names that `name` may stand for, in the order in which to try them.
    fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(absolute) = name.strip_suffix('.') {
            return vec![absolute.to_owned()];
        }
        let domains = self.search.iter().map(|domain| domain.trim_end_matches('.'));
        let domains = domains.filter(|domain| !domain.is_empty());
        let mut names: Vec<_> = domains.map(|domain| format!("{name}.{domain}")).collect();
        let is_short = name.matches('.').count() < self.dots_min as usize;
        names.insert(if is_short { names.len() } else { 0 }, name.to_owned());
        names
    }

    /// Returns the records of the full name `name` from the first server that answers.
    pub(super) async fn look_up(&self, name: &str, kind: TYPE) -> io::Result<Vec<Target>> {
        let mut failure = io::ErrorKind::TimedOut.into();
        for _ in 0..self.attempts {
            for server in &self.addresses {
                match tokio::time::timeout(self.timeout, query(*server, name, kind)).await {
                    Ok(Ok(targets)) => return Ok(targets),
                    Ok(Err(error)) => failure = error,
                    Err(_) => {}
                }
            }
        }
        Err(failure)
    }
}

/// Queries `server` over UDP, and again over TCP if the response is truncated.
async fn query(server: SocketAddr, name: &str, kind: TYPE) -> io::Result<Vec<Target>> {
    let id = rand::random();
    let mut request = Packet::new_query(id);
    request.set_flags(PacketFlag::RECURSION_DESIRED);
    let question =
        Question::new(Name::new(name).map_err(io::Error::other)?, kind.into(), CLASS::IN.into(), false);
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
        stream.write_all(&[&length.to_be_bytes()[..], &request].concat()).await?;
        response.resize(stream.read_u16().await?.into(), 0);
        stream.read_exact(&mut response).await?;
    }
    targets(&response, id, name)
}

/// The PTR and SRV records in the response to the query `id` for `name`.
fn targets(response: &[u8], id: u16, name: &str) -> io::Result<Vec<Target>> {
    let response = Packet::parse(response).map_err(io::Error::other)?;
    let is_ours = response.id() == id
        && response.has_flags(PacketFlag::RESPONSE)
        && matches!(&response.questions[..], [asked] if asked.qname.to_string().eq_ignore_ascii_case(name));
    if !is_ours || !matches!(response.rcode(), RCODE::NoError | RCODE::NameError) {
        return Err(io::Error::other("the name server did not answer the query"));
    }
    let names = response.answers.iter().filter_map(|record| match &record.rdata {
        RData::PTR(pointer) => Some((&pointer.0, 0)),
        RData::SRV(service) => Some((&service.target, service.port)),
        _ => None,
    });
    let target = |(host, port): (&Name<'_>, u16)| Target { host: host.to_string(), port };
    Ok(names.map(target).collect())
}

#[cfg(test)]
mod tests {
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::PTR;
    use tokio::net::TcpListener;

    use super::*;

    const NAMES: [&str; 2] = ["10-0-0-7.client.test", "m0.etcd.test"];
    const ARPA: &str = "7.0.0.10.in-addr.arpa";

    fn hosts(found: io::Result<Vec<Target>>) -> Vec<String> {
        found.unwrap().into_iter().map(|target| target.host).collect()
    }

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
                search: Vec::new(),
                dots_min: 1,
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
                found = servers.look_up(ARPA, TYPE::PTR) => assert_eq!(hosts(found), NAMES),
                () = serving => {}
            }
        }
    }

    #[test]
    fn a_response_to_another_query_or_a_corrupt_one_is_an_error() {
        let mut request = Packet::new_query(1);
        let question = Question::new(Name::new_unchecked(ARPA), TYPE::PTR.into(), CLASS::IN.into(), false);
        request.questions.push(question);
        let sound = response(&request.build_bytes_vec().unwrap(), false);
        assert_eq!(hosts(targets(&sound, 1, ARPA)), NAMES);
        assert!(targets(&sound, 2, ARPA).is_err());
        assert!(targets(&sound, 1, "8.0.0.10.in-addr.arpa").is_err());
        for at in 0..sound.len() {
            assert!(targets(&sound[..at], 1, ARPA).is_err(), "cut at {at}");
            for byte in 0..=u8::MAX {
                let mut corrupt = sound.clone();
                corrupt[at] = byte;
                assert!(targets(&corrupt, 1, ARPA).unwrap_or_default().len() <= NAMES.len());
            }
        }
    }

    #[test]
    fn a_name_with_few_dots_is_searched_for_first() {
        let servers = Servers::parse(b"search a.test b.test.\noptions ndots:2\n");
        assert_eq!(servers.candidates("x.y"), ["x.y.a.test", "x.y.b.test", "x.y"]);
        assert_eq!(servers.candidates("x.y.z"), ["x.y.z", "x.y.z.a.test", "x.y.z.b.test"]);
        assert_eq!(servers.candidates("x."), ["x"]);
    }
}
