//! [`Peer`]: the client's end of a connection. Each request carries it as an extension.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::rpc::fairness::Connection;
use crate::rpc::returns::Returns;

/// Where a request comes from, and the name in its verified client certificate.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    address: Option<SocketAddr>,
    has_certificate: bool,
    common_name: Option<Arc<str>>,
    connection: Arc<Connection>,
    returns: Arc<Mutex<Returns>>,
}

impl Peer {
    /// Describes a client at `address`, which is `None` on a Unix socket. `common_name` is that of its
    /// verified certificate: empty if the certificate has none, and `None` without a certificate.
    pub(crate) fn new(address: Option<SocketAddr>, common_name: Option<&str>) -> Self {
        let address = address.map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
        let name = common_name.filter(|name| !name.is_empty() && !name.contains('\0'));
        let name = name.map(Arc::from);
        Self {
            address,
            has_certificate: common_name.is_some(),
            connection: Arc::new(Connection::new(address.map(|address| address.ip()), name.clone())),
            common_name: name,
            returns: Arc::default(),
        }
    }

    /// Returns the same connection, for calls that its certificate must not authorize.
    pub(crate) fn without_certificate(&self) -> Self {
        Self { has_certificate: false, common_name: None, ..self.clone() }
    }

    /// Locks the record of whether the client comes back after this member has sent it elsewhere.
    pub(crate) fn returns(&self) -> MutexGuard<'_, Returns> {
        self.returns.lock()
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
