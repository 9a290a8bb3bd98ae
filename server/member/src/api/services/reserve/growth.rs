//! Decides which resources may still grow above the quota.
//!
//! A resource's size says nothing, because the largest one may have been large for years. What counts is its
//! *growth* since the live keys passed 90% of the quota, when a member notes each resource's size as its
//! [`Baseline`]. The *room* is what the live keys leave below the ceiling. A new object is refused if its
//! resource's growth would exceed the room.
//!
//! For example, with a quota of 1,000 MB and so a ceiling of 1,100 MB:
//!
//! | live keys | room | growth of reports | growth of pods | new objects |
//! |---|---|---|---|---|
//! | 900 | 200 | 0 | 0 | |
//! | 1,000 | 100 | 100 | 0 | Reports are refused. |
//! | 1,020 | 80 | 100 | 20 | Pods are still accepted. |
//! | 1,050 | 50 | 100 | 50 | Pods are refused too, and others can take 25 MB. |
//!
//! A refused resource still needs some writes, above all because Kubernetes deletes an object by first making
//! it larger. A runaway can repeat any write that is allowed, so each such kind of write has a limit of its
//! own, in multiples of the room. A runaway that uses up one of them leaves the higher ones.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kelson_storage::command::Put;
use kelson_storage::mvcc::index::KeyMeta;
use kelson_storage::store::StoreReader;

use super::deletion_mark::has_deletion_mark;
use super::resource::{self, Resource};
use crate::api::services::prefix_quota::UPDATE_GROWTH_BYTES_MAX;

/// Divisor of the quota that gives the reserve. The baseline is as far below the quota, so a single runaway
/// is refused right at the quota.
pub(super) const RESERVE_DIVISOR: u64 = 10;

/// The limit for a new object, or a large addition to one.
const ROOMS_FOR_NEW_OBJECTS: u64 = 1;
/// The limit for an update that adds up to [`UPDATE_GROWTH_BYTES_MAX`], such as a pod's status.
const ROOMS_FOR_UPDATES: u64 = 2;
/// The limit for any write outside of the one namespace in which the resource has grown.
const ROOMS_FOR_OTHER_NAMESPACES: u64 = 3;
/// The limit for an update that adds up to [`MARK_BYTES_MAX`]. Nothing else shows that an encrypted object is
/// being deleted.
const ROOMS_FOR_TINY_UPDATES: u64 = 4;
/// The limit for an update of an object that is being deleted.
const ROOMS_FOR_DELETIONS: u64 = 9;

/// Most bytes that the start of a deletion adds: a time, a grace period, a finalizer and a cipher's padding.
const MARK_BYTES_MAX: u64 = 256;

/// Keys that are sampled for a baseline, which takes a few milliseconds. A prefix that is missed has less
/// than 0.05% of the live bytes, and all of it counts as growth.
const BASELINE_SAMPLES: u64 = 2048;

/// The size of the database, in bytes as the quota counts them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    pub quota: u64,
    pub live: u64,
    /// The live keys and their history.
    pub in_use: u64,
}

impl Sizes {
    pub(super) fn reserve(self) -> u64 {
        self.quota / RESERVE_DIVISOR
    }

    /// Returns what the live keys leave below the ceiling.
    pub(super) fn room(self) -> u64 {
        (self.quota + self.reserve()).saturating_sub(self.live)
    }

    /// Returns what the live keys and their history leave below the ceiling.
    pub(super) fn free(self) -> u64 {
        (self.quota + self.reserve()).saturating_sub(self.in_use)
    }

    pub(super) fn history(self) -> u64 {
        self.in_use.saturating_sub(self.live)
    }

    /// Returns the live bytes above the level of the baseline.
    pub(super) fn excess(self) -> u64 {
        self.live.saturating_sub(self.quota - self.reserve())
    }

    /// Whether the live keys are clearly below the level of the baseline. The margin keeps a database at that
    /// level from being sampled over and over.
    pub(super) fn ends_baseline(self) -> bool {
        self.live < self.quota - self.reserve() - self.reserve() / 5
    }

    /// Whether a resource that has grown by `growth` may not add `added`, if its limit is `rooms` times the
    /// room. While the live keys fit the quota, compacting is enough.
    fn exceeds(self, growth: u64, added: u64, rooms: u64) -> bool {
        self.live + added >= self.quota
            && growth + added > self.room().saturating_sub(added).saturating_mul(rooms)
    }

    /// Whether `growth` is a notable part of the excess. If no resource has that much, the cluster is simply
    /// full, and naming one would mislead.
    pub(super) fn is_to_blame(self, growth: u64) -> bool {
        growth > self.excess() / 8
    }

    /// Whether a resource is to be reported. `refused` is what its last refused write would have added. A
    /// member that has refused none allows for the size of one object.
    pub(super) fn is_at_limit(self, growth: u64, refused: Option<u64>) -> bool {
        let added = refused.unwrap_or(0).max(self.reserve() / 8);
        self.is_to_blame(growth) && self.exceeds(growth, added, ROOMS_FOR_NEW_OBJECTS)
    }
}

/// The bytes that each resource, and each of its namespaces, had when the live keys were at 90% of the quota.
pub(super) struct Baseline(BTreeMap<Vec<u8>, u64>);

