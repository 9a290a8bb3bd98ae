//! [`S3`]: the client of an archive on S3, with each setting of `object_store` that matters chosen for all common stores.
//!
//! | setting | choice | why |
//! |---|---|---|
//! | checksums | `Content-MD5`, by `dialect.rs` | Object Lock needs one, and some stores refuse the `x-amz-checksum-*` headers. |
//! | deletion | one request per file | Google Cloud Storage has no `DeleteObjects`. |
//! | addressing | by path, until the store refuses that | Few private stores have a DNS name for each bucket. |
//! | time limits, TLS | `transport.rs` | The library limits a request to 30 s in all, and refuses a self-signed CA as a server's certificate. |
//! | retries | few for a member, many for a tool | A member must report an outage, and has its own loop. A tool would have to start over. |

mod dialect;
mod paging;
#[cfg(test)]
mod tests;
mod transport;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::{HttpClient, HttpConnector};
use object_store::{BackoffConfig, ClientConfigKey, ClientOptions, RetryConfig};

use self::dialect::{Addressing, Dialect};
use self::transport::{Link, Transport};

/// Repetitions of a member's request.
const MEMBER_RETRIES: usize = 2;

/// The time for which a tool repeats a request, and its longest pause. A signature is valid for 15 minutes.
pub(crate) const TOOL_PATIENCE: Duration = Duration::from_secs(180);
const TOOL_PAUSE_MAX: Duration = Duration::from_secs(10);

/// Who uses an archive.
#[derive(Clone, Copy)]
pub(crate) enum User {
    Member,
    /// With the function that tells of a failure which is being retried.
    Tool(fn(&str)),
}

/// A bucket's client.
pub(super) struct S3 {
    pub store: AmazonS3,
    pub traffic: Traffic,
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
struct Connector {
    connect: Box<Connect>,
    addressing: Arc<Addressing>,
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector")
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = (self.connect)(options).map_err(|why| object_store::Error::Generic {
            store: "S3",
            source: why.into(),
        })?;
        let addressing = self.addressing.clone();
        Ok(HttpClient::new(Dialect { inner, addressing }))
    }
}

impl S3 {
    /// Prepares the client of `bucket` from the `AWS_*` ones among `variables`, and sends no request.
    pub(super) fn open(bucket: &str, variables: &[(String, String)], user: User) -> Result<Self, String> {
        let link = Arc::new(Link::new(match user {
            User::Member => None,
            User::Tool(notify) => Some(notify),
        }));
        let ca_file = variables
            .iter()
            .find(|(name, file)| name == "AWS_CA_BUNDLE" && !file.is_empty());
        let (ca_file, shared) = (ca_file.map(|(_, file)| PathBuf::from(file)), link.clone());
        let connect = move |options: &_| {
            Transport::new(options, ca_file.as_deref(), shared.clone()).map(HttpClient::new)
        };
        Ok(Self {
            store: build(bucket, variables, user, Box::new(connect))?,
            traffic: Traffic(link),
        })
    }
}

fn build(
    bucket: &str,
    variables: &[(String, String)],
    user: User,
    connect: Box<Connect>,
) -> Result<AmazonS3, String> {
    let mut builder = AmazonS3Builder::new().with_disable_bulk_delete(true);
    for (name, value) in variables
        .iter()
        .filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty())
    {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    let region = builder
        .get_config_value(&Key::Region)
        .unwrap_or_else(|| "us-east-1".to_owned());
    if check(&builder, bucket, &region)? == Scheme::Http {
        builder = builder.with_allow_http(true);
    }
    let addressing = Arc::new(Addressing {
        bucket: bucket.to_owned(),
        region,
        ..Addressing::default()
    });
    let connector = Connector {
        connect,
        addressing: addressing.clone(),
    };
    let builder = builder.with_bucket_name(bucket).with_retry(retries(user));
    let store = builder
        .with_http_connector(connector)
        .build()
        .map_err(|error| error.to_string())?;
    addressing
        .credentials
        .get_or_init(|| Arc::downgrade(store.credentials()));
    Ok(store)
}

fn retries(user: User) -> RetryConfig {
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
            backoff: BackoffConfig {
                max_backoff: TOOL_PAUSE_MAX,
                base: 3.0,
                ..BackoffConfig::default()
            },
        },
    }
}

