//! etcd's `.snap` files. Each holds the v2 store at one log position, and that is where etcd 3.4 and 3.5 keep
//! their members.

use std::path::Path;

use bytes::Bytes;
use prost::Message;

use crate::disk::Disk;
use crate::error::Fault;
use crate::sys::crc32c;

/// Largest file that is read, in bytes. Without v2 keys a file has a few kilobytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The content of a `.snap` file.
#[derive(Clone, Debug)]
pub struct Snap {
    /// The index of the last entry that it covers.
    pub index: u64,
    /// The voters according to Raft.
    pub voters: Vec<u64>,
    /// The v2 store, as JSON.
    pub store: Bytes,
}

/// etcd's `snappb.Snapshot`.
#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(uint32, tag = "1")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    data: Bytes,
}

/// etcd's `raftpb.Snapshot`.
#[derive(Clone, PartialEq, Message)]
struct Snapshot {
    #[prost(bytes = "bytes", tag = "1")]
    data: Bytes,
    #[prost(message, required, tag = "2")]
    metadata: Metadata,
}

/// etcd's `raftpb.SnapshotMetadata`, without the position, which the file's name repeats.
#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(message, required, tag = "1")]
    configuration: ConfState,
}

/// etcd's `raftpb.ConfState`, without the learners.
#[derive(Clone, PartialEq, Message)]
struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    voters: Vec<u64>,
}

impl Snap {
    /// Returns the newest intact file in `directory` at or below index `committed`. Like etcd, it skips
    /// corrupt files, and those of a snapshot that was received and never installed.
    ///
    /// # Errors
    /// [`Fault::Io`].
    pub fn newest(disk: &dyn Disk, directory: &Path, committed: u64) -> Result<Option<Self>, Fault> {
        let names = disk.list(directory).map_err(|error| Fault::io("list", directory, error))?;
        let index_of =
            |name: &String| u64::from_str_radix(name.strip_suffix(".snap")?.split_once('-')?.1, 16).ok();
        let mut files: Vec<_> = names.iter().filter_map(|name| Some((index_of(name)?, name))).collect();
        files.sort_unstable();
        for (index, name) in files.into_iter().rev().filter(|(index, _)| *index <= committed) {
            let path = directory.join(name);
            let read = disk.open(&path, false).and_then(|file| {
                let mut bytes = vec![0; file.length()?.min(FILE_BYTES_MAX) as usize];
                file.read_exact_at(&mut bytes, 0).map(|()| Bytes::from(bytes))
            });
            let envelope = Envelope::decode(read.map_err(|error| Fault::io("read", &path, error))?).ok();
            let envelope =
                envelope.filter(|file| !file.data.is_empty() && crc32c::append(0, &file.data) == file.crc);
            if let Some(Ok(Snapshot { data, metadata })) = envelope.map(|file| Snapshot::decode(file.data)) {
                return Ok(Some(Self { index, voters: metadata.configuration.voters, store: data }));
            }
        }
        Ok(None)
    }
}