impl Baseline {
    /// Measures the resources, and takes the excess off those that have probably added it.
    ///
    /// There is a notable excess only after a burst, or if this member has started during the incident. It is
    /// then attributed to the newest objects: half to those that were created last, and half to those that
    /// were changed last. A runaway that creates objects has both halves. Ordinary work since it was first
    /// refused, such as updates of pods, rarely has more than one, which is not enough to be refused.
    pub(super) fn take(reader: &StoreReader, sizes: Sizes) -> Self {
        let sample = resource::sample(reader, BASELINE_SAMPLES);
        let mut objects: Vec<(Vec<&[u8]>, &KeyMeta)> = Vec::new();
        let mut bytes = BTreeMap::new();
        for (key, meta) in &sample {
            let resource = Resource::of(reader, key);
            let prefixes = Vec::from_iter(
                resource.iter().flat_map(|found| [Some(found.prefix), found.namespace]).flatten(),
            );
            for prefix in &prefixes {
                bytes.entry(prefix.to_vec()).or_insert_with(|| reader.prefix_bytes(prefix));
            }
            objects.push((prefixes, meta));
        }
        let bytes_per_sample = (sizes.live / BASELINE_SAMPLES).max(1);
        let newest = usize::try_from(sizes.excess() / bytes_per_sample).unwrap_or(usize::MAX);
        let orders: [fn(&KeyMeta) -> u64; 2] = [|meta| meta.create, |meta| meta.modified.main];
        for revision_of in orders {
            objects.sort_by_key(|(_, meta)| Reverse(revision_of(meta)));
            for prefix in objects.iter().take(newest).flat_map(|(prefixes, _)| prefixes) {
                if let Some(bytes) = bytes.get_mut(*prefix) {
                    *bytes = bytes.saturating_sub(bytes_per_sample / 2);
                }
            }
        }
        Self(bytes)
    }

    /// Lowers the baseline of each prefix that has shrunk below it. The prefix could otherwise grow back
    /// unnoticed, into room that others have taken meanwhile.
    pub(super) fn follow_deletions(&mut self, reader: &StoreReader) {
        for (prefix, bytes) in &mut self.0 {
            *bytes = reader.prefix_bytes(prefix).min(*bytes);
        }
    }

    /// Returns the bytes by which `prefix` has grown.
    pub(super) fn growth(&self, reader: &StoreReader, prefix: &[u8]) -> u64 {
        reader.prefix_bytes(prefix).saturating_sub(self.0.get(prefix).copied().unwrap_or(0))
    }

    /// Returns the prefix of the namespace that has two thirds of the growth of `resource`, if there is one.
    pub(super) fn main_namespace(&self, reader: &StoreReader, resource: &[u8]) -> Option<Vec<u8>> {
        const PROBES_MAX: u64 = 128;
        let most = (self.growth(reader, resource) / 3 * 2).max(1);
        let children = reader.view().large_children(resource, most, PROBES_MAX);
        children
            .into_iter()
            .map(|child| child.name)
            .find(|name| name.ends_with(b"/") && self.growth(reader, name) >= most)
    }

    /// Whether `put` must be refused. `update_bytes` is what it adds to an existing key, and `total_bytes` is
    /// what its request adds up to and including it.
    pub(super) fn refuses(
        &self,
        reader: &StoreReader,
        sizes: Sizes,
        resource: Resource<'_>,
        put: &Put,
        update_bytes: Option<u64>,
        total_bytes: u64,
    ) -> bool {
        let growth = self.growth(reader, resource.prefix);
        let fits = |rooms| !sizes.exceeds(growth, total_bytes, rooms);
        let adds_at_most = |bytes_max| update_bytes.is_some_and(|bytes| bytes <= bytes_max);
        let is_allowed = fits(ROOMS_FOR_NEW_OBJECTS)
            || (fits(ROOMS_FOR_UPDATES) && adds_at_most(UPDATE_GROWTH_BYTES_MAX))
            || (fits(ROOMS_FOR_TINY_UPDATES) && adds_at_most(MARK_BYTES_MAX))
            || (fits(ROOMS_FOR_DELETIONS)
                && adds_at_most(UPDATE_GROWTH_BYTES_MAX)
                && has_deletion_mark(&put.value))
            || (fits(ROOMS_FOR_OTHER_NAMESPACES)
                && self
                    .main_namespace(reader, resource.prefix)
                    .is_some_and(|main| !put.key.starts_with(&main)));
        !is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(live: u64) -> Sizes {
        Sizes { quota: 1000, live, in_use: live }
    }

    #[test]
    fn the_example_of_the_modules_comment() {
        for (live, growth, is_refused) in [
            (990, 90, false),
            (1000, 100, true),
            (1020, 20, false),
            (1050, 50, true),
            (1074, 24, false),
            (1075, 25, true),
        ] {
            assert_eq!(sizes(live).exceeds(growth, 1, ROOMS_FOR_NEW_OBJECTS), is_refused, "{live} {growth}");
        }
    }

    #[test]
    fn nothing_is_refused_or_reported_while_compacting_is_enough() {
        assert!(!sizes(950).exceeds(900, 49, ROOMS_FOR_NEW_OBJECTS));
        assert!(!sizes(950).is_at_limit(900, None));
    }

    #[test]
    fn runaways_leave_room_whatever_their_number_and_their_kind_of_write() {
        for count in [1, 2, 5] {
            let (mut live, mut growth, mut rooms_left) = (900, 0, Vec::new());
            for rooms in
                [ROOMS_FOR_NEW_OBJECTS, ROOMS_FOR_UPDATES, ROOMS_FOR_TINY_UPDATES, ROOMS_FOR_DELETIONS]
            {
                while !sizes(live).exceeds(growth, 1, rooms) {
                    live += count;
                    growth += 1;
                }
                rooms_left.push(sizes(live).room());
            }
            assert!(rooms_left.is_sorted_by(|earlier, later| earlier > later), "{rooms_left:?}");
            assert!(rooms_left[3] > 0 && sizes(live).is_at_limit(growth, None), "{rooms_left:?}");
        }
    }
}
