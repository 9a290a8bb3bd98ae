//! TCP and Unix listeners, with or without TLS. They are bound early, so that a port in use fails startup
//! immediately.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use kelson_shared::base::descriptors::{Permit, Pool, budget};
use kelson_shared::base::socket::{Address, Listening};
use kelson_shared::config::urls::Url;
use kelson_shared::tls::open_clients::Recheck;
use kelson_shared::tls::{Acceptor, Endpoint, HANDSHAKE_TIMEOUT, Rejections};

use super::stream::{Socket, Stream};

/// The first byte of a TLS connection: the type of a handshake record. No HTTP request starts with it.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;

/// A bound socket.
pub(crate) struct Listener {
    socket: Listening,
    address: String,
    security: Option<Arc<TlsSite>>,
    /// Whether clients may choose between plaintext and TLS.
    is_mixed: bool,
    /// Where its connections take their permits first.
    pool: &'static Pool,
}

/// TLS as one kind of listener speaks it.
pub(crate) struct TlsSite {
    /// Makes the handshakes.
    pub acceptor: Acceptor,
    /// Whether a client's certificate must name the address it comes from.
    pub checks_address: bool,
    /// Where failed handshakes are counted.
    pub rejections: Arc<Rejections>,
    /// Under which name.
    pub endpoint: Endpoint,
}

impl Listener {
    /// Binds the address of `url`. The error is what Go's `net.Listen` says.
    pub(crate) fn bind(url: &Url, reuse_port: bool, security: Option<Arc<TlsSite>>) -> Result<Self, String> {
        let address = url.listen_address()?;
        let failed = |error: io::Error| match &address {
            Address::Tcp(address) => format!("listen tcp {address}: bind: {}", cause(&error)),
            Address::Unix(path) => format!("listen unix {}: bind: {}", path.display(), cause(&error)),
        };
        let socket = Listening::bind(&address, reuse_port).map_err(failed)?;
        Ok(Self {
            address: socket.local_address().map_err(failed)?,
            socket,
            security,
            is_mixed: false,
            pool: &budget().client,
        })
    }

    /// Binds each address of `urls` once. An address that is listed with and without TLS serves both.
    pub(crate) fn bind_all(
        urls: &[Url],
        reuse_port: bool,
        security: Option<&Arc<TlsSite>>,
    ) -> Result<Vec<Self>, String> {
        let mut groups: Vec<(Address, Vec<&Url>)> = Vec::new();
        for url in urls {
            let address = url.listen_address()?;
            match groups.iter_mut().find(|(known, _)| *known == address) {
                Some((_, urls)) => urls.push(url),
                None => groups.push((address, vec![url])),
            }
        }
        groups.sort_by_key(|(address, _)| address.is_wildcard());
        let bind = |(_, urls): &(Address, Vec<&Url>)| {
            let has_tls = urls.iter().any(|url| url.is_tls());
            let security = if has_tls { security } else { None };
            Ok(Self {
                is_mixed: security.is_some() && urls.iter().any(|url| !url.is_tls()),
                ..Self::bind(urls[0], reuse_port, security.cloned())?
            })
        };
        groups.iter().map(bind).collect()
    }

    /// Makes this a metrics listener: it has a pool of its own, and uses the clients' pool when that is full.
    pub(crate) fn for_metrics(self) -> Self {
        Self { pool: &budget().metrics, ..self }
    }

    /// Where it listens.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Whether TLS is spoken.
    pub(crate) fn is_secure(&self) -> bool {
        self.security.is_some()
    }

    /// Whether connections without TLS are served.
    pub(crate) fn serves_plaintext(&self) -> bool {
        self.security.is_none() || self.is_mixed
    }

    /// The next connection. Never fails: what is wrong with one connection, or for a while with all, is no
    /// reason to stop listening.
    ///
    /// Connections beyond the descriptor budget are closed immediately, so that their clients try another
    /// member instead of waiting in the backlog.
    pub(crate) async fn accept(&self) -> Accepted {
        loop {
            match self.socket.accept().await {
                Ok((socket, remote)) => {
                    match self.pool.try_acquire().or_else(|| budget().client.try_acquire()) {
                        Some(permit) => {
                            return Accepted {
                                socket,
                                remote,
                                security: self.security.clone(),
                                is_mixed: self.is_mixed,
                                permit: Some(permit),
                            };
                        }
                        None => self.pool.note_shed(),
                    }
                }
                Err(error) => self.pool.recover_from(error).await,
            }
        }
    }
}

/// A connection that nothing has been read from.
pub(crate) struct Accepted {
    socket: Socket,
    remote: Option<IpAddr>,
    security: Option<Arc<TlsSite>>,
    is_mixed: bool,
    permit: Option<Permit>,
}

/// A connection after its handshake.
pub(super) struct Established {
    pub stream: Stream,
    /// `None` if the client has presented no certificate.
    pub recheck: Option<Recheck>,
}

impl Accepted {
    /// Takes the connection's permit, which otherwise returns to its pool when the handshake ends.
    pub(super) fn take_permit(&mut self) -> Option<Permit> {
        self.permit.take()
    }

    /// Moves the connection to the current runtime.
    pub(super) fn reregister(mut self) -> io::Result<Self> {
        self.socket = self.socket.reregister()?;
        Ok(self)
    }

    /// Shakes hands where TLS is spoken. None: the client was turned away, and the log knows why.
    pub(super) async fn handshake(self) -> Option<Established> {
        let clear = |socket| Established { stream: Stream::Clear(socket), recheck: None };
        let Some(site) = self.security else {
            return Some(clear(self.socket));
        };
        if self.is_mixed {
            let first = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.socket.peek()).await;
            if first.ok()?.ok()? != TLS_HANDSHAKE_RECORD {
                return Some(clear(self.socket));
            }
        }
        let must_name = if site.checks_address { self.remote } else { None };
        // Taken first, so that a change during the handshake is not missed.
        let changes = site.acceptor.client_trust().map(|trust| trust.changes());
        match site.acceptor.accept_from(self.socket, must_name).await {
            Ok(stream) => Some(Established {
                recheck: changes.and_then(|changes| changes.recheck(stream.get_ref().1.peer_certificates()?)),
                stream: Stream::Tls(Box::new(stream)),
            }),
            Err(rejected) => {
                site.rejections.note(site.endpoint, self.remote, &rejected);
                None
            }
        }
    }
}

/// Go's words for what went wrong.
fn cause(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => "address already in use".to_owned(),
        io::ErrorKind::AddrNotAvailable => "cannot assign requested address".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        _ => error.to_string(),
    }
}
