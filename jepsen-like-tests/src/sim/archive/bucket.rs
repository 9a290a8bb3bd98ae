//! [`SimBucket`]: an object store in memory that is slow, fails before and after a write, hangs, and is down
//! for some members. It also reports a cluster that overwrites or deletes another history's files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use kelson_archive::testing::Bucket;
use kelson_storage::testing::Random;
use parking_lot::Mutex;
use tokio::time::sleep;

/// Names in one page of a listing. Files can come and go between two pages.
const PAGE_NAMES: usize = 25;

/// Longest time that a request takes, unless it hangs.
pub(super) const LATENCY_MS: u64 = 30;

/// Time after which a request that hangs fails.
const HANG: Duration = Duration::from_secs(6);

/// A cluster's number and a member's id.
pub(super) type Client = (usize, u64);

/// The files and the faults of one store.
pub(super) struct Store {
    /// Each file's content, and the cluster that wrote it.
    pub files: BTreeMap<String, (Bytes, usize)>,
    /// Failures and hangs per 1,000 requests.
    pub failure_rate: u64,
    /// The members whose requests all fail. Member 0 stands for all of a cluster.
    pub down: BTreeSet<Client>,
    /// The log index above which two clusters share no segment.
    pub shared_index: u64,
    pub deleted: u64,
    pub violation: Option<String>,
    random: Random,
}

/// One member's connection to the store.
#[derive(Clone)]
pub(super) struct SimBucket {
    pub store: Arc<Mutex<Store>>,
    client: Client,
}

impl SimBucket {
    pub(super) fn new(random: Random, files: BTreeMap<String, (Bytes, usize)>) -> Self {
        let store = Store {
            files,
            failure_rate: 0,
            down: BTreeSet::new(),
            shared_index: 0,
            deleted: 0,
            violation: None,
            random,
        };
        let (store, client) = (Arc::new(Mutex::new(store)), (0, 0));
        Self { store, client }
    }

    pub(super) fn of(&self, client: Client) -> Self {
        let store = self.store.clone();
        Self { store, client }
    }

    /// Runs `request` between two network hops, each of which can fail.
    async fn request<T>(&self, request: impl FnOnce(&mut Store) -> T) -> io::Result<T> {
        self.hop().await?;
        let response = request(&mut self.store.lock());
        self.hop().await.map(|()| response)
    }

    async fn hop(&self) -> io::Result<()> {
        let (delay, fails) = {
            let store = &mut *self.store.lock();
            let is_down = store.down.contains(&self.client) || store.down.contains(&(self.client.0, 0));
            let fails = store.random.below(2000) < store.failure_rate;
            let latency = Duration::from_millis(store.random.below(LATENCY_MS / 2));
            (if fails && store.random.chance(1, 8) { HANG } else { latency }, fails || is_down)
        };
        sleep(delay).await;
        if fails { Err(io::Error::other("injected")) } else { Ok(()) }
    }
}

impl Bucket for SimBucket {
    fn list<'a>(&'a self, directory: &'a str) -> BoxStream<'a, io::Result<(String, u64)>> {
        let page = move |after: String| async move {
            let read = |store: &mut Store| {
                let later =
                    store.files.range(format!("{after}\0")..).filter(|(name, _)| name.starts_with(directory));
                let sizes = later.map(|(name, (content, _))| (name.clone(), content.len() as u64));
                sizes.take(PAGE_NAMES).collect::<Vec<_>>()
            };
            let page = self.request(read).await?;
            let last = page.last().map(|(name, _)| name.clone());
            Ok::<_, io::Error>(last.map(|last| (stream::iter(page).map(Ok), last)))
        };
        stream::try_unfold(String::new(), page).try_flatten().boxed()
    }

    fn exists<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<bool>> {
        Box::pin(self.request(move |store| store.files.contains_key(name)))
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        let read = move |store: &mut Store| {
            Some(store.files.get(name)?.0.slice(range.start as usize..range.end as usize))
        };
        Box::pin(async move { self.request(read).await?.ok_or(io::ErrorKind::NotFound.into()) })
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(self.request(move |store| {
            let old = store.files.insert(name.to_owned(), (content.clone(), self.client.0));
            // Two members' snapshots of one state can differ in their dead rows.
            if old.is_some_and(|(old, _)| old != content) && name.contains("/log/") {
                store.violation.get_or_insert(format!("{name} was overwritten with other content"));
            }
        }))
    }

    fn put_parts<'a>(
        &'a self,
        name: &'a str,
        parts: BoxStream<'a, io::Result<Bytes>>,
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { self.put(name, parts.try_collect::<Vec<_>>().await?.concat().into()).await })
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, io::Result<()>> {
        let delete = move |name: String| {
            self.request(move |store| {
                let Some((_, writer)) = store.files.remove(&name) else {
                    return;
                };
                store.deleted += 1;
                let index =
                    name.rsplit('/').next().and_then(|file| file.split('-').next()?.parse::<u64>().ok());
                if writer != self.client.0 && index > Some(store.shared_index) {
                    store.violation.get_or_insert(format!(
                        "cluster {} deleted {name} of cluster {writer}",
                        self.client.0
                    ));
                }
            })
        };
        Box::pin(stream::iter(names).map(delete).buffer_unordered(8).try_collect())
    }
}
