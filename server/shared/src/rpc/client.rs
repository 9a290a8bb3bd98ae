//! [`Client`]: calls to a running cluster of Kelson or etcd, for the subcommands and for discovery.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::rt::{Read, Write};
use hyper_util::rt::TokioIo;
use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::auth_client::AuthClient;
use kelson_proto::etcdserverpb::cluster_client::ClusterClient;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::lease_client::LeaseClient;
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_raft::network::transport::Halves;
use tokio::runtime::Handle;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use crate::base::key_text::printable;
use crate::base::secret::BOM;
use crate::config::tls::TlsSettings;
use crate::config::tls_policy::Policy;
use crate::config::urls::Url;
use crate::tls::peers::PeerTransport;

/// The metadata with which a client of `Maintenance.Snapshot` accepts a snapshot that may lack acknowledged
/// writes.
pub const ALLOW_STALE: &str = "kelson-allow-stale";

/// Largest response, in bytes. Source: etcd's client, which accepts all that gRPC can send.
pub const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

/// How to reach a cluster, and as whom. It has no `Debug`, because it can hold a password.
#[derive(Clone, Default)]
pub struct Access {
    /// Never empty.
    pub endpoints: Vec<Url>,
    pub tls: TlsSettings,
    /// A user's name and password.
    pub credentials: Option<(String, String)>,
    /// A token that takes the place of a login.
    pub token: Option<AsciiMetadataValue>,
    /// Time limit of an ordinary call, including its connection.
    pub timeout: Duration,
    /// Time limit of a connection alone.
    pub dial_timeout: Option<Duration>,
    /// The interval of HTTP/2 pings during a call, and the time limit of each.
    pub keepalive: Option<(Duration, Duration)>,
}

impl Access {
    /// Returns the logins to try in turn. A byte order mark in a password comes from a file. It is part of
    /// the password only if release 0.3.0 has set that from such a file.
    pub fn logins(&self) -> Vec<pb::AuthenticateRequest> {
        let Some((name, password)) = &self.credentials else {
            return Vec::new();
        };
        let passwords = password.strip_prefix(BOM).into_iter().chain([password.as_str()]);
        let login =
            |password: &str| pb::AuthenticateRequest { name: name.clone(), password: password.to_owned() };
        passwords.map(login).collect()
    }
}

/// For each URL that is dialed, the host names and addresses of which the server's certificate must have one.
/// The likeliest comes first. Any other URL is verified by its own host.
pub type ServerHosts = BTreeMap<Url, Vec<String>>;

/// Dials as members dial each other, so that it accepts the same keys, chains and Unix sockets.
#[derive(Clone)]
pub struct Dialer {
    pub access: Arc<Access>,
    transport: Arc<PeerTransport>,
    server_hosts: Arc<ServerHosts>,
}

impl Dialer {
    /// Reads the certificates. The handshakes offer HTTP/2, as etcd's client port requires of gRPC.
    pub fn for_grpc(access: &Access) -> Result<Self, String> {
        Self::offering(Some(b"h2"), access)
    }

    /// Reads the certificates, for requests in HTTP/1.1.
    pub fn for_http(access: &Access) -> Result<Self, String> {
        Self::offering(None, access)
    }

    fn offering(protocol: Option<&'static [u8]>, access: &Access) -> Result<Self, String> {
        let transport = PeerTransport::dialing(protocol, &access.tls, &Policy::of_go_client()?)?;
        Ok(Self {
            access: Arc::new(access.clone()),
            transport: Arc::new(transport),
            server_hosts: Arc::default(),
        })
    }

    /// Sets the names that are verified at URLs which lead to a server indirectly, such as through a tunnel.
    pub fn set_server_hosts(&mut self, server_hosts: ServerHosts) {
        self.server_hosts = Arc::new(server_hosts);
    }

