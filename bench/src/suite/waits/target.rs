//! [`Target`]: a running cluster of one of the two servers, with the data of a [`Fixture`].

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::Context;
use kelson_proto::etcdserverpb::PutRequest;

use super::data::{BLOBS, CHURN, CONFIG, Dataset, MANIFESTS, NAMES, NODES, PODS, SECRETS, Table};
use crate::client::connection::{self, Channel};
use crate::client::rpc;
use crate::cluster::Cluster;
use crate::cluster::setup::Setup;
use crate::cluster::volume::spec::VolumeSpec;
use crate::workload::calls::{put, put_all, put_request};

/// A prefix with a single key, which is written once, after all other data.
pub(super) const QUIET_PREFIX: &str = "/quiet/";

/// The cluster and the data that a scenario starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fixture {
    /// One member with 100 keys.
    Small,
    /// One member with 110 MB.
    Large,
    /// One member with 150 MB of history.
    History,
    /// Three members with 110 MB.
    Replicated,
    /// One member with one table.
    Only(&'static Table),
}

impl Fixture {
    /// Returns the tables in the order of loading.
    pub(super) fn tables(self) -> &'static [Table] {
        match self {
            Self::Small => &[CONFIG],
            Self::Large | Self::Replicated => &[CONFIG, PODS, SECRETS, NAMES, MANIFESTS, BLOBS, NODES],
            Self::History => &[CONFIG, CHURN],
            Self::Only(table) => std::slice::from_ref(table),
        }
    }

    fn members(self) -> usize {
        if self == Self::Replicated { 3 } else { 1 }
    }
}

/// The binaries of one server.
#[derive(Clone, Debug)]
pub(super) struct Programs {
    pub(super) server: String,
    /// The program that has `snapshot save`.
    pub(super) online_tool: PathBuf,
    /// The program that has `snapshot status` and `snapshot restore`.
    pub(super) offline_tool: PathBuf,
}

/// A loaded cluster, and the way by which the current scenario reaches it.
pub(super) struct Target {
    pub(super) programs: Programs,
    pub(super) fixture: Fixture,
    pub(super) cluster: Cluster,
    pub(super) data: Rc<Dataset>,
    /// The address of the leader, or of the proxy or the slow link before it.
    pub(super) endpoint: String,
    /// An established connection to `endpoint`.
    pub(super) channel: Channel,
    /// The revision of the put below [`QUIET_PREFIX`].
    pub(super) quiet_revision: i64,
    /// For each table, the revision before its first version and after each version.
    revisions: HashMap<&'static str, Vec<i64>>,
}

impl Target {
    /// Starts a cluster below `directory`, and loads `data`, which must have the tables of `fixture`.
    pub(super) async fn start(
        programs: &Programs,
        fixture: Fixture,
        data: Rc<Dataset>,
        volume: Option<VolumeSpec>,
        directory: &Path,
    ) -> anyhow::Result<Self> {
        let setup = Setup { volume, ..Setup::of(fixture.members()) };
        let cluster = Cluster::start_with(&programs.server, setup, directory).await?;
        let endpoint = cluster.endpoints().swap_remove(cluster.leader().await?);
        let channel = connect(&endpoint).await?;
        let mut revisions = HashMap::new();
        for &table in fixture.tables() {
            revisions.insert(table.prefix, load(&channel, &data, table).await?);
        }
        Ok(Self {
            quiet_revision: put(&channel, format!("{QUIET_PREFIX}key"), "changed").await?,
            programs: programs.clone(),
            fixture,
            cluster,
            data,
            endpoint,
            channel,
            revisions,
        })
    }

    /// Returns the revision at which `version` of `table` was complete. Version 0 is the state before the
    /// table.
    pub(super) fn revision_after(&self, table: Table, version: usize) -> i64 {
        self.revisions[table.prefix][version]
    }
}

/// Opens a connection and makes one call on it, so that no later call pays for the handshake.
pub(super) async fn connect(endpoint: &str) -> anyhow::Result<Channel> {
    let channel = connection::connect(&[endpoint.to_owned()], 1).await?.pop();
    let channel = channel.context("one endpoint gives one connection")?;
    rpc::revision(&channel).await?;
    Ok(channel)
}

/// Writes all versions of `table`. Returns the revision before the first version and after each one.
async fn load(channel: &Channel, data: &Dataset, table: Table) -> anyhow::Result<Vec<i64>> {
    let mut revisions = vec![rpc::revision(channel).await?];
    for version in 1..=table.versions {
        let values = data.values(table, version).iter().enumerate();
        let puts: Vec<PutRequest> =
            values.map(|(index, value)| put_request(table.key(index), value.clone())).collect();
        revisions.push(put_all(channel, &puts, table.puts_per_revision).await?);
    }
    Ok(revisions)
}
