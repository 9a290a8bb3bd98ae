//! The data that `waits` loads. It is generated once, so both servers get the same bytes and responses can be
//! checked.

use std::collections::HashMap;
use std::ops::Range;

use anyhow::{Context, ensure};
use bytes::Bytes;
use kelson_proto::etcdserverpb::WatchCreateRequest;
use kelson_proto::mvccpb::KeyValue;
use prost::Message;

use crate::workload::calls::numbered_key;
use crate::workload::values::Values::{self, Compressible, Random};
use crate::workload::watchers::watch_prefix;

/// Keys with a common prefix and values of one size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) prefix: &'static str,
    pub(super) keys: usize,
    /// How often each key is written. All keys get one version before any gets the next.
    pub(super) versions: usize,
    pub(super) value_bytes: usize,
    /// The kinds of value, which alternate from key to key.
    kinds: &'static [Values],
    /// The puts that share a transaction, and so a revision.
    pub(super) puts_per_revision: usize,
}

/// 100 settings of 256 B.
pub(super) const CONFIG: Table = Table::new("/config/", 100, 256, &[Compressible]);
/// 40 MB of values like Kubernetes' objects.
pub(super) const PODS: Table = Table::new("/pods/", 20_000, 2000, &[Compressible]);
/// 16 MB that do not compress.
pub(super) const SECRETS: Table = Table::new("/secrets/", 16_000, 1000, &[Random]);
/// Many keys with 5 MB of short values.
pub(super) const NAMES: Table = Table::new("/names/", 50_000, 100, &[Compressible, Random]);
/// 12 compressible values of 1 MB.
pub(super) const MANIFESTS: Table =
    Table { puts_per_revision: 1, ..Table::new("/manifests/", 12, 1_000_000, &[Compressible]) };
/// 12 random values of 1 MB.
pub(super) const BLOBS: Table =
    Table { puts_per_revision: 1, ..Table::new("/blobs/", 12, 1_000_000, &[Random]) };
/// 24 MB of history, of which 4 MB are current.
pub(super) const NODES: Table = Table {
    versions: 6,
    puts_per_revision: 20,
    ..Table::new("/nodes/", 2000, 2000, &[Compressible, Random])
};
/// 150 MB of history, with one put in each revision.
pub(super) const CHURN: Table = Table {
    versions: 10,
    puts_per_revision: 1,
    ..Table::new("/churn/", 3000, 5000, &[Compressible, Random])
};

/// Two versions of 14,000 values of 300 B, compressible and random.
pub(super) const SHORT: [Table; 2] = [Table::shape(300, &[Compressible]), Table::shape(300, &[Random])];
/// Two versions of 14,000 values of 4,000 B, compressible and random. Each table has 112 MB.
pub(super) const LONG: [Table; 2] = [Table::shape(4000, &[Compressible]), Table::shape(4000, &[Random])];

impl Table {
    const fn shape(value_bytes: usize, kinds: &'static [Values]) -> Self {
        Self { versions: 2, ..Self::new("/shape/", 14_000, value_bytes, kinds) }
    }

    const fn new(prefix: &'static str, keys: usize, value_bytes: usize, kinds: &'static [Values]) -> Self {
        Self { prefix, keys, versions: 1, value_bytes, kinds, puts_per_revision: 100 }
    }

    /// Returns the key at `index`. Keys sort as their indexes do.
    pub(super) fn key(self, index: usize) -> Bytes {
        numbered_key(self.prefix, index)
    }
}

/// Returns a watcher of the keys of `table` at `indexes`, from `start_revision`.
pub(super) fn watch_keys(table: Table, indexes: Range<usize>, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: table.key(indexes.start),
        range_end: table.key(indexes.end),
        ..watch_prefix(table.prefix, start_revision)
    }
}

/// The values of some tables, by prefix, version and index.
pub(super) struct Dataset(HashMap<&'static str, Vec<Vec<Bytes>>>);

impl Dataset {
    /// Generates every version of every key of `tables`.
    pub(super) fn generate(tables: &[Table]) -> Self {
        let version = |table: &Table| {
            let kinds = table.kinds.iter().cycle().take(table.keys);
            kinds.map(|kind| kind.generate(table.value_bytes).into()).collect()
        };
        let versions = |table: &Table| (0..table.versions).map(|_| version(table)).collect();
        Self(tables.iter().map(|table| (table.prefix, versions(table))).collect())
    }

    /// Returns the values of `table` in the order of its keys. The first `version` is 1, as in the API.
    pub(super) fn values(&self, table: Table, version: usize) -> &[Bytes] {
        &self.0[table.prefix][version - 1]
    }

    /// Decodes `kvs`, and checks that they are `count` keys of `table` with the values of `version`.
    pub(super) fn check(
        &self,
        table: Table,
        version: usize,
        kvs: &[Bytes],
        count: usize,
    ) -> anyhow::Result<Vec<KeyValue>> {
        ensure!(kvs.len() == count, "{} keys instead of {count}", kvs.len());
        let values = self.values(table, version);
        let check = |encoded: &Bytes| {
            let kv = KeyValue::decode(encoded.clone())?;
            let key = str::from_utf8(&kv.key)?;
            let index = key.strip_prefix(table.prefix).context("a key of another prefix")?;
            let expected = values.get(index.parse::<usize>()?);
            ensure!(expected == Some(&kv.value), "{key} has a wrong value");
            Ok(kv)
        };
        kvs.iter().map(check).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loaded_keys_and_values_pass_the_check() {
        let table = Table { versions: 2, ..CONFIG };
        let data = Dataset::generate(&[table]);
        let kv = |key: Bytes, version: usize| {
            let kv = KeyValue { key, value: data.values(table, version)[7].clone(), ..KeyValue::default() };
            [Bytes::from(kv.encode_to_vec())]
        };
        assert!(data.check(table, 2, &kv(table.key(7), 2), 1).is_ok());
        assert!(data.check(table, 2, &kv(table.key(7), 1), 1).is_err());
        assert!(data.check(table, 2, &kv(table.key(8), 2), 1).is_err());
        assert!(data.check(table, 2, &kv(PODS.key(7), 2), 1).is_err());
        assert!(data.check(table, 2, &[], 1).is_err());
    }
}
