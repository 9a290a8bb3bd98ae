//! [`Peer`]: the client's end of a connection. Each request carries it as an extension.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::rpc::fairness::Connection;

/// Where a request comes from, and the name in its verified client certificate.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    address: Option<SocketAddr>,
    has_certificate: bool,
    common_name: Option<Arc<str>>,
    connection: Arc<Connection>,
    /// The time of the newest counted login, and the length of its series.
    logins: Arc<Mutex<Option<(Instant, u32)>>>,
}

impl Peer {
    /// Describes a client at `address`, which is `None` on a Unix socket. `common_name` is that of its verified
    /// certificate: empty if the certificate has none, and `None` without a certificate.
    pub(crate) fn new(address: Option<SocketAddr>, common_name: Option<&str>) -> Self {
        let address = address.map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
        let name = common_name.filter(|name| !name.is_empty() && !name.contains('\0'));
        let name = name.map(Arc::from);
        Self {
            address,
            has_certificate: common_name.is_some(),
            connection: Arc::new(Connection::new(address.map(|address| address.ip()), name.clone())),
            common_name: name,
            logins: Arc::default(),
        }
    }

    /// Returns the same connection, for calls that its certificate must not authorize.
    pub(crate) fn without_certificate(&self) -> Self {
        Self {
            has_certificate: false,
            common_name: None,
            ..self.clone()
        }
    }

    /// Counts a login on this connection. Returns the number of counted logins in a row that were less than `gap_max` apart.
    pub(crate) fn count_login(&self, gap_max: Duration) -> u32 {
        let (now, mut logins) = (Instant::now(), self.logins.lock());
        let count = match *logins {
            Some((at, count)) if now - at < gap_max => count.saturating_add(1),
            _ => 1,
        };
        *logins = Some((now, count));
        count
    }

    /// What fairness knows about the connection.
    pub(crate) fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    /// The client's IP address and port.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Whether the client has presented a certificate that this member trusts.
    pub(crate) fn has_certificate(&self) -> bool {
        self.has_certificate
    }

    /// The common name of the client's certificate; never empty.
    pub(crate) fn common_name(&self) -> Option<&Arc<str>> {
        self.common_name.as_ref()
    }
}
