//! [`Bucket`]: the operations on an archive's files. It needs no lock and no conditional write.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

/// Files whose names are relative to the archive's URL. A file appears whole or not at all, and an operation
/// that has failed may still have taken effect. No error has credentials in it.
pub trait Bucket: Send + Sync + 'static {
    /// Returns the name and size of each file in the directory `directory` and below, in any order. Empty:
    /// all files.
    fn list<'a>(&'a self, directory: &'a str) -> BoxStream<'a, io::Result<(String, u64)>>;

    /// Like [`Bucket::list`], but the store may leave out the names that sort before `offset`.
    fn list_after<'a>(
        &'a self,
        directory: &'a str,
        _offset: &str,
    ) -> BoxStream<'a, io::Result<(String, u64)>> {
        self.list(directory)
    }

    /// Whether the file exists.
    fn exists<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<bool>>;

    /// Reads a part of a file, and fails with [`io::ErrorKind::NotFound`] if there is none.
    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>>;

    /// Writes a file durably.
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, io::Result<()>>;

    /// Writes a file durably from `parts`, unless one of them is an error. All but the last have the same
    /// size.
    fn put_parts<'a>(
        &'a self,
        name: &'a str,
        parts: BoxStream<'a, io::Result<Bytes>>,
    ) -> BoxFuture<'a, io::Result<()>>;

    /// Deletes those of the files that exist. If the store refuses some, the others are still deleted, and
    /// the error holds a `deletion::Refused`.
    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, io::Result<()>>;

    /// Returns a count that rises while an upload makes progress, if the bucket can tell.
    fn bytes_sent(&self) -> u64 {
        0
    }

    /// Deletes what interrupted writes have left in `directory` a day ago or earlier, if the bucket does not
    /// do that.
    fn tidy<'a>(&'a self, _directory: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }
}
