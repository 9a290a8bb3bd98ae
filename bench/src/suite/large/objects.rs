//! [`Objects`]: the Kubernetes objects of the cold steps. Each key and value is computed from a number.
//!
//! Consecutive numbers belong to different resources and namespaces, and have unrelated names. A load in the
//! order of the numbers therefore scatters each list over the whole database, as a cluster's history does.
//!
//! Each recorded value is extended by a fifth with random bytes, so that the repeated objects do not compress
//! too well.

use std::path::Path;

use anyhow::{Context, ensure};
use bytes::Bytes;
use kelson_proto::etcdserverpb::PutRequest;
use tokio::process::Command;

use super::data::KEYS_MIN;
use crate::workload::calls::put_request;
use crate::workload::{recording, values};

/// The prefix of the pods.
pub(super) const PODS: &str = "/registry/pods/";
/// The prefix of the pods of one namespace.
pub(super) const PODS_OF_NAMESPACE: &str = "/registry/pods/ns-000/";
/// The prefixes of all resources. Each has a quarter of the objects.
pub(super) const RESOURCES: [&str; 4] =
    [PODS, "/registry/configmaps/", "/registry/secrets/", "/registry/replicasets/"];
/// The number of namespaces. It is prime, so that each has objects of every resource.
const NAMESPACES: u64 = 97;
/// The distance between the objects that get a second revision.
const UPDATE_STRIDE: usize = 10;
/// A value gets one random byte for this many recorded ones. Without them, a compressor would find that the
/// few recorded objects repeat.
const RECORDED_BYTES_PER_RANDOM_BYTE: usize = 5;
/// 2^64 divided by the golden ratio. Multiplying by it maps distinct numbers to distinct, scattered names.
const SCATTER: u64 = 0x9E37_79B9_7F4A_7C15;

/// The objects with the numbers from 0 to `count`.
pub(super) struct Objects {
    recorded: Vec<Bytes>,
    pub(super) count: u64,
}

impl Objects {
    /// Returns objects whose values have about `bytes` in total. `path` is a history, compressed with xz.
    pub(super) async fn read(path: &Path, bytes: u64) -> anyhow::Result<Self> {
        let mut command = Command::new("xz");
        command.args(["--decompress", "--stdout", "--"]).arg(path);
        let output = command.output().await.context("the cold steps need xz")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "cannot read --cold-objects: {}", errors.trim());
        let changes = recording::parse(str::from_utf8(&output.stdout)?)?;
        Self::new(changes.into_iter().filter_map(|change| change.value).collect(), bytes)
    }

    fn new(recorded: Vec<Bytes>, bytes: u64) -> anyhow::Result<Self> {
        let total: usize = recorded.iter().map(|value| value.len() + random_bytes(value)).sum();
        ensure!(total > 0, "the history has no values");
        let mean = total.div_ceil(recorded.len()) as u64;
        Ok(Self { recorded, count: KEYS_MIN.max(bytes / mean) })
    }

    /// Returns the numbers of all objects.
    pub(super) fn all(&self) -> impl Iterator<Item = u64> + use<> {
        0..self.count
    }

    /// Returns the numbers of the objects that get a second revision.
    pub(super) fn updated(&self) -> impl Iterator<Item = u64> + use<> {
        self.all().step_by(UPDATE_STRIDE)
    }

    /// Returns a put of the object with `number`. Its random part differs at each call.
    pub(super) fn put_request(&self, number: u64) -> PutRequest {
        let recorded = &self.recorded[number as usize % self.recorded.len()];
        let value = [&recorded[..], &values::random(random_bytes(recorded))].concat();
        put_request(key(number), value)
    }
}

/// Returns how many of the objects with `numbers` have keys with `prefix`.
pub(super) fn count_with_prefix(numbers: impl Iterator<Item = u64>, prefix: &str) -> u64 {
    numbers.filter(|number| key(*number).starts_with(prefix)).count() as u64
}

fn key(number: u64) -> String {
    let resource = RESOURCES[number as usize % RESOURCES.len()];
    let (namespace, name) = (number % NAMESPACES, number.wrapping_mul(SCATTER));
    format!("{resource}ns-{namespace:03}/object-{name:016x}")
}

fn random_bytes(recorded: &Bytes) -> usize {
    recorded.len() / RECORDED_BYTES_PER_RANDOM_BYTE
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn the_objects_have_the_requested_size_and_distinct_keys_in_every_list() {
        let objects = Objects::new(vec![vec![1; 50].into(), vec![2; 150].into()], 120 * 776).unwrap();
        let puts = Vec::from_iter(objects.all().map(|number| objects.put_request(number)));
        assert_eq!(puts.iter().map(|put| put.value.len()).sum::<usize>(), 120 * 776);
        assert_eq!(puts.iter().map(|put| &put.key).collect::<HashSet<_>>().len(), 776);
        assert_eq!(RESOURCES.map(|prefix| count_with_prefix(objects.all(), prefix)), [194; 4]);
        assert_eq!(count_with_prefix(objects.all(), PODS_OF_NAMESPACE), 2);
        assert_eq!(count_with_prefix(objects.updated(), PODS), 39);
    }

    #[test]
    fn a_history_without_values_is_refused() {
        assert!(Objects::new(Vec::new(), 1 << 20).is_err());
    }
}
