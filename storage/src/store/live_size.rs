//! The sizes of the live keys, for quotas. All come from the sums of the index, so none scans keys or reads a
//! record.
//!
//! They are read under the state lock instead of from a view, because a view's index root makes apply copy
//! nodes.

use std::ops::RangeInclusive;

use super::StoreReader;
use crate::key_value::KeyValue;
use crate::mvcc::index::IndexRoot;
use crate::tables::schema::counts::in_use_bounds;

impl StoreReader {
    /// Returns bounds on what [`Self::projected_in_use`] would be if all history were compacted.
    pub fn live_in_use(&self) -> RangeInclusive<u64> {
        let (rows, record_bytes) = self.with_index(|index| (index.count(&[], None), index.bytes(&[], None)));
        let leases = self.shared.state.lock().leases.count();
        in_use_bounds(rows, record_bytes, leases as u64)
    }

    /// Returns the bytes of the live records whose keys begin with `prefix`.
    pub fn prefix_bytes(&self, prefix: &[u8]) -> u64 {
        self.with_index(|index| index.prefix_bytes(prefix))
    }

    /// Returns the length of the value of `key`, or `None` if the key does not exist.
    pub fn value_bytes(&self, key: &[u8]) -> Option<u64> {
        let meta = self.with_index(|index| index.get(key)).filter(|meta| meta.live)?;
        let without_value = KeyValue {
            key,
            create_revision: meta.create.cast_signed(),
            mod_revision: meta.modified.main.cast_signed(),
            version: meta.version.cast_signed(),
            value: &[],
            lease: meta.lease,
        };
        // What remains is the value's field: a tag of one byte, the length as a varint, and the value. An
        // empty value has no field.
        let field_bytes = u64::from(meta.bytes).saturating_sub(without_value.encoded_len() as u64);
        let fits_varint = |varint_bytes: u64| {
            let length = field_bytes.saturating_sub(1 + varint_bytes);
            (length < 1 << (7 * varint_bytes)).then_some(length)
        };
        (1..=5).find_map(fits_varint)
    }

    /// Calls `read` with the index at the current revision.
    fn with_index<T>(&self, read: impl FnOnce(&IndexRoot) -> T) -> T {
        let state = self.shared.state.lock();
        read(state.settled_root.as_ref().unwrap_or(state.index.view()))
    }
}

#[cfg(test)]
mod tests {
    use crate::command::{Command, Put};
    use crate::store::tests::Fixture;

    fn put(fixture: &mut Fixture, key: String, value_bytes: usize) {
        let put = Put { key: key.into(), value: vec![1; value_bytes].into(), ..Put::default() };
        fixture.run(Command::Put(put)).unwrap();
    }

    #[test]
    fn the_length_of_a_value_is_exact_around_each_size_of_a_varint() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.store.reader().value_bytes(b"k"), None);
        for bytes in [0, 1, 126, 127, 128, 129, 16_383, 16_384, 16_385] {
            put(&mut fixture, "k".to_owned(), bytes);
            assert_eq!(fixture.store.reader().value_bytes(b"k"), Some(bytes as u64));
        }
    }

    #[test]
    fn the_size_after_a_full_compaction_is_within_the_bounds() {
        for (value_bytes, writes_per_key) in [(1, 1), (1, 2), (4100, 2), (100_000, 1), (100_000, 2)] {
            let mut fixture = Fixture::new();
            for id in 1..=20 {
                fixture.run(Command::LeaseGrant { id, ttl: 60 }).unwrap();
                for _ in 0..writes_per_key {
                    put(&mut fixture, format!("key/{id}"), value_bytes);
                }
            }
            let reader = fixture.store.reader();
            let (bounds, revision) = (reader.live_in_use(), reader.revision().cast_signed());
            fixture.run(Command::Compact { revision }).unwrap();
            while fixture.checkpointer.step(true).unwrap().compaction_pending {}
            let in_use = reader.projected_in_use();
            assert!(
                bounds.contains(&in_use),
                "{in_use} in {bounds:?}, for {writes_per_key} writes of {value_bytes}"
            );
            assert!(bounds.end() - bounds.start() <= 20 * 12 + in_use / 100, "{bounds:?}");
        }
    }
}
