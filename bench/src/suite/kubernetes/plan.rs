//! [`Plan`]: the settings of `kelson-bench k8s`.

use std::path::PathBuf;
use std::time::Duration;

use crate::cluster::setup::{Extras, Setup};
use crate::cluster::volume::spec::VolumeSpec;
use crate::workload::values::Values;

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Binaries, one after the other.
    pub servers: Vec<String>,
    /// Nodes of the cluster.
    pub nodes: u64,
    /// Pods that are there from the beginning and stay.
    pub pods: u64,
    /// Pods that are created each second, and deleted half a minute later.
    pub pods_per_second: f64,
    /// For how long.
    pub time: Duration,
    /// After so long an event is gone.
    pub event_ttl: Duration,
    /// So often what is older than the last time is compacted.
    pub compaction: Duration,
    /// Members of the store.
    pub members: usize,
    /// Whether clients and peers use mutual TLS.
    pub mutual_tls: bool,
    /// The other features of the store.
    pub extras: Extras,
    /// The kind of all values.
    pub values: Values,
    /// Whether the leader is restarted, a follower is replaced and the encryption key is rotated. The run
    /// lasts until that is done.
    pub maintenance: bool,
    /// Bytes of values that are loaded first.
    pub preload_bytes: u64,
    /// Whether a snapshot is streamed, after a quarter of the time or as the first step of the maintenance.
    pub backup: bool,
    /// Whether a member is killed and restarted at the end.
    pub restart: bool,
    /// The emulated volume that each member gets, if any.
    pub volume: Option<VolumeSpec>,
    /// Where clusters keep their data.
    pub directory: PathBuf,
}

impl Plan {
    /// Returns how the store is started.
    pub(super) fn setup(&self) -> Setup {
        let plain = Setup::of(self.members);
        Setup {
            mutual_tls: self.mutual_tls,
            extras: self.extras,
            quota_bytes: plain.quota_bytes + 2 * self.preload_bytes,
            keeps_logs: self.maintenance,
            volume: self.volume,
            ..plain
        }
    }
}
