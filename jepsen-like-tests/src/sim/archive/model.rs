//! [`Model`]: the states that one cluster has passed through, from its applied entries and its watch events,
//! and the comparison of an exported snapshot with them.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use kelson_raft::environment::Observer;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::etcd::Database;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::StoreReader;
use parking_lot::Mutex;

use crate::history::{Event, EventKind, KeyValue};

/// The state after one entry, without its keys.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub time_ms: u64,
    pub revision: u64,
    leases: Vec<(i64, i64)>,
}

/// The entries that were applied during a timeline, by index.
pub(super) type Entries = Arc<Mutex<BTreeMap<u64, Entry>>>;

/// Records the state after each entry that one process applies, once its store is known.
pub(super) struct EntryObserver {
    pub inner: Arc<dyn Observer>,
    pub store: Arc<OnceLock<StoreReader>>,
    pub entries: Entries,
}

impl Observer for EntryObserver {
    fn applied(&self, at: LogPosition, rolling_hash: u64) {
        self.inner.applied(at, rolling_hash);
        if let Some((store, timeline)) = self.store.get().and_then(|store| Some((store, store.timeline()?))) {
            self.entries.lock().entry(at.index).or_insert_with(|| {
                let mut leases = store.leases();
                leases.sort_unstable();
                let (time_ms, revision) = (timeline.time_ms, store.revision());
                Entry { time_ms, revision, leases }
            });
        }
    }
}

/// The content of a snapshot.
#[derive(Debug)]
pub(super) struct Exported {
    pub revision: u64,
    keys: Vec<KeyValue>,
    leases: Vec<(i64, i64)>,
}

impl Exported {
    pub(super) fn of(snapshot: &[u8]) -> anyhow::Result<Self> {
        let (mut file, name) = (tempfile::tempfile()?, Path::new("export"));
        file.write_all(snapshot)?;
        let database = Database::open(&ReadOnlyDisk::with_file(name, file)?, name)?;
        database.verify_digest(&mut |_| ())?;
        let (mut changes, mut keys) = (database.changes(), Vec::new());
        while let Some(change) = changes.next_change()? {
            let kv = change.kv();
            keys.extend((kv.version != 0).then(|| KeyValue {
                key: kv.key.into(),
                create_revision: kv.create_revision,
                mod_revision: kv.mod_revision,
                version: kv.version,
                value: kv.value.into(),
                lease: kv.lease,
            }));
        }
        keys.sort_by(|one, other| one.key.cmp(&other.key));
        // etcd takes the revision from the last row alone.
        let (revision, leases) = (changes.newest().max(1), database.leases()?.into_iter().collect());
        Ok(Self { revision, keys, leases })
    }
}

/// The history of one cluster.
pub(super) struct Model {
    pub entries: Vec<(u64, Entry)>,
    /// Every event, in order.
    pub events: Vec<Event>,
}

impl Model {
    /// Whether the keys of `exported` are this cluster's at its revision.
    pub(super) fn has_keys(&self, exported: &Exported) -> bool {
        let mut keys = BTreeMap::new();
        let revision_of = |event: &Event| event.kv.mod_revision as u64;
        for event in self.events.iter().take_while(|event| revision_of(event) <= exported.revision) {
            match event.kind {
                EventKind::Put => keys.insert(&event.kv.key, &event.kv),
                EventKind::Delete => keys.remove(&event.kv.key),
            };
        }
        self.events.last().map_or(1, revision_of) >= exported.revision
            && keys.into_values().eq(&exported.keys)
    }

    /// Whether `exported` is this cluster's state after the last entry of `time_ms` or earlier.
    pub(super) fn has_state_at(&self, time_ms: u64, exported: &Exported) -> bool {
        let fits = |pair: &[(u64, Entry)]| {
            let ((index, before), (next_index, after)) = (&pair[0], &pair[1]);
            // Entries that were applied during startup are not observed.
            let is_state = match next_index - index {
                1 => (before.revision, &before.leases) == (exported.revision, &exported.leases),
                _ => (before.revision..=after.revision).contains(&exported.revision),
            };
            is_state && (before.time_ms..after.time_ms).contains(&time_ms)
        };
        self.entries.windows(2).any(fits) && self.has_keys(exported)
    }
}
