//! [`ObjectBucket`]: an archive on S3 or in a directory, through `object_store`.

use std::error::Error;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};

use super::bucket::Bucket;
use super::directory::{self, is_staged};
use crate::base::blocking::spawn_blocking;
use crate::base::key_text::printable;
use crate::config::archive::Location;
use crate::data::backup::space::check_reserve;

/// Repetitions of a request that has failed, within [`RETRY_TIME`]. The library's default of 3 minutes would keep an outage
/// from being reported.
const RETRIES: usize = 2;
const RETRY_TIME: Duration = Duration::from_secs(5);

/// Age from which the remains of a write to a directory belong to no running member.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Longest text of an error, in characters.
const ERROR_CHARS_MAX: usize = 600;

/// The archive at a [`Location`]. A request to S3 ends after 30 s, unless `AWS_TIMEOUT` sets another limit.
pub(crate) struct ObjectBucket {
    store: Box<dyn ObjectStore>,
    root: Path,
    /// The directory, if the archive is one.
    directory: Option<PathBuf>,
    /// The directories of a member's own files, whose file system the archive must not fill.
    spared: Vec<PathBuf>,
}

impl ObjectBucket {
    /// Prepares the client, and sends no request. S3 is configured by the `AWS_*` variables.
    pub(crate) fn open(location: &Location, spared: Vec<PathBuf>) -> io::Result<Self> {
        let (store, root, directory): (Box<dyn ObjectStore>, _, _) = match location {
            Location::S3 { bucket, path } => {
                let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
                let endpoint = builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint);
                let endpoint = endpoint.or_else(|| builder.get_config_value(&AmazonS3ConfigKey::Endpoint));
                let is_http = endpoint
                    .as_deref()
                    .map(check_endpoint)
                    .transpose()?
                    .unwrap_or(false);
                let builder = if is_http {
                    builder.with_allow_http(true)
                } else {
                    builder
                };
                check_credentials(&builder)?;
                let retry = RetryConfig {
                    max_retries: RETRIES,
                    retry_timeout: RETRY_TIME,
                    ..RetryConfig::default()
                };
                let store = builder.with_retry(retry).build().map_err(failure)?;
                (Box::new(store), Path::parse(path), None)
            }
            Location::Directory(path) => {
                let store = LocalFileSystem::new().with_fsync(true);
                (
                    Box::new(store),
                    Path::from_absolute_path(path),
                    Some(path.clone()),
                )
            }
        };
        Ok(Self {
            store,
            root: root.map_err(io::Error::other)?,
            directory,
            spared,
        })
    }

    fn path(&self, name: &str) -> Path {
        let parts = name.split('/').filter(|part| !part.is_empty());
        parts.fold(self.root.clone(), |path, part| path.join(part))
    }

    /// In a directory, creates the parents of `name` for the owner alone, and checks that `bytes` more leave room.
    async fn prepare(&self, name: &str, bytes: usize) -> io::Result<()> {
        let Some(mut parent) = self.directory.as_ref().map(|directory| directory.join(name)) else {
            return Ok(());
        };
        parent.pop();
        let spared = self.spared.clone();
        let prepare = move || {
            let missing: Vec<_> = parent.ancestors().take_while(|path| !path.exists()).collect();
            let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&parent);
            created
                .map_err(|error| io::Error::other(format!("cannot create {}: {error}", parent.display())))?;
            for holder in missing.iter().filter_map(|path| path.parent()) {
                fs::File::open(holder)?.sync_all()?;
            }
            check_reserve(&parent, &spared, bytes as u64).map_err(io::Error::other)
        };
        spawn_blocking(prepare).await?
    }
}

impl Bucket for ObjectBucket {
    fn list<'a>(&'a self, directory: &'a str) -> BoxStream<'a, io::Result<(String, u64)>> {
        if let Some(root) = &self.directory {
            return directory::list(root.clone(), directory.to_owned());
        }
        let listing = self.store.list(Some(&self.path(directory)));
        let relative = |file: object_store::ObjectMeta| {
            let name = file.location.as_ref().strip_prefix(self.root.as_ref());
            (
                name.unwrap_or_default().trim_start_matches('/').to_owned(),
                file.size,
            )
        };
        listing.map_ok(relative).map_err(failure).boxed()
    }

    fn exists<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<bool>> {
        Box::pin(async move {
            match self.store.head(&self.path(name)).await {
                Err(object_store::Error::NotFound { .. }) => Ok(false),
                found => found.map(|_| true).map_err(failure),
            }
        })
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        Box::pin(async move {
            self.store
                .get_range(&self.path(name), range)
                .await
                .map_err(failure)
        })
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.prepare(name, content.len()).await?;
            let written = self.store.put(&self.path(name), content.into()).await;
            written.map(drop).map_err(failure)
        })
    }

    fn put_parts<'a>(
        &'a self,
        name: &'a str,
        mut parts: BoxStream<'a, io::Result<Bytes>>,
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.prepare(name, 0).await?;
            let mut upload = self
                .store
                .put_multipart(&self.path(name))
                .await
                .map_err(failure)?;
            let writing = async {
                while let Some(part) = parts.try_next().await? {
                    self.prepare(name, part.len()).await?;
                    upload.put_part(part.into()).await.map_err(failure)?;
                }
                upload.complete().await.map(drop).map_err(failure)
            };
            let written = writing.await;
            drop(parts);
            if written.is_err() {
                // The first failure is the one to report.
                let _ = upload.abort().await;
            }
            written
        })
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, io::Result<()>> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut results = self.store.delete_stream(stream::iter(paths).boxed());
        Box::pin(async move {
            while let Some(result) = results.next().await {
                match result {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(failure(error)),
                }
            }
            Ok(())
        })
    }

    fn tidy<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, io::Result<()>> {
        let path = self.directory.as_ref().map(|root| root.join(directory));
        let tidy = move || {
            for entry in path.iter().filter_map(|path| fs::read_dir(path).ok()).flatten() {
                let entry = entry?;
                if is_staged(&entry.file_name().to_string_lossy())
                    && entry
                        .metadata()?
                        .modified()?
                        .elapsed()
                        .is_ok_and(|age| age > ABANDONED_AFTER)
                {
                    fs::remove_file(entry.path())?;
                }
            }
            Ok(())
        };
        Box::pin(async move { spawn_blocking(tidy).await? })
    }
}

