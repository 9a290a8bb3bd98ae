//! [`Target`]: the processes and directories of the loaded member and of the learner that joins it.

use std::path::PathBuf;

use anyhow::Context;
use kelson_proto::etcdserverpb::cluster_client::ClusterClient;
use kelson_proto::etcdserverpb::{MemberAddRequest, MemberListRequest, MemberRemoveRequest};
use rustix::process::Signal;

use super::Plan;
use super::data::{Data, RETRY_PAUSE, retry};
use super::meter::{Meter, Role};
use crate::client::connection::Channel;
use crate::client::rpc;
use crate::cluster::server::Server;
use crate::cluster::setup::Setup;
use crate::cluster::volume::VolumeCounter;
use crate::cluster::{Cluster, page_cache};
use crate::workload::values::Values;

/// A generous estimate of the space that a row takes besides its value.
const ROW_OVERHEAD_BYTES: u64 = 200;
/// The quota as a multiple of the loaded rows, which allows for history and half-empty pages.
const QUOTA_FACTOR: u64 = 4;

/// The member under test.
pub(super) struct Target {
    /// The connection for the steps' requests.
    pub(super) channel: Channel,
    pub(super) data: Data,
    pub(super) meter: Meter,
    /// The revision after the latest writes of a preparation.
    pub(super) prepared_revision: i64,
    pub(super) cluster: Cluster,
    joiner: Option<Cluster>,
    /// Counts what the learner's volume has done since its creation.
    pub(super) joiner_volume: Option<VolumeCounter>,
    directory: PathBuf,
}

impl Target {
    /// Starts an empty member.
    pub(super) async fn start(plan: &Plan, meter: Meter) -> anyhow::Result<Self> {
        std::fs::create_dir_all(&plan.directory).with_context(|| plan.directory.display().to_string())?;
        let mut setup = Setup { keeps_logs: true, volume: plan.volume, ..Setup::of(1) };
        let quota_per_key = QUOTA_FACTOR * (plan.value_bytes as u64 + ROW_OVERHEAD_BYTES);
        setup.quota_bytes = setup.quota_bytes.max(plan.keys.saturating_mul(quota_per_key));
        setup.quota_bytes = setup.quota_bytes.max(plan.cold.bytes.saturating_mul(QUOTA_FACTOR));
        let mut cluster = Cluster::start_with(&plan.server, setup, &plan.directory).await?;
        meter.reset(cluster.first_member().process()?)?;
        Ok(Self {
            channel: cluster.first_member().connect().await?,
            data: Data::new(plan.keys, plan.value_bytes, Values::Random),
            meter,
            prepared_revision: 0,
            cluster,
            joiner: None,
            joiner_volume: None,
            directory: plan.directory.clone(),
        })
    }

    /// Replaces the member by an empty one, for `values` of another kind.
    pub(super) async fn replace_member(&mut self, plan: &Plan, values: Values) -> anyhow::Result<()> {
        self.member().end(Signal::KILL).await?;
        *self = Self::start(plan, self.meter.clone()).await?;
        self.data.values = values;
        Ok(())
    }

    /// Returns the loaded member.
    pub(super) fn member(&mut self) -> &mut Server {
        self.cluster.first_member()
    }

    /// Undoes what the previous step may have left: restarts a member that has ended or hangs, and removes a
    /// learner.
    pub(super) async fn recover(&mut self) -> anyhow::Result<()> {
        let meter = self.meter.clone();
        if let Err(error) = meter.supervise("connecting", self.wait_until_serving()).await {
            meter.bar.suspend(|| eprintln!("restarting the member: {error:#}"));
            self.member().end(Signal::KILL).await?;
            meter.supervise("restarting", self.start_again()).await?;
        }
        meter.supervise("removing learners", self.remove_learners()).await
    }

    /// Starts the member after its process has ended, and waits until it serves a linearizable read.
    pub(super) async fn start_again(&mut self) -> anyhow::Result<()> {
        self.member().respawn()?;
        self.meter.add(Role::Member, self.cluster.first_member().process()?);
        self.wait_until_serving().await
    }

    /// Evicts the member's files from the page cache. It warns if the pages that the member has mapped must
    /// stay.
    pub(super) async fn empty_page_cache(&mut self) -> anyhow::Result<()> {
        let (process, bar) = (self.member().process().ok(), self.meter.bar.clone());
        let directory = self.member().data_directory().to_owned();
        let evict = move || {
            if let Some(Err(error)) = process.map(|process| page_cache::evict_mapped(&process, &directory)) {
                bar.suspend(|| eprintln!("the member's mapped pages stay in the page cache: {error:#}"));
            }
            page_cache::evict(&directory).context("cannot empty the page cache")
        };
        tokio::task::spawn_blocking(evict).await?
    }

    /// Adds a learner and starts its process, without waiting until it serves.
    pub(super) async fn start_joiner(&mut self) -> anyhow::Result<&mut Server> {
        let unstarted = self.cluster.joining_member_in(&self.directory)?;
        let request = MemberAddRequest { peer_ur_ls: vec![unstarted.peer_url()], is_learner: true };
        let client = ClusterClient::new(self.channel.clone());
        retry(|| async { client.clone().member_add(request.clone()).await }).await?;
        self.joiner_volume = Some(unstarted.count_volume_io()?);
        let joiner = self.joiner.insert(unstarted.spawn()?).first_member();
        self.meter.add(Role::Joiner, joiner.process()?);
        Ok(joiner)
    }

    /// Kills the learner, if there is one, and deletes its data.
    pub(super) async fn delete_joiner(&mut self) -> anyhow::Result<()> {
        self.joiner_volume = None;
        if let Some(mut joiner) = self.joiner.take() {
            joiner.first_member().end(Signal::KILL).await?;
        }
        Ok(())
    }

    /// Kills the members, and deletes their data once they can no longer create files.
    pub(super) async fn delete(mut self) -> anyhow::Result<()> {
        self.delete_joiner().await?;
        self.member().end(Signal::KILL).await.map(drop)
    }

    async fn wait_until_serving(&mut self) -> anyhow::Result<()> {
        while rpc::revision(&self.channel).await.is_err() {
            self.member().check_running()?;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    async fn remove_learners(&self) -> anyhow::Result<()> {
        let client = ClusterClient::new(self.channel.clone());
        let list = client.clone().member_list(MemberListRequest::default()).await?;
        for learner in list.get_ref().members.iter().filter(|member| member.is_learner) {
            let request = MemberRemoveRequest { id: learner.id };
            retry(|| async { client.clone().member_remove(request).await }).await?;
        }
        Ok(())
    }
}
