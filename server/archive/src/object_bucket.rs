//! [`ObjectBucket`]: an archive in a bucket or in a directory, through `object_store`.
//!
//! An archive's URL cannot contain credentials. A missing directory is created with access for the owner
//! only. An interrupted download resumes where it stopped.

use std::collections::BTreeSet;
use std::error::Error;
use std::ffi::OsString;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::config::archive::{Location, Provider};
use kelson_shared::data::backup_space::check_reserve;
use kelson_storage::disk::owner;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt};

use super::bucket::Bucket;
use super::client::settings::Variables;
use super::client::{Connector, Traffic, User};
use super::deletion::{Refused, is_lock};
use super::directory::{self, is_staged};
use super::error_text::redacted;
use super::{azure, google, name, s3};

/// Age from which the remains of a write to a directory belong to no running member.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Refusals in a row after which a deletion tries no further file.
const REFUSALS_MAX: usize = 50;

/// The archive at a [`Location`].
pub struct ObjectBucket {
    store: Box<dyn ObjectStore>,
    root: Path,
    /// The directory, if the archive is one.
    directory: Option<PathBuf>,
    /// The directories of a member's own files, whose file system the archive must not fill.
    spared: Vec<PathBuf>,
    traffic: Option<Traffic>,
    ignored_credentials: Option<String>,
}

impl ObjectBucket {
    /// Prepares the client, and sends no request. A bucket is configured by its provider's variables.
    pub fn open(location: &Location, user: User, spared: Vec<PathBuf>) -> io::Result<Self> {
        let (mut traffic, mut ignored_credentials) = (None, None);
        let (store, root, directory): (Box<dyn ObjectStore>, _, _) = match location {
            Location::Bucket { provider, bucket, path } => {
                let variables = environment();
                if *provider == Provider::Azure {
                    ignored_credentials = azure::ignored_credentials(&variables);
                }
                let (store, sent) = open_store(*provider, bucket, &variables, user)
                    .map_err(|why| io::Error::other(explained(&why, ignored_credentials.as_deref())))?;
                traffic = Some(sent);
                (store, Path::parse(path), None)
            }
            Location::Directory(path) => {
                let store = LocalFileSystem::new().with_fsync(true);
                (Box::new(store), Path::from_absolute_path(path), Some(path.clone()))
            }
        };
        Ok(Self {
            store,
            root: root.map_err(io::Error::other)?,
            directory,
            spared,
            traffic,
            ignored_credentials,
        })
    }

    /// Returns a remark on the credentials in the environment that have no effect, if there are any.
    pub fn ignored_credentials(&self) -> Option<&str> {
        self.ignored_credentials.as_deref()
    }

    /// Returns the ids of the archive's timelines, without listing their files.
    pub(super) async fn timelines(&self) -> io::Result<Vec<u64>> {
        if let Some(root) = self.directory.clone() {
            return spawn_blocking(move || directory::timelines(&root)).await?;
        }
        let listing = self.store.list_with_delimiter(Some(&self.root)).await;
        let listing = listing.map_err(|error| self.failure(&error))?;
        // A store that ignores the delimiter lists the files instead of their directories.
        let paths = listing.common_prefixes.iter().chain(listing.objects.iter().map(|file| &file.location));
        let timelines: BTreeSet<_> =
            paths.filter_map(|path| name::timeline_of(self.name_of(path).split('/').next()?)).collect();
        Ok(timelines.into_iter().collect())
    }

