//! [`Export`]: writes one checkpoint as an etcd snapshot, in two passes over its rows and in constant memory.

use std::io::{self, Write};
use std::sync::Arc;

use prost::Message;

use super::buckets::{self, Hashing, Purpose};
use super::origin::Origin;
use super::schema;
use super::seed::Seed;
use crate::archive::{AlarmRecord, Timeline};
use crate::bbolt::{Layout, Writer};
use crate::error::Fault;
use crate::key_value::KeyValue;
use crate::revision::{LogPosition, Revision};
use crate::store::Extras;
use crate::tables::{Meta, ReadTxn, Rows, Tables};

/// Bytes of the SHA-256 digest that ends a snapshot.
pub const DIGEST_BYTES: u64 = 32;

/// Bytes of rows between two progress reports of the first pass.
const REPORT_BYTES: u64 = 512 * 1024;

/// Why an export ended early.
#[derive(Debug, thiserror::Error)]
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
    /// Set if the file is the database of an etcd member, and no snapshot.
    seed: Option<Seed>,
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
        Ok(Self { txn, meta, extras, seed: None, tables })
    }

    /// Makes the file the database of a member of `seed`.
    #[must_use]
    pub fn for_seed(self, seed: Seed) -> Self {
        let seed = Some(seed);
        Self { seed, ..self }
    }

    /// The position, the history and the members of the checkpoint.
    pub fn origin(&self) -> Origin {
        Origin {
            position: self.position(),
            history_id: self.extras.history_id.map(|history| history.id()),
            members: self.meta.members.clone(),
            removed_members: self.meta.removed_members.clone(),
        }
    }

    /// The main revision of the checkpoint.
    pub fn revision(&self) -> u64 {
        self.meta.revision
    }

    /// The position of the checkpoint's last entry.
    pub fn position(&self) -> LogPosition {
        self.meta.applied.unwrap_or_default()
    }

    /// The archive's timeline at the checkpoint.
    pub fn timeline(&self) -> Option<Timeline> {
        self.extras.timeline
    }

    /// Runs the first pass, which verifies every row's checksum and computes the snapshot's size. `progress`
    /// regularly receives the bytes of rows read so far, and cancels the pass by returning an error.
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
        let alarms = AlarmRecord::of_snapshot(&self.meta.alarms, &self.extras.quota_alarms);
        buckets::write_first(&mut writer, &alarms, &self.extras.auth)?;
        self.write_rows(&mut writer, rows, progress)?;
        self.write_leases(&mut writer)?;
        let Meta { compact_finished, compact_scheduled, .. } = self.meta;
        let seed = self.seed.clone();
        let purpose = seed.map_or_else(|| Purpose::Snapshot(self.origin()), Purpose::Seed);
        buckets::write_last(&mut writer, &purpose, compact_finished, compact_scheduled)?;
        Ok(writer.finish()?)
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
                let key_alone = KeyValue { key: kv.key, ..KeyValue::default() };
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

    /// Writes the leases without their checkpoints. A holder may have renewed its lease after the export.
    /// Besides, an etcd that takes no checkpoints never clears one, and would expire the lease early after
    /// each renewal.
    fn write_leases(&self, writer: &mut Writer<impl Write>) -> Result<(), ExportError> {
        // bbolt compares keys as unsigned bytes, so negative ids come last. The table has them first.
        for negative in [false, true] {
            let mut leases = self.txn.leases()?;
            while let Some((lease, _checkpoint)) = leases.next()? {
                if (lease.id < 0) == negative {
                    let value = schema::Lease { id: lease.id, ttl: lease.ttl, remaining_ttl: 0 };
                    writer.put(&lease.id.to_be_bytes(), &value.encode_to_vec())?;
                }
            }
        }
        Ok(writer.end_bucket(schema::LEASE)?)
    }
}

impl MeasuredExport {
    /// The size of the snapshot in bytes, without the digest.
    pub fn bytes(&self) -> u64 {
        self.layout.bytes()
    }

    /// Runs the second pass, which writes the database and then its digest to `output`, in small writes.
    pub fn write(self, output: &mut dyn Write) -> Result<(), ExportError> {
        let mut hashing = Hashing::new(output);
        self.write_without_digest(&mut hashing)?;
        Ok(hashing.finish()?)
    }

    /// As [`MeasuredExport::write`], but writes only the database, and does not flush `output`.
    pub fn write_without_digest(self, output: &mut dyn Write) -> Result<(), ExportError> {
        let writer = Writer::new(output, self.layout)?;
        let rows = self.export.txn.rows(Revision::default())?;
        self.export.write_buckets(writer, rows, &mut |_| Ok(())).map(drop)
    }
}
