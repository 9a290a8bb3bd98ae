//! [`Dialect`]: adapts `object_store`'s requests and the responses to them, where it has no option that suits all stores.
//!
//! * Each upload gets `Content-MD5`. Object Lock requires a checksum, and it is the only one that every store takes.
//! * A store that refuses a bucket's name in the path gets it in the host name.
//! * Names that the library cannot represent are replaced in a listing, which would otherwise fail as a whole.
//! * A listing that is truncated without a token is continued by its last name (`paging.rs`).
//! * A part of an upload is repeated for longer than other requests, because its failure discards all parts before it.
//! * A response that the library would take for a metadata service's, and panic over, is an error.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method, Uri};
use http_body_util::{BodyExt, Limited};
use md5::{Digest, Md5};
use object_store::CredentialProvider;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};

use super::paging;

/// The pauses before the repetitions of a part, in milliseconds. The library repeats the whole series twice more.
const PART_PAUSES_MILLIS: [u64; 7] = [200, 400, 800, 1600, 3200, 6400, 6400];

/// The longest page of a listing, in bytes: 1,000 names of 1,024 bytes, each of them escaped.
const PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// What the errors of stores say, in lower case, that take only virtual-hosted requests.
const PATH_REFUSALS: [&str; 4] = ["secondleveldomain", "pathstyle", "virtual host", "virtual-host"];

/// The ends of the paths at which a metadata service returns its token, and the name of a role.
const METADATA_WORDS: [&str; 2] = ["/latest/api/token", "/iam/security-credentials/"];

/// What the clients of one bucket share.
#[derive(Debug, Default)]
pub(super) struct Addressing {
    pub bucket: String,
    pub region: String,
    /// Set once the store exists, which owns them. They in turn own a client.
    pub credentials: OnceLock<Weak<dyn CredentialProvider<Credential = AwsCredential>>>,
    pub is_virtual: AtomicBool,
}

/// A client that adapts the requests for a bucket, and passes those for credentials on.
#[derive(Debug)]
pub(super) struct Dialect {
    pub inner: HttpClient,
    pub addressing: Arc<Addressing>,
}

#[async_trait::async_trait]
impl HttpService for Dialect {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        let is_listing = query.split('&').any(|pair| pair == "list-type=2");
        let path = request.uri().path();
        if METADATA_WORDS.iter().any(|end| path.ends_with(end)) {
            return as_word(self.inner.execute(request).await?).await;
        }
        if query.split('&').any(|pair| pair.starts_with("uploadId=")) && request.method() != Method::DELETE {
            return self.send_part(request).await;
        }
        if !is_listing {
            return self.send(request, false).await;
        }
        let by_marker = paging::request_by_marker(request.uri());
        if let Some(uri) = &by_marker {
            *request.uri_mut() = uri.clone();
        }
        // Members and tools begin with a listing, so only that finds out how the bucket is addressed.
        loop {
            let was_virtual = self.addressing.is_virtual.load(Ordering::Relaxed);
            let (parts, body) = self
                .send(request.clone(), by_marker.is_some())
                .await?
                .into_parts();
            let body = Limited::new(body, PAGE_BYTES_MAX).collect().await;
            let body = body
                .map_err(|error| HttpError::new_boxed(HttpErrorKind::Request, error))?
                .to_bytes();
            let text = String::from_utf8_lossy(&body);
            // The library takes any XML or HTML for an empty listing, which says that no other cluster has the timeline.
            if parts.status.is_success() && !text.contains("ListBucketResult") {
                return Err(HttpError::new_boxed(
                    HttpErrorKind::Request,
                    "the response is no listing".into(),
                ));
            }
            let refuses_path = || {
                PATH_REFUSALS
                    .iter()
                    .any(|words| text.to_lowercase().contains(words))
            };
            if was_virtual || !parts.status.is_client_error() || !refuses_path() {
                let page = match parts.status.is_success() {
                    true => paging::with_token(&text, &query)
                        .map_err(|why| HttpError::new_boxed(HttpErrorKind::Request, why.into()))?,
                    false => text.into_owned(),
                };
                return Ok(HttpResponse::from_parts(parts, with_usable_keys(&page).into()));
            }
            self.addressing.is_virtual.store(true, Ordering::Relaxed);
        }
    }
}

