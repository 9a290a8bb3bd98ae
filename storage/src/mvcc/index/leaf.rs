//! [`Leaf`]: a leaf node, with sorted keys and the metadata of their newest records.

use super::keys::{KEYS_MAX, PackedKeys};
use super::{KeyMeta, Sum};
use crate::revision::Revision;
use crate::sys::prefetch::prefetch;

/// Maximum number of keys in a leaf. Larger leaves make each copy-on-write more expensive, and smaller ones
/// take more memory per key.
pub(super) const LEAF_KEYS_MAX: usize = KEYS_MAX;

/// A leaf of the tree. Never empty, unless it is the root.
#[derive(Clone, Debug)]
pub(super) struct Leaf {
    pub keys: PackedKeys,
    /// `metas[places[i]]` is the metadata of key `i`. With this indirection an insert shifts one byte per
    /// key, instead of 40-byte entries that it would first have to fetch from memory. Elements beyond the
    /// last key are unused.
    places: [u8; LEAF_KEYS_MAX],
    /// The metadata of the keys, in no particular order. The first `len()` elements are in use.
    metas: [PackedMeta; LEAF_KEYS_MAX],
}

const _: () = assert!(LEAF_KEYS_MAX <= 256, "a place is a byte");

/// The identity mapping for `places`: the metadata of key `i` is at index `i`.
const IN_ORDER: [u8; LEAF_KEYS_MAX] = {
    let mut places = [0; LEAF_KEYS_MAX];
    let mut at = 1;
    while at < LEAF_KEYS_MAX {
        places[at] = places[at - 1] + 1;
        at += 1;
    }
    places
};

impl Default for Leaf {
    fn default() -> Self {
        Self { keys: PackedKeys::default(), places: IN_ORDER, metas: [PackedMeta::default(); LEAF_KEYS_MAX] }
    }
}

impl Leaf {
    /// A leaf of entries whose keys strictly ascend.
    pub(crate) fn from_ascending<K: AsRef<[u8]>>(entries: &[(K, KeyMeta)]) -> Self {
        let mut leaf = Self {
            keys: PackedKeys::from_ascending(entries.iter().map(|(key, _)| key.as_ref())),
            ..Self::default()
        };
        for (packed, (_, meta)) in leaf.metas.iter_mut().zip(entries) {
            *packed = PackedMeta::from(*meta);
        }
        leaf
    }

    /// Number of keys.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// The metadata of the key at position `at`.
    pub(crate) fn meta(&self, at: usize) -> KeyMeta {
        self.metas[self.place(at)].into()
    }

    /// Prefetches `places` into the CPU cache.
    pub(crate) fn prefetch_places(&self) {
        prefetch(&self.places);
    }

    /// Prefetches the element of `metas` that a write to a key will change. `found` is the result of
    /// searching for that key; if the key is absent, the write will use the first free element.
    pub(crate) fn prefetch_record(&self, found: Result<usize, usize>) {
        let place = found.map_or(self.len(), |at| self.place(at));
        if let Some(meta) = self.metas.get(place) {
            prefetch(meta);
        }
    }

    /// Replaces the metadata of the key at position `at`, and returns the old metadata.
    pub(crate) fn replace(&mut self, at: usize, meta: KeyMeta) -> KeyMeta {
        let place = self.place(at);
        std::mem::replace(&mut self.metas[place], meta.into()).into()
    }

    /// Inserts a key at position `at`, which must be the position that a search for the key returned.
    pub(crate) fn insert(&mut self, at: usize, key: &[u8], meta: KeyMeta) {
        let len = self.len();
        self.places.copy_within(at..len, at + 1);
        self.places[at] = IN_ORDER[len];
        self.metas[len] = meta.into();
        self.keys.insert(at, key);
    }

    /// Removes the entry at `at`.
    pub(crate) fn remove(&mut self, at: usize) -> KeyMeta {
        let (free, last) = (self.places[at], self.len() - 1);
        let removed = self.meta(at);
        // Move the last used element of `metas` into the freed one, so that the used elements stay
        // contiguous.
        self.metas[usize::from(free)] = self.metas[last];
        for place in &mut self.places[..=last] {
            if usize::from(*place) == last {
                *place = free;
            }
        }
        self.places.copy_within(at + 1..=last, at);
        self.keys.remove(at);
        removed
    }

    /// Keeps the entries before `at` and returns the others.
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        let metas = self.metas;
        let (left, right) = self.places[..self.len()].split_at(at);
        let in_order = |places: &[u8]| {
            let mut ordered = [PackedMeta::default(); LEAF_KEYS_MAX];
            for (meta, place) in ordered.iter_mut().zip(places) {
                *meta = metas[usize::from(*place)];
            }
            ordered
        };
        let (left, right) = (in_order(left), in_order(right));
        self.metas = left;
        self.places = IN_ORDER;
        Self { keys: self.keys.split_off(at), places: IN_ORDER, metas: right }
    }

    /// Appends the entries of `other`, whose keys must all be greater than those of this leaf.
    pub(crate) fn append(&mut self, other: &Self) {
        let len = self.len();
        for at in 0..other.len() {
            self.places[len + at] = IN_ORDER[len + at];
            self.metas[len + at] = other.metas[other.place(at)];
        }
        self.keys.append(&other.keys);
    }

    /// The number and size of the live keys before position `at`.
    pub(crate) fn sum_before(&self, at: usize) -> Sum {
        self.places[..at]
            .iter()
            .fold(Sum::default(), |sum, place| sum + self.metas[usize::from(*place)].sum())
    }

    /// The number and size of all live keys in the leaf.
    pub(crate) fn sum(&self) -> Sum {
        let all = self.metas[..self.len()].iter();
        all.fold(Sum::default(), |sum, meta| sum + meta.sum())
    }

    fn place(&self, at: usize) -> usize {
        usize::from(self.places[at])
    }
}

/// [`KeyMeta`] without its padding: 40 bytes instead of 48.
#[derive(Clone, Copy, Debug, Default)]
struct PackedMeta {
    create: u64,
    modified_main: u64,
    version: u64,
    lease: i64,
    modified_sub: u32,
    /// The record's bytes in the low 31 bits, `live` in the highest.
    bytes_and_live: u32,
}

/// The bit of `bytes_and_live` that says the key is live.
const LIVE_BIT: u32 = 1 << 31;

impl PackedMeta {
    fn sum(self) -> Sum {
        // Written without a branch: whether a key is live cannot be predicted while a range is being deleted.
        let live = u64::from(self.bytes_and_live >> 31);
        Sum { live, bytes: u64::from(self.bytes_and_live & !LIVE_BIT) * live }
    }
}

impl From<KeyMeta> for PackedMeta {
    fn from(meta: KeyMeta) -> Self {
        assert!(meta.bytes < LIVE_BIT, "a record is smaller than 2 GiB, as any protobuf message is");
        Self {
            create: meta.create,
            modified_main: meta.modified.main,
            version: meta.version,
            lease: meta.lease,
            modified_sub: meta.modified.sub,
            bytes_and_live: meta.bytes | if meta.live { LIVE_BIT } else { 0 },
        }
    }
}

impl From<PackedMeta> for KeyMeta {
    fn from(packed: PackedMeta) -> Self {
        Self {
            create: packed.create,
            modified: Revision::new(packed.modified_main, packed.modified_sub),
            version: packed.version,
            lease: packed.lease,
            bytes: packed.bytes_and_live & !LIVE_BIT,
            live: packed.bytes_and_live & LIVE_BIT != 0,
        }
    }
}
