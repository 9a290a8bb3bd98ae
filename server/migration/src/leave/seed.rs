//! Stages the files of a member of a new etcd cluster, and derives that cluster's id. All calls block.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use kelson_shared::base::write_behind::write_behind;
use kelson_shared::data::data_dir::Identity;
use kelson_shared::data::snapshot_file::SnapshotFile;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::error::Fault;
use kelson_storage::etcd::{Database, Export, ExportError, Origin, Seed, content_digest};
use kelson_storage::member::MemberRecord;
use serde_json::{Map, Value, json};

use super::left::Left;
use crate::staging::{Staging, sync_directory};

/// The data that etcd starts with.
pub(super) enum Data<'a> {
    /// The member's own.
    Own(Box<Export>),
    /// A verified snapshot.
    File(&'a Database),
}

/// Durably writes etcd's files for the member `identity` of Kelson to `staging`. `origin` is that of `data`,
/// and `kept` is the suffix of the directories that keep Kelson's files.
pub(super) fn stage(
    staging: &Staging,
    data: Data<'_>,
    origin: &Origin,
    identity: Identity,
    kept: String,
) -> Result<Left, Fault> {
    let mut seed = Seed::default();
    for member in &origin.members {
        let mut json = raft_attributes(member);
        (json["id"], json["name"]) = (member.id.into(), member.name.clone().into());
        json["clientURLs"] = member.client_urls.clone().into();
        seed.add_member(member.id, member.is_learner, json.to_string().into_bytes());
    }
    origin.removed_members.iter().for_each(|id| seed.add_removed(*id));
    let content = write_database(&staging.database(), data, &seed)?;
    let database = Database::open(&ReadOnlyDisk::new(), &staging.database())?;
    let left = Left {
        member_id: identity.member_id,
        cluster_id: cluster_id(content, origin, identity.cluster_id),
        revision: database.newest()?.0,
        position: (origin.position.term, origin.position.index),
        bytes: database.bytes(),
        learners: origin.members.iter().filter(|member| member.is_learner).count(),
        etcd_index: seed.position().index,
        kept,
    };
    let v2_store = v2_store(origin).to_string().into_bytes();
    write_file(&staging.member.join("snap"), seed.snap_file(v2_store))?;
    write_file(&staging.wal, seed.wal_segment(left.cluster_id, left.member_id))?;
    left.write(&staging.member)?;
    Ok(left)
}

/// Writes the database durably. Returns the digest of its content, as it is read back from the disk.
fn write_database(path: &Path, data: Data<'_>, seed: &Seed) -> Result<u128, Fault> {
    let mut file = SnapshotFile::create(path)?;
    let write = |output: &mut dyn Write| match data {
        Data::Own(export) => {
            export.for_seed(seed.clone()).measure(&mut |_| Ok(()))?.write_without_digest(output)
        }
        Data::File(source) => seed.write_without_digest(source, output),
    };
    let written = write_behind(&mut file, write).unwrap_or_else(|error| Err(error.into()));
    written.map_err(|error| match error {
        ExportError::Read(fault) => fault,
        ExportError::Write(error) => file.write_failed(error),
    })?;
    file.commit_with(|database| content_digest(database, &mut |_| ()))
}

fn write_file(directory: &Path, (name, content): (String, Vec<u8>)) -> Result<(), Fault> {
    let path = directory.join(name);
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
    file.and_then(|mut file| file.write_all(&content).and_then(|()| file.sync_all()))
        .map_err(|error| Fault::io("write", &path, error))?;
    sync_directory(directory)
}

/// Returns the id of the etcd cluster with the data `content`, which is never 0. It leaves out the position,
/// and the names and client URLs that each member publishes again, so that members with equal data agree.
fn cluster_id(content: u128, origin: &Origin, old_id: u64) -> u64 {
    let members = origin.members.iter();
    let members: Vec<_> = members.map(|member| (member.id, &member.peer_urls, member.is_learner)).collect();
    let all = json!([format!("{content:x}"), members, origin.removed_members, old_id, origin.history_id]);
    let first = digest(&SHA256, all.to_string().as_bytes()).as_ref().first_chunk().copied();
    u64::from_be_bytes(first.expect("SHA-256 has 32 bytes")).max(1)
}

/// Source: etcd's `membership.RaftAttributes`.
fn raft_attributes(member: &MemberRecord) -> Value {
    json!({ "peerURLs": member.peer_urls, "isLearner": member.is_learner })
}

/// Returns a v2 store with the members and no keys. Source: etcd's
/// `server/etcdserver/api/membership/storev2.go`.
fn v2_store(origin: &Origin) -> Value {
    let mut root = json!({ "Path": "/", "Children": { "1": { "Path": "/1", "Children": {} } } });
    let mut put = |key: String, value: String| {
        let (mut node, mut path) = (&mut root, String::new());
        for name in key.split('/') {
            path = format!("{path}/{name}");
            node = &mut node["Children"][name];
            if node.is_null() {
                *node = Map::from_iter([("Path".to_owned(), path.clone().into())]).into();
            }
        }
        node["Value"] = value.into();
    };
    for member in &origin.members {
        let attributes = json!({ "name": member.name, "clientURLs": member.client_urls });
        put(format!("0/members/{:x}/attributes", member.id), attributes.to_string());
        put(format!("0/members/{:x}/raftAttributes", member.id), raft_attributes(member).to_string());
    }
    for id in &origin.removed_members {
        put(format!("0/removed_members/{id:x}"), String::new());
    }
    json!({ "Root": root, "CurrentVersion": 2 })
}
