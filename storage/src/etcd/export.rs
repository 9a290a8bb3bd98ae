//! [`Export`]: writes one checkpoint as an etcd snapshot, in two passes over its rows and in constant memory.

use std::io::{self, Write};
use std::sync::Arc;

use aws_lc_rs::digest;
use prost::Message;

use super::schema::{self, STORAGE_VERSION};
use crate::bbolt::{Layout, Writer};
use crate::command::AlarmKind;
use crate::error::Fault;
use crate::key_value::KeyValue;
use crate::revision::Revision;
use crate::store::Extras;
use crate::tables::{Meta, ReadTxn, Rows, Tables};

/// Bytes of the SHA-256 digest that ends a snapshot.
pub const DIGEST_BYTES: u64 = 32;

/// Bytes of rows between two progress reports of the first pass.
const REPORT_BYTES: u64 = 512 * 1024;

/// Why an export ended early.
#[derive(Debug, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum ExportError {
    /// The member's own database cannot be read, so the member must stop.
    #[error(transparent)]
    Read(#[from] Fault),
    /// The output or the progress callback failed. The member is not affected.
    #[error(transparent)]
    Write(#[from] io::Error),
}

/// A checkpoint that is pinned for export. Its pages cannot be reused, so the database file grows by what is
/// written while this value exists.
pub struct Export {
    txn: Arc<ReadTxn>,
    meta: Meta,
    extras: Extras,
    /// Keeps redb open if a snapshot from the leader replaces the member's database meanwhile.
    tables: Arc<Tables>,
}

/// An [`Export`] whose size is known.
pub struct MeasuredExport {
    export: Export,
    layout: Layout,
}

impl Export {
    /// Pins the newest commit of `tables`.
    pub fn pin(tables: Arc<Tables>) -> Result<Self, Fault> {
        let txn = tables.newest();
        let (meta, _) = txn.state()?;
        let extras = Extras::of(&meta, &tables)?;
        Ok(Self {
            txn,
            meta,
            extras,
            tables,
        })
    }

    /// The main revision of the checkpoint.
    pub fn revision(&self) -> u64 {
        self.meta.revision
    }

    /// Runs the first pass, which verifies every row's checksum and computes the snapshot's size. `progress` regularly
    /// receives the bytes of rows read so far, and cancels the pass by returning an error.
    pub fn measure(
        self,
        progress: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> Result<MeasuredExport, ExportError> {
        let rows = self.txn.rows(Revision::default())?.lengths_only();
        let layout = self.write_buckets(Writer::measure(), rows, progress)?;
        Ok(MeasuredExport { export: self, layout })
    }

    fn write_buckets(
        &self,
        mut writer: Writer<impl Write>,
        rows: Rows,
        progress: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> Result<Layout, ExportError> {
        self.write_alarms(&mut writer)?;
        self.write_auth(&mut writer)?;
        // `cluster` has no version, because an older etcd panics on a newer one.
        writer.end_bucket(schema::CLUSTER)?;
        self.write_rows(&mut writer, rows, progress)?;
        self.write_leases(&mut writer)?;
        // Every restore sets new members, and that of etcd 3.4 would leave the old ones behind.
        for empty in [schema::MEMBERS, schema::MEMBERS_REMOVED] {
            writer.end_bucket(empty)?;
        }
        self.write_meta(&mut writer)?;
        Ok(writer.finish()?)
    }

    /// Writes the alarms, except those that a quota raised. The format has no place for their cause, so they would never
    /// clear themselves. A restored member's own quota raises the alarm again if it must.
    fn write_alarms(&self, writer: &mut Writer<impl Write>) -> io::Result<()> {
        let is_kept = |(member, kind): &&(u64, AlarmKind)| {
            *kind != AlarmKind::NoSpace || !self.extras.quota_alarms.contains(member)
        };
        let keys = self.meta.alarms.iter().filter(is_kept).map(|&(member, kind)| {
            let number = (0..).zip(schema::ALARM_KINDS).find(|(_, known)| *known == kind);
            let kind = number.map_or(0, |(number, _)| number);
            schema::Alarm { member, kind }.encode_to_vec()
        });
        let mut keys: Vec<_> = keys.collect();
        keys.sort_unstable();
        for key in keys {
            writer.put(&key, &[])?;
        }
        writer.end_bucket(schema::ALARM)
    }

    /// Writes the three auth buckets. The key of simple tokens stays behind, so a snapshot cannot be used to forge one.
    fn write_auth(&self, writer: &mut Writer<impl Write>) -> io::Result<()> {
        let record = self.extras.auth.to_record();
        if record.enabled {
            writer.put(schema::AUTH_ENABLED, &[1])?;
        }
        writer.put(schema::AUTH_REVISION, &record.revision.to_be_bytes())?;
        writer.end_bucket(schema::AUTH)?;
        for role in &record.roles {
            writer.put(role.name.as_bytes(), &role.encode_to_vec())?;
        }
        writer.end_bucket(schema::AUTH_ROLES)?;
        for user in &record.users {
            writer.put(user.name.as_bytes(), &user.encode_to_vec())?;
        }
        writer.end_bucket(schema::AUTH_USERS)
    }

    fn write_rows(
        &self,
        writer: &mut Writer<impl Write>,
        mut rows: Rows,
        progress: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> Result<(), ExportError> {
        let mut bump_row = self.extras.bump_row;
        let mut key = Vec::new();
        let (mut bytes, mut reported) = (0, 0);
        loop {
            let next = rows.next()?;
            if let Some(main) = bump_row.take_if(|main| next.as_ref().is_none_or(|(at, _)| *main < at.main)) {
                schema::encode_revision(Revision::new(main, 0), false, &mut key);
                writer.put(&key, &[])?;
            }
            let Some((revision, row)) = next else {
                return Ok(writer.end_bucket(schema::KEY)?);
            };
            schema::encode_revision(revision, row.tombstone, &mut key);
            if row.tombstone {
                let kv = KeyValue::decode(&row.kv).ok_or_else(|| {
                    Fault::damaged(
                        self.tables.path(),
                        0,
                        format!("row {revision} is not a valid key-value pair"),
                    )
                })?;
                let key_alone = KeyValue {
                    key: kv.key,
                    ..KeyValue::default()
                };
                writer.put(&key, &key_alone.to_bytes())?;
            } else {
                writer.put(&key, &row.kv)?;
            }
            bytes += (key.len() + row.kv.len()) as u64;
            if bytes - reported >= REPORT_BYTES {
                progress(bytes)?;
                reported = bytes;
            }
        }
    }

    fn write_leases(&self, writer: &mut Writer<impl Write>) -> Result<(), ExportError> {
        // bbolt compares keys as unsigned bytes, so negative ids come last. The table has them first.
        for negative in [false, true] {
            let mut leases = self.txn.leases()?;
            while let Some((lease, remaining)) = leases.next()? {
                if (lease.id < 0) == negative {
                    let value = schema::Lease {
                        id: lease.id,
                        ttl: lease.ttl,
                        remaining_ttl: remaining.unwrap_or(0),
                    };
                    writer.put(&lease.id.to_be_bytes(), &value.encode_to_vec())?;
                }
            }
        }
        Ok(writer.end_bucket(schema::LEASE)?)
    }

    fn write_meta(&self, writer: &mut Writer<impl Write>) -> io::Result<()> {
        let applied = self.meta.applied.unwrap_or_default();
        writer.put(schema::CONSISTENT_INDEX, &applied.index.to_be_bytes())?;
        // etcd resumes an unfinished compaction, as Kelson does.
        let mut value = Vec::new();
        for (key, main) in [
            (schema::FINISHED_COMPACT, self.meta.compact_finished),
            (schema::SCHEDULED_COMPACT, self.meta.compact_scheduled),
        ] {
            if let Some(main) = main {
                schema::encode_revision(Revision::new(main, 0), false, &mut value);
                writer.put(key, &value)?;
            }
        }
        writer.put(schema::VERSION, STORAGE_VERSION.as_bytes())?;
        writer.put(schema::TERM, &applied.term.to_be_bytes())?;
        writer.end_bucket(schema::META)
    }
}

impl MeasuredExport {
    /// The size of the snapshot in bytes, without the digest.
    pub fn bytes(&self) -> u64 {
        self.layout.bytes()
    }

    /// Runs the second pass, which writes the database and then its digest to `output`, in small writes.
    pub fn write(self, output: &mut dyn Write) -> Result<(), ExportError> {
        let mut hashing = Hashing {
            output,
            context: digest::Context::new(&digest::SHA256),
        };
        let writer = Writer::new(&mut hashing, self.layout)?;
        let rows = self.export.txn.rows(Revision::default())?;
        self.export.write_buckets(writer, rows, &mut |_| Ok(()))?;
        hashing.output.write_all(hashing.context.finish().as_ref())?;
        Ok(hashing.output.flush()?)
    }
}

/// Computes the digest of what passes through it.
struct Hashing<'a> {
    output: &'a mut dyn Write,
    context: digest::Context,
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
