//! [`Status`]: the summary of a snapshot, with the numbers of `etcdutl snapshot status`.

use super::database::Database;
use super::schema;
use crate::error::Fault;
use crate::mvcc::index::{Index, KeyMeta};
use crate::sys::crc32c::Crc32c;

/// The summary of a snapshot. Source: etcd's `snapshot.Status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// CRC-32C over each bucket's name, keys and values. It is not the hash of HashKV.
    pub hash: u32,
    /// The main revision of the newest row; 0 if there is none.
    pub revision: u64,
    /// The number of live keys. As in etcd, a bump row counts as one.
    pub keys: u64,
}

impl Status {
    /// Reads `database` once, and reports the bytes read so far to `progress`. Needs the memory of the key
    /// index.
    ///
    /// # Errors
    /// [`Fault::Damaged`] if a tree, a row or a lease is invalid, and [`Fault::Io`].
    pub fn of(database: &Database, progress: &mut dyn FnMut(u64)) -> Result<Self, Fault> {
        database.leases()?;
        let mut index = Index::new();
        let mut changes = database.changes();
        let mut hash = Crc32c::default();
        for (name, mut cursor) in database.cursors() {
            hash.update(name);
            let mut hash_pair = |key: &[u8], value: &[u8]| {
                hash.update(key);
                hash.update(value);
            };
            if name != schema::KEY {
                while let Some((key, value)) = cursor.next_pair()? {
                    hash_pair(&key, &value);
                }
                continue;
            }
            while let Some(change) = changes.next_change_observed(&mut hash_pair)? {
                let kv = change.kv();
                let meta = KeyMeta {
                    create: 0,
                    modified: change.revision,
                    version: 0,
                    lease: 0,
                    bytes: 0,
                    live: kv.version != 0,
                };
                index.insert(kv.key, meta);
                progress(changes.bytes_read());
            }
        }
        Ok(Self {
            hash: hash.value(),
            revision: changes.newest(),
            keys: index.len_live() + u64::from(changes.bump_row().is_some()),
        })
    }
}
