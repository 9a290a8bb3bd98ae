//! What the clients of S3, Azure and Google Cloud share, where `object_store`'s own behavior does not suit an
//! archive.
//!
//! | subject | choice | why |
//! |---|---|---|
//! | time limits, TLS | `transport.rs` | The library limits a request to 30 s in all, and refuses a self-signed CA as a server's certificate. |
//! | retries | few for a member, many for a tool | A member must report an outage, and has its own loop. A tool would have to start over. |
//! | parts of an upload | `exchange.rs` repeats them for longer | The failure of one discards all parts before it. |
//! | settings, tokens | `settings.rs` and `credentials.rs` check them | The library panics over a value that cannot be part of a request. |
//! | a machine's identity | `metadata.rs` finds those requests, which bypass every proxy | The library sends them to the proxy, and does not retry while Azure updates its service. |
//! | names in a listing | `listing.rs` repairs them | The library fails the whole listing over one foreign name. |
//!
//! Only MinIO has been run for real, with the loss and restore of a cluster, wrong credentials and a hung
//! server. Azure has been run on the emulator Azurite. Amazon S3, Google Cloud, Alibaba OSS and the identity
//! services have only mocks. These facts were read, and not observed:
//!
//! * Google Cloud's XML API takes `Content-MD5`, and is reported to lack `DeleteObjects`.
//! * Cloudflare R2 takes `us-east-1` for its region `auto`. It is reported to need parts of one size, so all
//!   parts of an upload but the last have the same size.
//! * Ceph takes the bucket in the path, and in the host name only once it is configured to.
//! * Alibaba OSS is reported to refuse a bucket in the path with `SecondLevelDomainForbidden`.
//! * On Azure, a commit discards the blocks of a concurrent upload of that file, which is then repeated.
//!   Unfinished blocks expire after a week.

pub(super) mod credentials;
pub(super) mod exchange;
pub(super) mod listing;
mod metadata;
pub(super) mod settings;
mod transport;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kelson_shared::config::archive::Provider;
use object_store::client::{HttpClient, HttpConnector, HttpService};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};

use self::metadata::MetadataServices;
use self::settings::{Variables, value_of};
use self::transport::{Link, Transport};

/// Repetitions of a member's request.
const MEMBER_RETRIES: usize = 2;

/// The time for which a tool repeats a request, and its longest pause. A signature is valid for 15 minutes.
pub const TOOL_PATIENCE: Duration = Duration::from_secs(180);
const TOOL_PAUSE_MAX: Duration = Duration::from_secs(10);

/// Who uses an archive.
#[derive(Clone, Copy)]
pub enum User {
    Member,
    /// With the function that tells of a failure which is being retried.
    Tool(fn(&str)),
}

/// Counts what a client has sent.
pub(super) struct Traffic(Arc<Link>);

impl Traffic {
    pub(super) fn bytes_sent(&self) -> u64 {
        self.0.bytes_sent.load(Ordering::Relaxed)
    }
}

type Connect = dyn Fn(&ClientOptions) -> Result<HttpClient, String> + Send + Sync;

/// Makes the library's HTTP clients: one for the bucket, and one for credentials.
pub(super) struct Connector {
    pub provider: Provider,
    pub connect: Box<Connect>,
}

impl Connector {
    /// Returns the connector whose clients use the network, and the count of what they send.
    pub(super) fn new(provider: Provider, variables: &Variables, user: User) -> (Self, Traffic) {
        let link = Arc::new(Link::new(match user {
            User::Member => None,
            User::Tool(notify) => Some(notify),
        }));
        let (prefix, traffic) = (provider.variable_prefix(), Traffic(link.clone()));
        let ca_file = value_of(variables, &format!("{prefix}CA_BUNDLE")).map(PathBuf::from);
        let services = MetadataServices::new(variables);
        let connect = Box::new(move |options: &_| {
            Transport::new(options, prefix, ca_file.as_deref(), services.clone(), link.clone())
                .map(HttpClient::new)
        });
        (Self { provider, connect }, traffic)
    }

    /// Returns a connector that passes each client of this one through `wrap`.
    pub(super) fn wrapped<S: HttpService>(
        self,
        wrap: impl Fn(HttpClient) -> S + Send + Sync + 'static,
    ) -> Self {
        let Self { provider, connect } = self;
        let connect = Box::new(move |options: &_| Ok(HttpClient::new(wrap(connect(options)?))));
        Self { provider, connect }
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector")
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        (self.connect)(options)
            .map_err(|why| object_store::Error::Generic { store: self.provider.name(), source: why.into() })
    }
}

/// Returns how often and for how long the library repeats a request of `user`.
pub(super) fn retries(user: User) -> RetryConfig {
    match user {
        User::Member => RetryConfig {
            max_retries: MEMBER_RETRIES,
            // The library counts the time of the first attempt too, which a slow link makes long.
            retry_timeout: Duration::from_secs(600),
            backoff: BackoffConfig::default(),
        },
        User::Tool(_) => RetryConfig {
            max_retries: 1000,
            retry_timeout: TOOL_PATIENCE,
            backoff: BackoffConfig { max_backoff: TOOL_PAUSE_MAX, base: 3.0, ..BackoffConfig::default() },
        },
    }
}