    /// Returns the name and size of each file in a `listing` of the library.
    fn entries(
        &self,
        listing: BoxStream<'static, object_store::Result<ObjectMeta>>,
    ) -> BoxStream<'_, io::Result<(String, u64)>> {
        let entries = listing.map_ok(|file| (self.name_of(&file.location).to_owned(), file.size));
        entries.map_err(|error| self.failure(&error)).boxed()
    }

    /// Returns `path` relative to the archive's URL.
    fn name_of<'p>(&self, path: &'p Path) -> &'p str {
        path.as_ref().strip_prefix(self.root.as_ref()).unwrap_or_default().trim_start_matches('/')
    }

    /// Converts an error of the library, and removes the credentials from its text.
    fn failure(&self, error: &object_store::Error) -> io::Error {
        let root = std::iter::successors(error.source(), |error| (*error).source()).last();
        let (mut text, root) = (error.to_string(), root.map(ToString::to_string).unwrap_or_default());
        if !text.contains(&root) {
            text = format!("{text}: {root}");
        }
        let kind = match error {
            object_store::Error::NotFound { .. } => io::ErrorKind::NotFound,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, explained(&text, self.ignored_credentials()))
    }

    fn path(&self, name: &str) -> Path {
        let parts = name.split('/').filter(|part| !part.is_empty());
        parts.fold(self.root.clone(), |path, part| path.join(part))
    }

    /// Appends `range` of the file at `path` to `content`, as far as it comes.
    async fn fetch(
        &self,
        path: &Path,
        range: Range<u64>,
        content: &mut BytesMut,
    ) -> object_store::Result<()> {
        let options = GetOptions::new().with_range(Some(range));
        let mut chunks = self.store.get_opts(path, options).await?.into_stream();
        while let Some(chunk) = chunks.try_next().await? {
            content.extend_from_slice(&chunk);
        }
        Ok(())
    }

    /// In a directory, gives the new file `name` to the member's [`owner`].
    fn give_to_owner(&self, name: &str) {
        if let Some(directory) = &self.directory {
            owner::give_created(&directory.join(name));
        }
    }

    /// In a directory, creates the parents of `name` for the owner alone, and checks that `bytes` more leave
    /// room.
    async fn prepare(&self, name: &str, bytes: usize) -> io::Result<()> {
        let Some(mut parent) = self.directory.as_ref().map(|directory| directory.join(name)) else {
            return Ok(());
        };
        parent.pop();
        let spared = self.spared.clone();
        let prepare = move || {
            let missing: Vec<_> = parent.ancestors().take_while(|path| !path.exists()).collect();
            owner::prepare_directory(&parent);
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
        self.entries(self.store.list(Some(&self.path(directory))))
    }

    fn list_after<'a>(
        &'a self,
        directory: &'a str,
        offset: &str,
    ) -> BoxStream<'a, io::Result<(String, u64)>> {
        match self.directory {
            Some(_) => self.list(directory),
            None => {
                self.entries(self.store.list_with_offset(Some(&self.path(directory)), &self.path(offset)))
            }
        }
    }

    fn exists<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<bool>> {
        Box::pin(
            async move { exists(&*self.store, &self.path(name)).await.map_err(|error| self.failure(&error)) },
        )
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        Box::pin(async move {
            let path = self.path(name);
            if self.directory.is_some() {
                return self.store.get_range(&path, range).await.map_err(|error| self.failure(&error));
            }
            // The library resumes only for a limited time since the request began. That can also end while
            // the caller is not reading, so one attempt may fail without progress.
            let (mut content, mut has_stalled) = (BytesMut::new(), false);
            loop {
                let start = range.start + content.len() as u64;
                let Err(error) = self.fetch(&path, start..range.end, &mut content).await else {
                    return Ok(content.freeze());
                };
                let end = range.start + content.len() as u64;
                if end == range.end {
                    return Ok(content.freeze());
                }
                if end == start && has_stalled {
                    return Err(self.failure(&error));
                }
                has_stalled = end == start;
            }
        })
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.prepare(name, content.len()).await?;
            let written = self.store.put(&self.path(name), content.into()).await;
            self.give_to_owner(name);
            written.map(drop).map_err(|error| self.failure(&error))
        })
    }

    fn put_parts<'a>(
        &'a self,
        name: &'a str,
        mut parts: BoxStream<'a, io::Result<Bytes>>,
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.prepare(name, 0).await?;
            let mut upload =
                self.store.put_multipart(&self.path(name)).await.map_err(|error| self.failure(&error))?;
            let writing = async {
                while let Some(part) = parts.try_next().await? {
                    self.prepare(name, part.len()).await?;
                    upload.put_part(part.into()).await.map_err(|error| self.failure(&error))?;
                }
                upload.complete().await.map(drop).map_err(|error| self.failure(&error))
            };
            let written = writing.await;
            drop(parts);
            self.give_to_owner(name);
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
            let (mut first_refusal, mut refusals_in_row) = (None, 0);
            while refusals_in_row < REFUSALS_MAX
                && let Some(result) = results.next().await
            {
                let error = match result {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {
                        refusals_in_row = 0;
                        continue;
                    }
                    Err(error) => error,
                };
                let failure = self.failure(&error);
                if !is_refusal(&error, &failure.to_string()) {
                    return Err(failure);
                }
                first_refusal.get_or_insert_with(|| failure.to_string());
                refusals_in_row += 1;
            }
            let has_given_up = refusals_in_row == REFUSALS_MAX;
            first_refusal.map_or(Ok(()), |first| Err(io::Error::other(Refused { first, has_given_up })))
        })
    }

    fn bytes_sent(&self) -> u64 {
        self.traffic.as_ref().map_or(0, Traffic::bytes_sent)
    }

    fn tidy<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, io::Result<()>> {
        let path = self.directory.as_ref().map(|root| root.join(directory));
        let tidy = move || {
            for entry in path.iter().filter_map(|path| fs::read_dir(path).ok()).flatten() {
                let entry = entry?;
                if is_staged(&entry.file_name().to_string_lossy())
                    && entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)
                {
                    fs::remove_file(entry.path())?;
                }
            }
            Ok(())
        };
        Box::pin(async move { spawn_blocking(tidy).await? })
    }
}

