//! [`Transport`]: the HTTP client of an archive in a bucket. It verifies certificates as Kelson does, and
//! ends a request for missing progress, never for its length.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::header::CONTENT_LENGTH;
use http_body_util::{BodyExt, StreamBody};
use kelson_shared::tls::outside;
use object_store::client::{
    HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::metadata::{MetadataServices, is_updating};
use super::settings::{duration_of, is_true};

/// What of a request is handed to the connection at a time, in bytes.
const SLICE_BYTES: usize = 16 * 1024;

/// What a socket takes without showing progress, in bytes: Linux's largest default send buffer.
const BUFFERED_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The lowest rate at which those bytes are assumed to leave, in bytes per second.
const BUFFERED_RATE: u64 = 32 * 1024;

/// The least time between two notices of a tool.
const NOTICE_EVERY: Duration = Duration::from_secs(10);

/// What the transports of one archive share.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// Tells the user of a tool about a failure that is being retried.
    pub notify: Option<fn(&str)>,
    pub bytes_sent: AtomicU64,
    has_responded: AtomicBool,
    notified: Mutex<Option<Instant>>,
}

impl Link {
    pub(super) fn new(notify: Option<fn(&str)>) -> Self {
        Self { notify, ..Self::default() }
    }

    fn notice(&self, what: &dyn std::fmt::Display) {
        let mut notified = self.notified.lock();
        if let Some(notify) = self.notify
            && notified.is_none_or(|at| at.elapsed() >= NOTICE_EVERY)
        {
            *notified = Some(Instant::now());
            notify(&what.to_string());
        }
    }

    /// Returns the error for a request that the library is to repeat. All of an archive's are safe to repeat.
    fn retry(&self, error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
        let root = std::iter::successors(Some(&error as &dyn std::error::Error), |error| (*error).source());
        root.last().inspect(|root| self.notice(root));
        HttpError::new(HttpErrorKind::Request, error)
    }

    fn failed(&self, error: reqwest::Error) -> HttpError {
        // The URL of a request for credentials can have a token.
        let error = error.without_url();
        // A tool that has never reached the server most likely has a wrong address or CA, which no patience
        // cures.
        let is_hopeless =
            error.is_connect() && self.notify.is_some() && !self.has_responded.load(Ordering::Relaxed);
        if is_hopeless || error.is_builder() {
            return HttpError::new(HttpErrorKind::Unknown, error);
        }
        self.retry(error)
    }

    fn stalled(&self, silence: Duration) -> HttpError {
        let text = format!("no progress for {} s", silence.as_secs());
        self.retry(io::Error::new(io::ErrorKind::TimedOut, text))
    }
}

/// Longer time limits are cut to this, so that no deadline overflows.
const TIME_LIMIT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// A client with the settings of some [`ClientOptions`].
#[derive(Debug)]
pub(super) struct Transport {
    client: reqwest::Client,
    /// The client without a proxy, for `metadata_services`.
    direct_client: reqwest::Client,
    metadata_services: MetadataServices,
    /// The time that a request may go without progress.
    silence_max: Duration,
    link: Arc<Link>,
}

impl Transport {
    /// Trusts the CAs in `ca_file` besides the system's. The library's limit for a whole request becomes that
    /// for silence. An error names the variable, which begins with `prefix`.
    pub(super) fn new(
        options: &ClientOptions,
        prefix: &str,
        ca_file: Option<&Path>,
        metadata_services: MetadataServices,
        link: Arc<Link>,
    ) -> Result<Self, String> {
        let text = |key| options.get_config_value(&key);
        let is_set = |key| text(key).is_some_and(|value| is_true(&value));
        let time = |key: ClientConfigKey| {
            let time = duration_of(&text(key).unwrap_or_default());
            let time = time.filter(|time| !time.is_zero()).map(|time| time.min(TIME_LIMIT_MAX));
            time.ok_or_else(|| {
                format!("{prefix}{} must be a duration such as 30s", key.as_ref().to_uppercase())
            })
        };
        let tls = outside::client_config(&outside::Roots {
            has_system: !is_set(ClientConfigKey::NoSystemCertificates),
            file: ca_file,
            pem: text(ClientConfigKey::ProxyCaCertificate).as_deref(),
            trusts_any: is_set(ClientConfigKey::AllowInvalidCertificates),
        })?;
        let connect_timeout = time(ClientConfigKey::ConnectTimeout)?;
        let new_builder = || {
            reqwest::Client::builder()
                .tls_backend_preconfigured(tls.clone())
                .user_agent(text(ClientConfigKey::UserAgent).unwrap_or_else(|| "kelson".to_owned()))
                .connect_timeout(connect_timeout)
                .https_only(!is_set(ClientConfigKey::AllowHttp))
                .http1_only()
        };
        let mut builder = new_builder();
        if let Some(url) = text(ClientConfigKey::ProxyUrl) {
            let proxy = reqwest::Proxy::all(url).map_err(|_| format!("{prefix}PROXY_URL must be a URL"))?;
            let excluded =
                text(ClientConfigKey::ProxyExcludes).and_then(|hosts| reqwest::NoProxy::from_string(&hosts));
            builder = builder.proxy(proxy.no_proxy(excluded));
        }
        Ok(Self {
            client: builder.build().map_err(|error| error.to_string())?,
            direct_client: new_builder().no_proxy().build().map_err(|error| error.to_string())?,
            metadata_services,
            silence_max: time(ClientConfigKey::Timeout)?,
            link,
        })
    }

