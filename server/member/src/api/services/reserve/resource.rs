//! Recognizes Kubernetes' data by its keys. It reads no value, because objects can be encrypted.
//!
//! kube-apiserver stores an object at `ROOT/[GROUP/]PLURAL/[NAMESPACE/]NAME`. The root is its
//! `--etcd-prefix`, which can have several segments, and one store can hold the roots of many clusters.

use kelson_storage::mvcc::index::KeyMeta;
use kelson_storage::store::StoreReader;

/// The key that kube-apiserver writes before each of its compactions, the first of which is after 5 minutes.
const COMPACTION_KEY: &[u8] = b"compact_rev_key";
/// The default of `--etcd-prefix`.
const DEFAULT_ROOT: &[u8] = b"/registry/";
/// An object that kube-apiserver creates below its root when it first starts, and that cannot be deleted.
/// `namespaces/default` would prove nothing, because other programs, such as Sensu, have that key too.
const ROOT_MARKER: &[u8] = b"namespaces/kube-system";
/// Most slashes in a root.
const ROOT_SLASHES_MAX: usize = 6;
/// Bytes of a key that are examined. They hold the longest group, plural and namespace, and a long root.
const KEY_BYTES_MAX: usize = 768;
/// Keys that are sampled in the search for a root.
const ROOT_SAMPLES: u64 = 64;

/// Whether a kube-apiserver compacts this store.
pub(crate) fn is_compacted_by_kubernetes(reader: &StoreReader) -> bool {
    exists(reader, COMPACTION_KEY)
}

/// Whether a kube-apiserver keeps its objects in this store. Until its first compaction, one with another
/// root than the default is found only if it has 2% of the live bytes.
pub(crate) fn has_kubernetes_data(reader: &StoreReader) -> bool {
    let exists = |key: &[u8]| exists(reader, key);
    is_compacted_by_kubernetes(reader)
        || is_root(DEFAULT_ROOT, &exists)
        || sample(reader, ROOT_SAMPLES).iter().any(|(key, _)| marked_root(key, &exists).is_some())
}

/// Returns `count` keys, each of which stands for an equal share of the live bytes.
pub(super) fn sample(reader: &StoreReader, count: u64) -> Vec<(Vec<u8>, KeyMeta)> {
    reader.view().sample(count, KEY_BYTES_MAX)
}

/// The prefixes that one key counts towards.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resource<'key> {
    /// The prefix of all objects of the key's type, such as `/registry/pods/`.
    pub prefix: &'key [u8],
    /// The prefix of those in its namespace, such as `/registry/pods/default/`.
    pub namespace: Option<&'key [u8]>,
    /// Whether the key is below the root of a cluster. Otherwise its first segment is taken for the root.
    pub is_kubernetes: bool,
}

impl<'key> Resource<'key> {
    /// Returns the resource of `key`; `None` if it has too few segments.
    pub(super) fn of(reader: &StoreReader, key: &'key [u8]) -> Option<Self> {
        Self::parse(key, &|key| exists(reader, key))
    }

    fn parse(key: &'key [u8], exists: &dyn Fn(&[u8]) -> bool) -> Option<Self> {
        let key = &key[..key.len().min(KEY_BYTES_MAX)];
        // A store that holds only Events has no marker.
        let known_root =
            marked_root(key, exists).or_else(|| key.starts_with(DEFAULT_ROOT).then_some(DEFAULT_ROOT.len()));
        let root = known_root.or_else(|| segment_end(key, 1))?;
        let mut end = segment_end(key, root)?;
        // Only a group has a dot. Services and Endpoints are at `services/specs/` and `services/endpoints/`.
        if key[root..end].contains(&b'.') || key[root..end] == *b"services/" {
            end = segment_end(key, end)?;
        }
        let namespace = segment_end(key, end).map(|end| &key[..end]);
        Some(Self { prefix: &key[..end], namespace, is_kubernetes: known_root.is_some() })
    }
}

fn exists(reader: &StoreReader, key: &[u8]) -> bool {
    reader.value_bytes(key).is_some()
}

fn is_root(prefix: &[u8], exists: &dyn Fn(&[u8]) -> bool) -> bool {
    exists(&[prefix, ROOT_MARKER].concat())
}

/// Returns the length of the longest prefix of `key` that is the root of a cluster.
fn marked_root(key: &[u8], exists: &dyn Fn(&[u8]) -> bool) -> Option<usize> {
    let ends = std::iter::successors(segment_end(key, 0), |end| segment_end(key, *end));
    ends.take(ROOT_SLASHES_MAX).filter(|end| is_root(&key[..*end], exists)).max()
}

/// Returns the position after the first slash from `start` on.
fn segment_end(key: &[u8], start: usize) -> Option<usize> {
    Some(start + key.get(start..)?.iter().position(|byte| *byte == b'/')? + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_the_resource_below_the_root_of_its_own_cluster() {
        let markers: [&[u8]; 4] = [
            b"/a/b/namespaces/kube-system",
            b"/a/namespaces/kube-system",
            b"/kubernetes.io/namespaces/kube-system",
            b"/sensu.io/namespaces/default",
        ];
        for (key, expected) in [
            ("/registry/pods/shop/web", "/registry/pods/ shop/ true"),
            ("/registry/minions/node.example.com", "/registry/minions/  true"),
            ("/registry/example.com/reports/shop/r", "/registry/example.com/reports/ shop/ true"),
            ("/registry/services/specs/shop/web", "/registry/services/specs/ shop/ true"),
            ("/a/b/pods/shop/web", "/a/b/pods/ shop/ true"),
            ("/a/pods/shop/web", "/a/pods/ shop/ true"),
            ("/kubernetes.io/events/shop/e", "/kubernetes.io/events/ shop/ true"),
            ("/cilium/state/nodes/v1/n", "/cilium/state/ nodes/ false"),
            ("/sensu.io/events/default/e", "/sensu.io/events/ default/ false"),
            ("/registry/health", ""),
            ("/registry/example.com/x", ""),
            ("compact_rev_key", ""),
            ("", ""),
        ] {
            let found = Resource::parse(key.as_bytes(), &|key| markers.contains(&key)).map(|resource| {
                let namespace =
                    resource.namespace.map_or("", |namespace| &key[resource.prefix.len()..namespace.len()]);
                format!("{} {namespace} {}", &key[..resource.prefix.len()], resource.is_kubernetes)
            });
            assert_eq!(found.unwrap_or_default(), expected, "{key}");
        }
    }
}
