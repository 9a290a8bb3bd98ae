//! [`Seed`]: the files on which a member of a new etcd cluster starts, with data from Kelson.
//!
//! They are what `etcdutl snapshot restore` writes, in the form that etcd 3.4 to 3.7 all read: a database
//! without a term or a storage version, a `.snap` file, and a WAL without entries.

use std::collections::BTreeMap;
use std::io::{self, Write};

use prost::Message;

use super::buckets::{self, Hashing, Purpose};
use super::database::Database;
use super::export::ExportError;
use super::schema;
use super::wal::record::{self, Record};
use crate::bbolt::{Layout, Writer};
use crate::revision::LogPosition;
use crate::sys::crc32c;

/// The members of a new etcd cluster.
#[derive(Clone, Debug, Default)]
pub struct Seed {
    /// The JSON of each member, by its id in hexadecimal.
    members: BTreeMap<String, Vec<u8>>,
    /// The ids of the removed members, in hexadecimal.
    removed: BTreeMap<String, Vec<u8>>,
    configuration: ConfState,
}

impl Seed {
    /// Adds a member. `json` is etcd's record of it.
    pub fn add_member(&mut self, id: u64, is_learner: bool, json: Vec<u8>) {
        if self.members.insert(format!("{id:x}"), json).is_none() {
            match is_learner {
                true => self.configuration.learners.push(id),
                false => self.configuration.voters.push(id),
            }
        }
    }

    /// Adds the id of a removed member, which etcd then never admits.
    pub fn add_removed(&mut self, id: u64) {
        self.removed.insert(format!("{id:x}"), b"removed".to_vec());
    }

    /// The position of the data in etcd's log. Source: `etcdutl snapshot restore`.
    pub fn position(&self) -> LogPosition {
        LogPosition { term: 1, index: self.members.len() as u64 }
    }

    /// Writes the database with the data of the snapshot `source`, and then its digest, as an
    /// [export](super::Export::for_seed) does. It reads `source` twice.
    pub fn write_database(&self, source: &Database, output: &mut dyn Write) -> Result<(), ExportError> {
        let mut hashing = Hashing::new(output);
        self.write_without_digest(source, &mut hashing)?;
        Ok(hashing.finish()?)
    }

    /// As [`Seed::write_database`], but writes only the database, and does not flush `output`.
    pub fn write_without_digest(&self, source: &Database, output: &mut dyn Write) -> Result<(), ExportError> {
        let layout = self.copy(source, Writer::measure())?;
        self.copy(source, Writer::new(output, layout)?).map(drop)
    }

    /// Returns the name and the content of the `.snap` file. `v2_store` is the JSON from which etcd 3.4 and
    /// 3.5 load the members.
    pub fn snap_file(&self, v2_store: Vec<u8>) -> (String, Vec<u8>) {
        let LogPosition { term, index } = self.position();
        let metadata = SnapshotMetadata { configuration: self.configuration.clone(), index, term };
        let data = Snapshot { v2_store, metadata }.encode_to_vec();
        let crc = crc32c::append(0, &data);
        let name = format!("{term:016x}-{index:016x}.snap");
        (name, Envelope { crc, data }.encode_to_vec())
    }

    /// Returns the name and the content of the only WAL segment of member `member_id`.
    pub fn wal_segment(&self, cluster_id: u64, member_id: u64) -> (String, Vec<u8>) {
        let LogPosition { term, index } = self.position();
        let ids = Metadata { member_id, cluster_id };
        let state = HardState { term, vote: 0, commit: index };
        let snapshot = WalSnapshot { index, term, configuration: Some(self.configuration.clone()) };
        let (mut segment, mut crc) = (Vec::new(), 0);
        for (kind, data) in [
            (record::CRC, Vec::new()),
            (record::METADATA, ids.encode_to_vec()),
            (record::SNAPSHOT, WalSnapshot::default().encode_to_vec()),
            (record::STATE, state.encode_to_vec()),
            (record::SNAPSHOT, snapshot.encode_to_vec()),
        ] {
            crc = crc32c::append(crc, &data);
            let data = data.into();
            Record { kind, crc, data }.append_frame(&mut segment);
        }
        (format!("{0:016x}-{0:016x}.wal", 0), segment)
    }

    /// Writes the buckets `members` and `members_removed`.
    pub(super) fn write_members(&self, writer: &mut Writer<impl Write>) -> io::Result<()> {
        for (name, pairs) in [(schema::MEMBERS, &self.members), (schema::MEMBERS_REMOVED, &self.removed)] {
            for (id, value) in pairs {
                writer.put(id.as_bytes(), value)?;
            }
            writer.end_bucket(name)?;
        }
        Ok(())
    }

    fn copy(&self, source: &Database, mut writer: Writer<impl Write>) -> Result<Layout, ExportError> {
        let header = source.header();
        buckets::write_first(&mut writer, &header.alarm_records(), &header.auth)?;
        for (_, mut rows) in source.cursors().filter(|(name, _)| *name == schema::KEY) {
            while let Some((key, value)) = rows.next_pair()? {
                writer.put(&key, &value)?;
            }
        }
        writer.end_bucket(schema::KEY)?;
        let leases = source.leases()?.into_iter();
        let leases = leases.map(|(id, ttl)| (id.cast_unsigned(), ttl));
        buckets::write_leases(&mut writer, &leases.collect())?;
        let purpose = Purpose::Seed(self.clone());
        buckets::write_last(&mut writer, &purpose, header.compact_finished, header.compacted)?;
        Ok(writer.finish()?)
    }
}

/// etcd's `raftpb.ConfState`.
#[derive(Clone, PartialEq, Message)]
struct ConfState {
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    voters: Vec<u64>,
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    learners: Vec<u64>,
}

/// etcd's `snappb.Snapshot`.
#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(uint32, required, tag = "1")]
    crc: u32,
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

/// etcd's `raftpb.Snapshot`.
#[derive(Clone, PartialEq, Message)]
struct Snapshot {
    #[prost(bytes = "vec", tag = "1")]
    v2_store: Vec<u8>,
    #[prost(message, required, tag = "2")]
    metadata: SnapshotMetadata,
}

/// etcd's `raftpb.SnapshotMetadata`.
#[derive(Clone, PartialEq, Message)]
struct SnapshotMetadata {
    #[prost(message, required, tag = "1")]
    configuration: ConfState,
    #[prost(uint64, required, tag = "2")]
    index: u64,
    #[prost(uint64, required, tag = "3")]
    term: u64,
}

/// etcd's `etcdserverpb.Metadata`.
#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(uint64, required, tag = "1")]
    member_id: u64,
    #[prost(uint64, required, tag = "2")]
    cluster_id: u64,
}

/// etcd's `raftpb.HardState`.
#[derive(Clone, PartialEq, Message)]
struct HardState {
    #[prost(uint64, required, tag = "1")]
    term: u64,
    #[prost(uint64, required, tag = "2")]
    vote: u64,
    #[prost(uint64, required, tag = "3")]
    commit: u64,
}

/// etcd's `walpb.Snapshot`.
#[derive(Clone, PartialEq, Message)]
struct WalSnapshot {
    #[prost(uint64, required, tag = "1")]
    index: u64,
    #[prost(uint64, required, tag = "2")]
    term: u64,
    #[prost(message, optional, tag = "3")]
    configuration: Option<ConfState>,
}