/// Whether the library takes `value` for true.
fn is_true(value: &str) -> bool {
    ["1", "true", "on", "yes", "y"].contains(&&*value.to_ascii_lowercase())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scheme {
    Http,
    Https,
}

/// Refuses the settings that cannot be part of a request, over which the library would panic. Returns the bucket's scheme.
fn check(builder: &AmazonS3Builder, bucket: &str, region: &str) -> Result<Scheme, String> {
    let value = |key| builder.get_config_value(&key);
    for (key, name) in [
        (Key::AccessKeyId, "AWS_ACCESS_KEY_ID"),
        (Key::Token, "AWS_SESSION_TOKEN"),
        (Key::Region, "AWS_REGION"),
    ] {
        if value(key).is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(format!(
                "{name} has a space, a line break or another odd character"
            ));
        }
    }
    let content_type = value(Key::Client(ClientConfigKey::DefaultContentType));
    if content_type.is_some_and(|text| !text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic())) {
        return Err("AWS_DEFAULT_CONTENT_TYPE has an odd character".to_owned());
    }
    let url = |key, name: &str| {
        let checked = value(key).map(|url| scheme_of(&url));
        let refusal = || format!("{name} must be an http or https URL without credentials");
        checked.map(|scheme| scheme.ok_or_else(refusal)).transpose()
    };
    let is_regional = |host: &str| match scheme_of(&format!("https://{host}.{region}.amazonaws.com")) {
        Some(_) => Ok(()),
        None => Err("AWS_REGION must be a region's name such as eu-west-1, without quotes".to_owned()),
    };
    if value(Key::AccessKeyId).is_none() {
        url(Key::MetadataEndpoint, "AWS_METADATA_ENDPOINT")?;
        let relative = value(Key::ContainerCredentialsRelativeUri);
        if relative.is_some_and(|path| !path.starts_with('/') || !is_url(&format!("http://host{path}"))) {
            return Err("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI must be a path".to_owned());
        }
        if value(Key::ContainerCredentialsFullUri).is_some_and(|url| !is_url(&url)) {
            return Err("AWS_CONTAINER_CREDENTIALS_FULL_URI must be a URL".to_owned());
        }
        if value(Key::WebIdentityTokenFile).is_some()
            && url(Key::StsEndpoint, "AWS_ENDPOINT_URL_STS")?.is_none()
        {
            is_regional("sts")?;
        }
    }
    let endpoint = match url(Key::S3Endpoint, "AWS_ENDPOINT_URL_S3")? {
        None => url(Key::Endpoint, "AWS_ENDPOINT_URL")?,
        scheme => scheme,
    };
    let is_set = |key| value(key).is_some_and(|value| is_true(&value));
    if is_set(Key::S3Express) || (endpoint.is_none() && is_set(Key::VirtualHostedStyleRequest)) {
        is_regional(&format!("{bucket}.s3"))?;
    } else if endpoint.is_none() {
        is_regional("s3")?;
    }
    Ok(endpoint.unwrap_or(Scheme::Https))
}

/// Whether `text` is an `http` or `https` URL, which may have a query.
fn is_url(text: &str) -> bool {
    let endpoint = text.split_once('?').map_or(text, |(endpoint, _)| endpoint);
    text.parse::<http::Uri>().is_ok() && scheme_of(endpoint).is_some()
}

/// Returns the scheme of `endpoint`; `None` unless it is a URL to which a path can be added.
fn scheme_of(endpoint: &str) -> Option<Scheme> {
    // The library parses it both ways.
    let (uri, url) = (
        endpoint.parse::<http::Uri>().ok()?,
        url::Url::parse(endpoint).ok()?,
    );
    let authority = uri.authority()?;
    let port = authority.as_str().strip_prefix(authority.host())?;
    let is_plain = !authority.host().is_empty() && (port.is_empty() || authority.port_u16().is_some());
    if !is_plain || url.fragment().is_some() || uri.query().is_some() {
        return None;
    }
    match uri.scheme_str()? {
        "http" => Some(Scheme::Http),
        "https" => Some(Scheme::Https),
        _ => None,
    }
}
