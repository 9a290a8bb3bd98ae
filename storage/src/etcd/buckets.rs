//! Writes the buckets that every snapshot has besides its rows, and the digest that ends it.

use std::collections::BTreeMap;
use std::io::{self, Write};

use aws_lc_rs::digest;
use prost::Message;

use super::origin::Origin;
use super::schema;
use super::seed::Seed;
use crate::archive::AlarmRecord;
use crate::auth::Auth;
use crate::auth::record::AuthRecord;
use crate::bbolt::Writer;
use crate::revision::Revision;

/// What a file is written for.
pub(super) enum Purpose {
    /// A snapshot, from which a restore makes a member.
    Snapshot(Origin),
    /// The database of a member of a new etcd cluster.
    Seed(Seed),
}

/// Writes the buckets that precede `key`. The key of simple tokens stays behind, so a snapshot cannot be used
/// to forge one.
pub(super) fn write_first(
    writer: &mut Writer<impl Write>,
    alarms: &[AlarmRecord],
    auth: &Auth,
) -> io::Result<()> {
    let mut keys: Vec<_> = alarms.iter().map(Message::encode_to_vec).collect();
    keys.sort_unstable();
    keys.dedup();
    for key in keys {
        writer.put(&key, &[])?;
    }
    writer.end_bucket(schema::ALARM)?;
    let record = auth.to_record();
    write_auth_state(writer, &record)?;
    for role in &record.roles {
        writer.put(role.name.as_bytes(), &role.encode_to_vec())?;
    }
    writer.end_bucket(schema::AUTH_ROLES)?;
    write_users(writer, &record)?;
    // `cluster` has no version, because an older etcd panics on a newer one.
    writer.end_bucket(schema::CLUSTER)
}

/// Writes the bucket `auth`.
pub(super) fn write_auth_state(writer: &mut Writer<impl Write>, record: &AuthRecord) -> io::Result<()> {
    if record.enabled {
        writer.put(schema::AUTH_ENABLED, &[1])?;
    }
    writer.put(schema::AUTH_REVISION, &record.revision.to_be_bytes())?;
    writer.end_bucket(schema::AUTH)
}

/// Writes the bucket `authUsers`.
pub(super) fn write_users(writer: &mut Writer<impl Write>, record: &AuthRecord) -> io::Result<()> {
    for user in &record.users {
        writer.put(user.name.as_bytes(), &user.encode_to_vec())?;
    }
    writer.end_bucket(schema::AUTH_USERS)
}

/// Writes the bucket `lease` without checkpoints. `leases` has the granted TTL of each, by its id as bbolt
/// orders it.
pub(super) fn write_leases(writer: &mut Writer<impl Write>, leases: &BTreeMap<u64, i64>) -> io::Result<()> {
    for (id, ttl) in leases {
        let lease = schema::Lease { id: id.cast_signed(), ttl: *ttl, remaining_ttl: 0 };
        writer.put(&id.to_be_bytes(), &lease.encode_to_vec())?;
    }
    writer.end_bucket(schema::LEASE)
}

/// Writes the buckets that follow `lease`. They have no term and no storage version: etcd adds those that its
/// release knows, and an older release would never update them.
pub(super) fn write_last(
    writer: &mut Writer<impl Write>,
    purpose: &Purpose,
    compact_finished: Option<u64>,
    compact_scheduled: Option<u64>,
) -> io::Result<()> {
    let (members, position, origin) = match purpose {
        // Every restore sets new members, and that of etcd 3.4 would leave the old ones behind.
        Purpose::Snapshot(origin) => (&Seed::default(), origin.position, Some(origin.encode())),
        Purpose::Seed(seed) => (seed, seed.position(), None),
    };
    members.write_members(writer)?;
    writer.put(schema::CONSISTENT_INDEX, &position.index.to_be_bytes())?;
    let revision = |main| {
        let mut value = Vec::new();
        schema::encode_revision(Revision::new(main, 0), false, &mut value);
        value
    };
    // etcd resumes an unfinished compaction, as Kelson does.
    for (key, value) in [
        (schema::FINISHED_COMPACT, compact_finished.map(revision)),
        (schema::ORIGIN, origin),
        (schema::SCHEDULED_COMPACT, compact_scheduled.map(revision)),
    ] {
        if let Some(value) = value {
            writer.put(key, &value)?;
        }
    }
    writer.end_bucket(schema::META)
}

/// Computes the digest of what passes through it.
pub(super) struct Hashing<'a> {
    output: &'a mut dyn Write,
    context: digest::Context,
}

impl<'a> Hashing<'a> {
    pub(super) fn new(output: &'a mut dyn Write) -> Self {
        let context = digest::Context::new(&digest::SHA256);
        Self { output, context }
    }

    /// Appends the digest, and flushes the output.
    pub(super) fn finish(self) -> io::Result<()> {
        self.output.write_all(self.context.finish().as_ref())?;
        self.output.flush()
    }
}

impl Write for Hashing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.output.write(bytes)?;
        self.context.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}
