//! [`Client`]: blocking calls to a running cluster, for the subcommands that take etcdctl's connection flags.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::auth_client::AuthClient;
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_raft::network::transport::Transport;
use tokio::runtime::{Handle, Runtime};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::base::key_text::printable;
use crate::cli::connection_flags::{ConnectionFlags, tls_policy};
use crate::config::urls::Url;
use crate::security::tls::peers::PeerTransport;

/// A connection to one member.
pub(crate) struct Client {
    /// `None` only while the client is dropped.
    runtime: Option<Runtime>,
    pub channel: Channel,
    /// The endpoint that it leads to.
    pub url: Url,
    /// Whether the member knew a leader when it was chosen.
    pub has_leader: bool,
    /// `--command-timeout`.
    pub timeout: Duration,
    credentials: Option<(String, String)>,
    token: Option<AsciiMetadataValue>,
}

impl Client {
    /// Connects to the first endpoint that knows a leader, or else to the first that responds, and logs in.
    pub(crate) fn connect(flags: &ConnectionFlags) -> Result<Self, String> {
        let transport = Arc::new(PeerTransport::for_grpc(&flags.tls, &tls_policy()?)?);
        let credentials = flags.credentials()?;
        let (mut failures, mut leaderless) = (Vec::new(), None);
        for url in &flags.endpoints {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.map_err(|error| format!("cannot start the runtime: {error}"))?;
            let mut client = Self {
                channel: channel(runtime.handle(), &transport, url),
                runtime: Some(runtime),
                url: url.clone(),
                has_leader: false,
                timeout: flags.timeout,
                credentials: credentials.clone(),
                token: None,
            };
            match client.log_in().and_then(|()| client.check_leader()) {
                Ok(()) if client.has_leader => return Ok(client),
                Ok(()) => leaderless = leaderless.or(Some(client)),
                Err(status) => failures.push(format!("{url}: {}", cause(&status))),
            }
        }
        leaderless.ok_or_else(|| failures.join("; "))
    }

    /// Gets a new token, if there is a user.
    pub(crate) fn log_in(&mut self) -> Result<(), Status> {
        let Some((name, password)) = self.credentials.clone() else {
            return Ok(());
        };
        let mut auth = AuthClient::new(self.channel.clone());
        self.token = match self.call(
            self.timeout,
            auth.authenticate(pb::AuthenticateRequest { name, password }),
        ) {
            // Auth is not enabled.
            Err(status) if status.code() == Code::FailedPrecondition => None,
            response => response?.into_inner().token.parse().ok(),
        };
        Ok(())
    }

    fn check_leader(&mut self) -> Result<(), Status> {
        let mut maintenance = MaintenanceClient::new(self.channel.clone());
        self.has_leader = match self.call(
            self.timeout,
            maintenance.status(self.request(pb::StatusRequest {})),
        ) {
            // A user who may write keys may not be allowed to ask.
            Err(status) if status.code() == Code::PermissionDenied => true,
            response => response?.into_inner().leader != 0,
        };
        Ok(())
    }

    /// Returns `message` with the user's token.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// Waits for `call`, for at most `limit`.
    pub(crate) fn call<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let runtime = self.runtime.as_ref().expect("the client is not being dropped");
        let result = runtime.block_on(async { tokio::time::timeout(limit, call).await });
        result.unwrap_or_else(|_| Err(Status::deadline_exceeded(format!("no response within {limit:?}"))))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // A name lookup that has timed out may still block a thread.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Returns a channel that dials `url` as members dial each other, so that it accepts the same keys and chains.
pub(crate) fn channel(runtime: &Handle, transport: &Arc<PeerTransport>, url: &Url) -> Channel {
    let _runtime = runtime.enter();
    let (transport, url) = (transport.clone(), url.clone());
    let dial = tower::service_fn(move |_| {
        let (transport, url) = (transport.clone(), url.clone());
        async move {
            let (reader, writer) = transport.connect(url.as_str()).await?;
            Ok::<_, io::Error>(TokioIo::new(tokio::io::join(reader, writer)))
        }
    });
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(dial)
}

/// Returns the innermost cause of a failed call, as printable text.
pub(crate) fn cause(status: &Status) -> String {
    let root = std::iter::successors(status.source(), |error| (*error).source()).last();
    printable(&root.map_or_else(|| status.message().to_owned(), ToString::to_string))
}
