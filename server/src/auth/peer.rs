//! [`Peer`]: the client's end of a connection. Each request carries it as an extension.

use std::net::SocketAddr;
use std::sync::Arc;

use x509_parser::prelude::{FromDer, X509Certificate};

/// Where a request comes from, and the name in its verified client certificate.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    address: Option<SocketAddr>,
    common_name: Option<Arc<str>>,
}

impl Peer {
    /// Describes a client at `address`, which is `None` on a Unix socket. `certificate` must have been verified.
    pub fn new(address: Option<SocketAddr>, certificate: Option<&[u8]>) -> Self {
        Self {
            address: address.map(|address| SocketAddr::new(address.ip().to_canonical(), address.port())),
            common_name: certificate.and_then(common_name),
        }
    }

    /// The client's IP address and port.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// The common name of the client's certificate; never empty.
    pub fn common_name(&self) -> Option<&Arc<str>> {
        self.common_name.as_ref()
    }
}

/// Returns the subject's last common name, as Go does.
fn common_name(certificate: &[u8]) -> Option<Arc<str>> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let name = certificate.subject().iter_common_name().last()?;
    // Some tools encode a name as a T61String, which is ASCII in practice.
    let name = name.as_str().or_else(|_| str::from_utf8(name.as_slice())).ok()?;
    (!name.is_empty() && !name.contains('\0')).then(|| name.into())
}