/// Returns the variables of this process that are valid UTF-8.
fn environment() -> Vec<(String, String)> {
    let text =
        |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.into_string().ok()?));
    std::env::vars_os().filter_map(text).collect()
}

/// Returns the client of `bucket`, as `variables` configure it, and the count of what it sends.
fn open_store(
    provider: Provider,
    bucket: &str,
    variables: &Variables,
    user: User,
) -> Result<(Box<dyn ObjectStore>, Traffic), String> {
    let (connector, traffic) = Connector::new(provider, variables, user);
    let store: Box<dyn ObjectStore> = match provider {
        Provider::S3 => Box::new(s3::build(bucket, variables, user, connector)?),
        Provider::Azure => Box::new(azure::build(bucket, variables, user, connector)?),
        Provider::Google => Box::new(google::build(bucket, variables, user, connector)?),
    };
    Ok((store, traffic))
}

/// Returns whether `store` has a file at `path`.
pub(super) async fn exists(store: &dyn ObjectStore, path: &Path) -> object_store::Result<bool> {
    match store.head(path).await {
        Err(object_store::Error::NotFound { .. }) => Ok(false),
        // Some stores deny the lookup of a missing name if the right to list is limited to a prefix. A
        // listing still tells.
        Err(object_store::Error::PermissionDenied { .. }) => {
            let name = path.as_ref();
            let directory = Path::from(name.rsplit_once('/').map_or("", |(directory, _)| directory));
            let just_before = Path::from(name.strip_suffix(|_| true).unwrap_or_default());
            let mut files = store.list_with_offset(Some(&directory), &just_before);
            while let Some(file) = files.try_next().await? {
                if file.location >= *path {
                    return Ok(file.location == *path);
                }
            }
            Ok(false)
        }
        found => found.map(|_| true),
    }
}

/// Whether `error`, whose text is `text`, says that the store will not delete one file. A batch on Azure and
/// a directory show that only in the text.
fn is_refusal(error: &object_store::Error, text: &str) -> bool {
    let words = ["(code: 403)", "(code: 409)", "Operation not permitted"];
    matches!(error, object_store::Error::PermissionDenied { .. } | object_store::Error::AlreadyExists { .. })
        || words.iter().any(|words| text.contains(words))
        || is_lock(text)
}

/// Returns the text of an error with the remark on `ignored_credentials`, which may be its cause.
fn explained(text: &str, ignored_credentials: Option<&str>) -> String {
    match ignored_credentials {
        Some(remark) => format!("{} ({remark})", redacted(text)),
        None => redacted(text),
    }
}