    /// Connects to `url`, with one handshake for each of its hosts until one succeeds. The error is that of
    /// the first handshake.
    async fn connect(&self, url: &Url) -> io::Result<Halves> {
        let with_host = |host: &String| {
            let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
            Url::parse(&format!("{}://{host}:{}", url.scheme().name(), url.port())).ok()
        };
        let hosts = self.server_hosts.get(url).into_iter().flatten();
        let named_urls: Vec<_> = hosts.filter_map(with_host).collect();
        let refusal = match self.transport.connect_to(named_urls.first().unwrap_or(url), url).await {
            // rustls reports a refused certificate as `InvalidData`.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => error,
            result => return result,
        };
        for named_url in named_urls.iter().skip(1) {
            if let Ok(halves) = self.transport.connect_to(named_url, url).await {
                return Ok(halves);
            }
        }
        Err(refusal)
    }

    /// Opens a connection to `url`.
    pub async fn dial(self, url: Url) -> io::Result<impl Read + Write + Send + Unpin + 'static> {
        let limit = self.access.dial_timeout.unwrap_or(Duration::MAX);
        let connected = tokio::time::timeout(limit, self.connect(&url)).await;
        let late = |_| io::Error::other(format!("no connection within {limit:?}"));
        let (reader, writer) = connected.map_err(late)??;
        Ok(TokioIo::new(tokio::io::join(reader, writer)))
    }

    /// Returns a client of the member at `url`. It connects on `runtime` at its first call, and has not
    /// logged in.
    pub fn client(&self, runtime: &Handle, url: &Url) -> Client {
        let _runtime = runtime.enter();
        let mut endpoint = Endpoint::from_static("http://localhost");
        if let Some((interval, limit)) = self.access.keepalive {
            endpoint = endpoint.http2_keep_alive_interval(interval).keep_alive_timeout(limit);
        }
        let (dialer, target) = (self.clone(), url.clone());
        let dial = tower::service_fn(move |_| dialer.clone().dial(target.clone()));
        Client {
            channel: endpoint.connect_with_connector_lazy(dial),
            url: url.clone(),
            access: self.access.clone(),
            token: self.access.token.clone(),
        }
    }
}

/// A connection to one member.
pub struct Client {
    channel: Channel,
    pub url: Url,
    pub access: Arc<Access>,
    token: Option<AsciiMetadataValue>,
}

impl Client {
    /// Returns the connection, for one of tonic's generated clients.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns a client of the KV service.
    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client of the Lease service.
    pub fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client of the Cluster service.
    pub fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client of the Maintenance service.
    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client of the Auth service.
    pub fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns this client with the token of `other`, which has logged in to a member of the same cluster.
    pub fn with_token_of(mut self, other: &Self) -> Self {
        self.token.clone_from(&other.token);
        self
    }

    /// Gets a new token, if there is a user.
    pub async fn log_in(&mut self) -> Result<(), Status> {
        let (mut auth, mut result) = (self.auth(), Ok(()));
        for login in self.access.logins() {
            self.token = match self.call(auth.authenticate(login)).await {
                Ok(response) => response.token.parse().ok(),
                // Auth is not enabled.
                Err(status) if status.code() == Code::FailedPrecondition => None,
                Err(status) if status.code() == Code::InvalidArgument => {
                    result = Err(status);
                    continue;
                }
                Err(status) => return Err(status),
            };
            return Ok(());
        }
        result
    }

    /// Returns `message` with the user's token.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// Waits for the response of an ordinary call, for at most [`Access::timeout`].
    pub async fn call<T>(&self, call: impl Reply<Response<T>>) -> Result<T, Status> {
        Ok(within(self.access.timeout, call).await?.into_inner())
    }
}

/// A response, or a message of a stream, that is still to come.
pub trait Reply<T>: Future<Output = Result<T, Status>> {}

impl<T, F: Future<Output = Result<T, Status>>> Reply<T> for F {}

/// Waits for `reply`, for at most `limit`.
pub async fn within<T>(limit: Duration, reply: impl Reply<T>) -> Result<T, Status> {
    let result = tokio::time::timeout(limit, reply).await;
    result.unwrap_or_else(|_| Err(Status::deadline_exceeded(format!("no response within {limit:?}"))))
}

/// Returns the innermost cause of a failed call, as printable text.
pub fn cause(status: &Status) -> String {
    let root = std::iter::successors(status.source(), |error| (*error).source()).last();
    printable(&root.map_or_else(|| status.message().to_owned(), ToString::to_string))
}
