//! The client of an archive on S3, with each setting of `object_store` that matters chosen for all common
//! stores.
//!
//! | setting | choice | why |
//! |---|---|---|
//! | checksums | `Content-MD5`, by `dialect.rs` | Object Lock needs one, and some stores refuse the `x-amz-checksum-*` headers. |
//! | deletion | one request per file | Google Cloud Storage has no `DeleteObjects`. |
//! | addressing | by path, until the store refuses that | Few private stores have a DNS name for each bucket. |

pub(super) mod dialect;
mod paging;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use object_store::ClientConfigKey;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};

use self::dialect::{Addressing, Dialect};
use super::client::settings::{Scheme, Variables, is_true, is_url, scheme_of};
use super::client::{Connector, User, retries};

/// Prepares the client of `bucket` from the `AWS_*` ones among `variables`, and sends no request.
pub(super) fn build(
    bucket: &str,
    variables: &Variables,
    user: User,
    connector: Connector,
) -> Result<AmazonS3, String> {
    let mut builder = AmazonS3Builder::new().with_disable_bulk_delete(true);
    for (name, value) in
        variables.iter().filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty())
    {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    let region = builder.get_config_value(&Key::Region).unwrap_or_else(|| "us-east-1".to_owned());
    if check(&builder, bucket, &region)? == Scheme::Http {
        builder = builder.with_allow_http(true);
    }
    let addressing = Arc::new(Addressing { bucket: bucket.to_owned(), region, ..Addressing::default() });
    let shared = addressing.clone();
    let connector = connector.wrapped(move |inner| Dialect { inner, addressing: shared.clone() });
    let builder = builder.with_bucket_name(bucket).with_retry(retries(user));
    let store = builder.with_http_connector(connector).build().map_err(|error| error.to_string())?;
    addressing.credentials.get_or_init(|| Arc::downgrade(store.credentials()));
    Ok(store)
}

/// Refuses the settings that cannot be part of a request, over which the library would panic. Returns the
/// bucket's scheme.
fn check(builder: &AmazonS3Builder, bucket: &str, region: &str) -> Result<Scheme, String> {
    let value = |key| builder.get_config_value(&key);
    for (key, name) in [
        (Key::AccessKeyId, "AWS_ACCESS_KEY_ID"),
        (Key::Token, "AWS_SESSION_TOKEN"),
        (Key::Region, "AWS_REGION"),
    ] {
        if value(key).is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(format!("{name} has a space, a line break or another odd character"));
        }
    }
    // Some stores allow spaces in a secret.
    if value(Key::SecretAccessKey).is_some_and(|secret| secret.contains(char::is_control)) {
        return Err("AWS_SECRET_ACCESS_KEY has a line break or another control character".to_owned());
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
