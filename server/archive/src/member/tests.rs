//! What the tests of this module share: the files of one history, and a bucket that only lists.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use kelson_storage::archive::{Boundary, Span};
use parking_lot::Mutex;

use crate::bucket::Bucket;
use crate::name::{Base, Content, File};

pub(super) const TIMELINE: u64 = 7;

/// Returns the span of the segment `number`, which begins at the log index `10 * number`.
pub(super) fn span(number: u64) -> Span {
    let [from, to] = [number, number + 1].map(|number| Boundary {
        index: 10 * number,
        hash: 0,
        revision: number,
        time_ms: 5000 * number,
    });
    Span { timeline: TIMELINE, from, to }
}

pub(super) fn segment(number: u64) -> File {
    File { content: Content::Segment(span(number)), is_encrypted: false, bytes: 0 }
}

/// Returns a base within the segment `number`.
pub(super) fn base(number: u64) -> File {
    let Span { timeline, from, to } = span(number);
    File { content: Content::Base(Base { timeline, at: from, segment_end: to.state() }), ..segment(number) }
}

#[derive(Default)]
pub(super) struct MemoryBucket {
    names: Mutex<BTreeSet<String>>,
    /// The number of names that listings have returned.
    pub listed: Mutex<usize>,
}

impl MemoryBucket {
    pub(super) fn add(&self, files: impl IntoIterator<Item = File>) {
        self.names.lock().extend(files.into_iter().map(|file| file.name()));
    }

    pub(super) fn remove(&self, file: File) {
        assert!(self.names.lock().remove(&file.name()));
    }
}

impl Bucket for MemoryBucket {
    fn list<'a>(&'a self, directory: &'a str) -> BoxStream<'a, io::Result<(String, u64)>> {
        self.list_after(directory, "")
    }

    fn list_after<'a>(
        &'a self,
        directory: &'a str,
        offset: &str,
    ) -> BoxStream<'a, io::Result<(String, u64)>> {
        let names = self.names.lock();
        let later = names.iter().filter(|name| name.starts_with(directory) && name.as_str() > offset);
        let entries: Vec<_> = later.map(|name| Ok((name.clone(), 0))).collect();
        *self.listed.lock() += entries.len();
        stream::iter(entries).boxed()
    }

    fn exists<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<bool>> {
        unreachable!("it only lists")
    }

    fn get<'a>(&'a self, _: &'a str, _: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        unreachable!("it only lists")
    }

    fn put<'a>(&'a self, _: &'a str, _: Bytes) -> BoxFuture<'a, io::Result<()>> {
        unreachable!("it only lists")
    }

    fn put_parts<'a>(
        &'a self,
        _: &'a str,
        _: BoxStream<'a, io::Result<Bytes>>,
    ) -> BoxFuture<'a, io::Result<()>> {
        unreachable!("it only lists")
    }

    fn delete(&self, _: Vec<String>) -> BoxFuture<'_, io::Result<()>> {
        unreachable!("it only lists")
    }
}
