//! Connects to a name without waiting for an address that does not respond ("Happy Eyeballs", RFC 8305).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::{TcpSocket, TcpStream};

use super::lookup::lookup;

/// Time after which the next address is tried alongside the earlier ones. Shorter: more redundant connections
/// on long links. Source: the lowest value that RFC 8305 recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// Addresses of one name that are tried. Each attempt in flight holds a file descriptor.
const ADDRESSES_MAX: usize = 16;

/// Connects to `host:port`, from the address `source` if there is one, and sets `TCP_NODELAY`. The caller
/// bounds the time.
pub async fn dial(authority: &str, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let addresses = lookup(authority.to_owned()).await?;
    race(alternate_families(addresses), source).await
}

/// Returns the first connection that is established, or else the error of the attempt that failed first.
async fn race(addresses: Vec<SocketAddr>, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let mut untried = addresses.into_iter().take(ADDRESSES_MAX);
    let mut attempts = FuturesUnordered::new();
    let mut failure = None;
    loop {
        attempts.extend(untried.next().map(|address| connect(address, source)));
        tokio::select! {
            biased;
            attempt = attempts.next() => match attempt {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => failure = failure.or(Some(error)),
                None => return Err(failure.unwrap_or_else(|| io::Error::other("the name has no address"))),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if untried.len() > 0 => {}
        }
    }
}

async fn connect(mut address: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    address.set_ip(address.ip().to_canonical());
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(source) = source.filter(|source| source.is_ipv4() == address.is_ipv4()) {
        socket.bind((source, 0).into())?;
    }
    socket.set_nodelay(true)?;
    socket.connect(address).await
}

/// Keeps the resolver's order within IPv4 and within IPv6, and alternates between them, so that a family
/// without a route delays the other by one attempt.
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (preferred, others): (Vec<SocketAddr>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv4() == prefers_ipv4);
    let rounds = 0..preferred.len().max(others.len());
    let pairs = rounds.flat_map(|round| [preferred.get(round), others.get(round)]);
    pairs.flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A port that is bound and refuses connections, until `listen` is called.
    fn bound() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn a_silent_and_a_refusing_address_do_not_hide_a_live_one() {
        let [(full, silent), (_closed, refusing), (open, live)] = [(); 3].map(|()| bound());
        // Linux drops a SYN while the backlog is full, and a backlog of 0 holds one connection.
        let _full = full.listen(0).unwrap();
        let _filler = TcpStream::connect(silent).await.unwrap();
        let _open = open.listen(1).unwrap();
        // The loopback interface of macOS has only one IPv4 address.
        let source = IpAddr::from([127, 0, 0, if cfg!(target_os = "linux") { 9 } else { 1 }]);
        // Other systems can accept beyond that backlog, and can ignore a SYN for a port that is only bound.
        let addresses =
            if cfg!(target_os = "linux") { vec![silent, refusing, live] } else { vec![refusing, live] };
        let racing = race(addresses, Some(source));
        let stream = tokio::time::timeout(Duration::from_secs(60), racing).await;
        let stream = stream.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), live);
        assert_eq!(stream.local_addr().unwrap().ip(), source);

        if cfg!(target_os = "linux") {
            let error = race(vec![refusing, refusing], None).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        }
    }

    #[test]
    fn families_alternate_from_the_resolvers_first_choice() {
        let parse = |texts: [&str; 4]| texts.map(|text| text.parse::<SocketAddr>().unwrap()).to_vec();
        assert_eq!(
            alternate_families(parse(["[::1]:1", "[::2]:1", "[::3]:1", "127.0.0.1:1"])),
            parse(["[::1]:1", "127.0.0.1:1", "[::2]:1", "[::3]:1"])
        );
    }
}
