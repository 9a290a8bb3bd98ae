//! The names and the segments of an archive.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use kelson_storage::bbolt::Writer;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::etcd::{Database, Merge};

/// Reads the bytes as a listing and a segment, whose records are applied to an empty cluster.
pub(super) fn read(bytes: &[u8]) {
    let empty = || {
        let (mut file, name) = (tempfile::tempfile()?, Path::new("empty"));
        let layout = empty_buckets(Writer::measure())?;
        empty_buckets(Writer::new(&mut file, layout)?)?;
        let snapshot = Database::open(&ReadOnlyDisk::with_file(name, file)?, name)?;
        anyhow::Ok(Merge::new(&snapshot, tempfile::tempfile()?, Arc::new(|_, _| true), &mut |_| ())?)
    };
    kelson_archive::testing::read_anything(bytes, empty().expect("temporary files work"));
}

fn empty_buckets(mut writer: Writer<impl Write>) -> std::io::Result<kelson_storage::bbolt::Layout> {
    writer.end_bucket(b"key")?;
    writer.end_bucket(b"meta")?;
    writer.finish()
}
