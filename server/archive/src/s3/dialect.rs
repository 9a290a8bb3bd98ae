//! [`Dialect`]: adapts `object_store`'s requests and the responses to them, where it has no option that suits
//! all stores. Google Cloud's XML API has S3's listings and uploads, so its client uses this one too.
//!
//! * Each upload gets `Content-MD5`. Object Lock requires a checksum, and it is the only one that every store
//!   takes.
//! * A store that refuses a bucket's name in the path gets it in the host name.
//! * Names that the library cannot represent are replaced in a listing, which would otherwise fail as a
//!   whole.
//! * A listing that is truncated without a token is continued by its last name (`paging.rs`).
//! * A part of an upload is repeated for longer than other requests, because its failure discards all parts
//!   before it.
//! * A response that the library would take for a metadata service's, and panic over, is an error.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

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
use crate::client::exchange::{read_text, repeat_part, unusable};
use crate::client::listing::{CURSOR_BYTES_MAX, with_usable_names};

/// The longest page of a listing, in bytes: 1,000 names of 1,024 bytes, each of them escaped.
const PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// What the errors of stores say, in lower case, that take only virtual-hosted requests.
const PATH_REFUSALS: [&str; 4] = ["secondleveldomain", "pathstyle", "virtual host", "virtual-host"];

/// The ends of the paths at which a metadata service returns its token, and the name of a role.
const METADATA_WORDS: [&str; 2] = ["/latest/api/token", "/iam/security-credentials/"];

/// What the clients of one bucket share.
#[derive(Debug, Default)]
pub(crate) struct Addressing {
    pub bucket: String,
    pub region: String,
    /// Set once the store exists, which owns them. They in turn own a client.
    pub credentials: OnceLock<Weak<dyn CredentialProvider<Credential = AwsCredential>>>,
    pub is_virtual: AtomicBool,
    /// Whether the bucket's name stays in the path, whatever an error says.
    pub is_path_only: bool,
}

/// A client that adapts the requests for a bucket, and passes those for credentials on.
#[derive(Debug)]
pub(crate) struct Dialect {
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
            return repeat_part(|| self.send(request.clone(), false)).await;
        }
        if query.split('&').any(|pair| pair == "uploads=") {
            // The response has the upload's id, which goes into the URL of each part.
            let (parts, text) = read_text(self.send(request, false).await?, PAGE_BYTES_MAX).await?;
            if parts.status.is_success() && text.len() > CURSOR_BYTES_MAX {
                return Err(unusable("the id of the upload is too long"));
            }
            return Ok(HttpResponse::from_parts(parts, text.into()));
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
            let response = self.send(request.clone(), by_marker.is_some()).await?;
            let (parts, text) = read_text(response, PAGE_BYTES_MAX).await?;
            // The library takes any XML or HTML for an empty listing, which says that no other cluster has
            // the timeline.
            if parts.status.is_success() && !text.contains("ListBucketResult") {
                return Err(unusable("the response is no listing"));
            }
            let refuses_path = || PATH_REFUSALS.iter().any(|words| text.to_lowercase().contains(words));
            if was_virtual
                || self.addressing.is_path_only
                || !parts.status.is_client_error()
                || !refuses_path()
            {
                let page = match parts.status.is_success() {
                    true => paging::with_token(&text, &query).map_err(unusable)?,
                    false => text,
                };
                return Ok(HttpResponse::from_parts(parts, with_usable_names(&page, "Key").into()));
            }
            self.addressing.is_virtual.store(true, Ordering::Relaxed);
        }
    }
}

impl Dialect {
    /// Sends `request`. `has_changed` says that the library's signature does not fit it.
    async fn send(&self, mut request: HttpRequest, mut has_changed: bool) -> Result<HttpResponse, HttpError> {
        if self.addressing.is_virtual.load(Ordering::Relaxed)
            && let Some(uri) = virtual_hosted(request.uri(), &self.addressing.bucket)
        {
            *request.uri_mut() = uri;
            has_changed = true;
        }
        // The credentials of S3 Express sessions are the library's secret, and those buckets have no Object
        // Lock.
        let is_express = request.headers().contains_key("x-amz-s3session-token");
        if request.method() == Method::PUT && request.body().content_length() > 0 && !is_express {
            let content = request.body().clone().collect().await?.to_bytes();
            let checksum = HeaderValue::try_from(STANDARD.encode(Md5::digest(&content)));
            request.headers_mut().insert("content-md5", checksum.expect("base64 is ASCII"));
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
        let is_unsigned =
            request.headers().get("x-amz-content-sha256").is_some_and(|hash| hash == "UNSIGNED-PAYLOAD");
        AwsAuthorizer::new(&credential, "s3", &self.addressing.region)
            .with_sign_payload(!is_unsigned)
            .try_authorize(request, None)
    }
}

/// Returns `response`, unless its content cannot be part of the next request. A proxy's HTML page is such a
/// one.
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

/// Returns `uri` with `bucket` moved from its path to its host name; `None` if it is not there, or cannot be
/// moved.
fn virtual_hosted(uri: &Uri, bucket: &str) -> Option<Uri> {
    let rest = uri.path().strip_prefix('/')?.strip_prefix(bucket)?;
    let key = if rest.is_empty() { rest } else { rest.strip_prefix('/')? };
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let moved = format!("{}://{bucket}.{}/{key}{query}", uri.scheme()?, uri.authority()?);
    url::Url::parse(&moved).ok()?;
    moved.parse().ok()
}