impl Dialect {
    /// Sends a part of an upload, or the request that completes it, and repeats it while the store is busy or unreachable.
    async fn send_part(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        for pause in PART_PAUSES_MILLIS {
            let result = self.send(request.clone(), false).await;
            let is_transient = match &result {
                Ok(response) => {
                    response.status().is_server_error() || [408, 429].contains(&response.status().as_u16())
                }
                Err(error) => error.kind() == HttpErrorKind::Request,
            };
            if !is_transient {
                return result;
            }
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
        self.send(request, false).await
    }

    /// Sends `request`. `has_changed` says that the library's signature does not fit it.
    async fn send(&self, mut request: HttpRequest, mut has_changed: bool) -> Result<HttpResponse, HttpError> {
        if self.addressing.is_virtual.load(Ordering::Relaxed)
            && let Some(uri) = virtual_hosted(request.uri(), &self.addressing.bucket)
        {
            *request.uri_mut() = uri;
            has_changed = true;
        }
        // The credentials of S3 Express sessions are the library's secret, and those buckets have no Object Lock.
        let is_express = request.headers().contains_key("x-amz-s3session-token");
        if request.method() == Method::PUT && request.body().content_length() > 0 && !is_express {
            let content = request.body().clone().collect().await?.to_bytes();
            let checksum = HeaderValue::try_from(STANDARD.encode(Md5::digest(&content)));
            request
                .headers_mut()
                .insert("content-md5", checksum.expect("base64 is ASCII"));
            *request.body_mut() = content.into();
            has_changed = true;
        }
        if has_changed && request.headers().contains_key(AUTHORIZATION) {
            let signed = self.sign(&mut request).await;
            signed.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        }
        self.inner.execute(request).await
    }

    /// Signs `request` again. The signature must cover its host and `Content-MD5`.
    async fn sign(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let Some(credentials) = self.addressing.credentials.get().and_then(Weak::upgrade) else {
            return Ok(());
        };
        let credential = credentials.get_credential().await?;
        let is_unsigned = request
            .headers()
            .get("x-amz-content-sha256")
            .is_some_and(|hash| hash == "UNSIGNED-PAYLOAD");
        AwsAuthorizer::new(&credential, "s3", &self.addressing.region)
            .with_sign_payload(!is_unsigned)
            .try_authorize(request, None)
    }
}

/// Returns `response`, unless its content cannot be part of the next request. A proxy's HTML page is such a one.
async fn as_word(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    let refusal = |error| HttpError::new_boxed(HttpErrorKind::Unknown, error);
    let (parts, body) = response.into_parts();
    let body = Limited::new(body, PAGE_BYTES_MAX).collect().await;
    let body = body.map_err(refusal)?.to_bytes();
    let is_usual = |byte: &u8| byte.is_ascii_alphanumeric() || b"+=,.@_-/".contains(byte);
    if parts.status.is_success() && (body.len() > 16 * 1024 || !body.iter().all(is_usual)) {
        return Err(refusal("the response is not a metadata service's".into()));
    }
    Ok(HttpResponse::from_parts(parts, body.into()))
}

/// Returns `uri` with `bucket` moved from its path to its host name; `None` if it is not there, or cannot be moved.
fn virtual_hosted(uri: &Uri, bucket: &str) -> Option<Uri> {
    let rest = uri.path().strip_prefix('/')?.strip_prefix(bucket)?;
    let key = if rest.is_empty() {
        rest
    } else {
        rest.strip_prefix('/')?
    };
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let moved = format!("{}://{bucket}.{}/{key}{query}", uri.scheme()?, uri.authority()?);
    url::Url::parse(&moved).ok()?;
    moved.parse().ok()
}

/// Returns the XML of a listing with `?` for each part of a key that `object_store` would refuse or drop: a control
/// character, an empty or relative segment, and white space at the end. No file of an archive has a `?`.
fn with_usable_keys(xml: &str) -> String {
    let mut pieces = xml.split("<Key>");
    let mut repaired = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (key, rest) = piece.split_at(piece.find('<').unwrap_or(piece.len()));
        let key = without_controls(key);
        let segments = key.split('/').map(|segment| {
            if ["", ".", ".."].contains(&segment) {
                "?"
            } else {
                segment
            }
        });
        repaired.push_str("<Key>");
        repaired.push_str(&segments.collect::<Vec<_>>().join("/"));
        if key.ends_with(char::is_whitespace) {
            repaired.push('?');
        }
        repaired.push_str(rest);
    }
    repaired
}

/// Replaces the control characters of XML text, also where they are references such as `&#x1;`.
fn without_controls(text: &str) -> String {
    let text = text.replace(char::is_control, "?");
    let mut pieces = text.split("&#");
    let mut cleaned = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (number, rest) = piece.split_once(';').unwrap_or(("", piece));
        let code = number
            .strip_prefix('x')
            .map_or_else(|| number.parse(), |hex| u32::from_str_radix(hex, 16));
        match code.ok().and_then(char::from_u32) {
            Some(character) if !character.is_control() => cleaned.push_str(&format!("&#{number};")),
            _ => cleaned.push('?'),
        }
        cleaned.push_str(rest);
    }
    cleaned
}
