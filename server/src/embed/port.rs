//! [`Port`]: a port that stays reserved for a member, whether or not the member listens on it.
//!
//! Finding a free port and closing it again races with other tests and with outgoing connections. Instead, a
//! socket stays bound to the port, with `SO_REUSEADDR` and without listening. Linux then assigns the port to
//! no other socket, but lets the member, which also sets `SO_REUSEADDR`, listen on it. See socket(7).
//!
//! macOS allows the second bind only with `SO_REUSEPORT`, and may then deliver connections to the socket that
//! does not listen. So there the reservation ends before the members start, and another program could take
//! the port of a stopped member.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use kelson_shared::base::platform::platform;
use socket2::{Domain, Socket, Type};

use super::Error;

/// A reserved TCP port.
#[derive(Debug)]
pub(super) struct Port {
    pub address: SocketAddr,
    reservation: Option<Socket>,
}

impl Port {
    /// Reserves `port` of `host`, or any free port if it is 0.
    pub(super) fn reserve(host: IpAddr, port: u16) -> Result<Self, Error> {
        let wanted = SocketAddr::from((host, port));
        let bind = || {
            let socket = Socket::new(Domain::for_address(wanted), Type::STREAM, None)?;
            // It also lets a port be used again while connections of an earlier cluster are timing out.
            socket.set_reuse_address(true)?;
            socket.bind(&wanted.into())?;
            let address = socket.local_addr()?.as_socket();
            Ok(Self { address: address.ok_or(io::ErrorKind::AddrNotAvailable)?, reservation: Some(socket) })
        };
        bind().map_err(Error::io(format!("bind {wanted}")))
    }

    /// Lets a member listen on the port. Call it once all ports are reserved, so that they differ.
    pub(super) fn open_to_member(&mut self) {
        if !platform().can_listen_on_reserved_port() {
            self.reservation = None;
        }
    }

    /// Returns the URL to connect to, which has 127.0.0.1 in place of an unspecified address.
    pub(super) fn url(&self) -> String {
        let mut address = self.address;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        format!("http://{address}")
    }
}