    /// Returns `content` as a body that moves `deadline` on as it is sent.
    fn watched(&self, content: Bytes, deadline: Arc<Mutex<Instant>>) -> reqwest::Body {
        let (link, silence_max) = (self.link.clone(), self.silence_max);
        let slices = stream::iter((0..content.len()).step_by(SLICE_BYTES)).map(move |start| {
            let slice = content.slice(start..content.len().min(start + SLICE_BYTES));
            let buffered = BUFFERED_BYTES_MAX.min(start as u64);
            *deadline.lock() = Instant::now() + silence_max + Duration::from_secs(buffered / BUFFERED_RATE);
            link.bytes_sent.fetch_add(slice.len() as u64, Ordering::Relaxed);
            Ok::<_, io::Error>(slice)
        });
        reqwest::Body::wrap_stream(slices)
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (parts, body) = request.into_parts();
        let content = body.collect().await?.to_bytes();
        let (is_get, url) = (parts.method == http::Method::GET, url::Url::parse(&parts.uri.to_string()).ok());
        let client = match self.metadata_services.serve(&parts) {
            true => &self.direct_client,
            false => &self.client,
        };
        let mut request =
            client.request(parts.method.clone(), parts.uri.to_string()).headers(parts.headers.clone());
        let deadline = Arc::new(Mutex::new(Instant::now() + self.silence_max));
        if !content.is_empty() && !parts.headers.contains_key(CONTENT_LENGTH) {
            request = request.header(CONTENT_LENGTH, content.len());
        }
        request = match content.is_empty() {
            true => request.body(content),
            false => request.body(self.watched(content, deadline.clone())),
        };
        let mut sending = std::pin::pin!(request.send());
        let response = loop {
            let due = *deadline.lock();
            match timeout_at(due, &mut sending).await {
                Ok(response) => break response.map_err(|error| self.link.failed(error))?,
                Err(_) if *deadline.lock() > due => {}
                Err(_) => return Err(self.link.stalled(self.silence_max)),
            }
        };
        self.link.has_responded.store(true, Ordering::Relaxed);
        // A proxy's page for an outage would pass for a file that exists. What a GET returns is checked by
        // its content.
        if !is_get && url.as_ref() != Some(response.url()) {
            return Err(self.link.retry(io::Error::other("the request was redirected")));
        }
        let status = response.status();
        if is_updating(&parts, status) {
            let text = format!("the metadata service is not ready ({status})");
            return Err(self.link.retry(io::Error::other(text)));
        }
        if status.is_server_error() || [408, 429].contains(&status.as_u16()) {
            self.link.notice(&status);
        }
        let (parts, body) = http::Response::from(response).into_parts();
        let (link, silence_max) = (self.link.clone(), self.silence_max);
        // The time runs only while the next frame is being asked for.
        let frames = stream::unfold(body, move |mut body| {
            let link = link.clone();
            async move {
                let frame = match timeout(silence_max, body.frame()).await {
                    Ok(frame) => frame?.map_err(|error| link.failed(error)),
                    Err(_) => Err(link.stalled(silence_max)),
                };
                Some((frame, body))
            }
        });
        Ok(HttpResponse::from_parts(
            parts,
            // The library polls an empty body once more after its end.
            HttpResponseBody::new(StreamBody::new(frames.fuse())),
        ))
    }
}