/// Returns whether `endpoint` is plain HTTP. The library would panic over one that is no URL.
fn check_endpoint(endpoint: &str) -> io::Result<bool> {
    let uri = endpoint.parse::<http::Uri>().ok().filter(|uri| {
        let is_plain = |authority: &http::uri::Authority| match authority
            .as_str()
            .strip_prefix(authority.host())
        {
            Some(port) => !authority.host().is_empty() && (port.is_empty() || authority.port_u16().is_some()),
            None => false,
        };
        // The library parses it both ways.
        let is_url = url::Url::parse(endpoint).is_ok_and(|url| url.fragment().is_none());
        is_url && uri.authority().is_some_and(is_plain) && uri.query().is_none()
    });
    match uri.as_ref().and_then(http::Uri::scheme_str) {
        Some(scheme @ ("http" | "https")) => Ok(scheme == "http"),
        _ => Err(io::Error::other(
            "AWS_ENDPOINT_URL must be an http or https URL without credentials",
        )),
    }
}

/// Refuses settings that cannot be part of a request, such as a key that ends with a line break. The library would panic.
fn check_credentials(builder: &AmazonS3Builder) -> io::Result<()> {
    for (key, name) in [
        (AmazonS3ConfigKey::AccessKeyId, "AWS_ACCESS_KEY_ID"),
        (AmazonS3ConfigKey::Token, "AWS_SESSION_TOKEN"),
        (AmazonS3ConfigKey::Region, "AWS_REGION"),
    ] {
        if builder
            .get_config_value(&key)
            .is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic()))
        {
            return Err(io::Error::other(format!(
                "{name} has a space, a line break or another odd character"
            )));
        }
    }
    Ok(())
}

fn failure(error: object_store::Error) -> io::Error {
    let root = std::iter::successors(error.source(), |error| (*error).source()).last();
    let (mut text, root) = (
        error.to_string(),
        root.map(ToString::to_string).unwrap_or_default(),
    );
    if !text.contains(&root) {
        text = format!("{text}: {root}");
    }
    let is_secret =
        |name: &str| name.starts_with("AWS_") && (name.contains("KEY") || name.ends_with("TOKEN"));
    let variables = std::env::vars_os().filter(|(name, _)| is_secret(&name.to_string_lossy()));
    let secrets: Vec<_> = variables
        .filter_map(|(_, value)| value.into_string().ok())
        .collect();
    let kind = match error {
        object_store::Error::NotFound { .. } => io::ErrorKind::NotFound,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, without_credentials(&text, &secrets))
}

/// Returns the text of an error without `secrets`. Of an XML response only the code and the message remain, because the rest
/// can quote the request's headers, with temporary credentials that are in no variable. The query of a URL can have those too.
fn without_credentials(text: &str, secrets: &[String]) -> String {
    let (head, xml) = text.split_at(text.find('<').unwrap_or(text.len()));
    let element = |name: &str| xml.split_once(&format!("<{name}>"))?.1.split('<').next();
    let words = head
        .split_whitespace()
        .map(|word| word.split('?').next().unwrap_or(word));
    let mut text = words
        .chain(element("Code"))
        .chain(element("Message"))
        .collect::<Vec<_>>()
        .join(" ");
    for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
        text = text.replace(secret, "<redacted>");
    }
    printable(&text).chars().take(ERROR_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_its_cause_and_loses_the_credentials() {
        let text = "POST https://sts/?WebIdentityToken=t1 failed for AKIA1: <?xml?><Error><Code>Denied</Code>\
                    <Message>No\nway</Message><CanonicalRequest>x-amz-security-token:t2</CanonicalRequest></Error>";
        assert_eq!(
            without_credentials(text, &["AKIA1".to_owned()]),
            "POST https://sts/ failed for <redacted>: Denied No\\nway"
        );
    }

    #[test]
    fn only_urls_are_endpoints() {
        let checked = ["http://[::1]:9000/", "https://s3.example"].map(|text| check_endpoint(text).ok());
        assert_eq!(checked, [Some(true), Some(false)]);
        for text in [
            "",
            "minio:9000",
            "http://a b",
            "http://key:secret@host",
            "http://host:99999",
            "http://:1",
            "http://host:+1",
            "http://1.2.3.4.5",
            "http://host#x",
            "ftp://a",
        ] {
            assert!(check_endpoint(text).is_err(), "{text}");
        }
    }
}
