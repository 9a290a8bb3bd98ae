//! Stops kube-controller-manager on all nodes of a kubeadm cluster, while `undo` or `put-back` writes.

use std::path::Path;

use anyhow::Context;
use kelson_commands::common::cluster_directory::Paused;
use kelson_commands::common::progress;
use kelson_shared::config::urls::Url;

use super::desired::{DesiredMember, Layout};
use super::remote::concurrently;
use super::remote::machine::{self, Remote};
use crate::setup::cluster_env::ClusterEnv;
use crate::setup::directory::Directory;

/// The name of each node, and the login that keeps its controller manager stopped.
struct Nodes(Vec<(String, Remote)>);

/// See [`kelson_commands::common::cluster_directory::Pause`]. After an error, the nodes start their
/// controller managers again by themselves.
pub fn pause_controllers(root: &Path, endpoint: &Url) -> anyhow::Result<Option<Box<dyn Paused>>> {
    let directory = Directory::open(root)?;
    let layout = Layout::read(&directory, Layout::locations(&directory)?)?;
    let is_listed = ClusterEnv::read(&directory)?
        .endpoints
        .iter()
        .any(|url| Url::parse(url).is_ok_and(|url| url == *endpoint));
    let is_own = is_listed || layout.members.iter().any(|member| member.urls.grpc == *endpoint);
    if !layout.has_static_pods() || !is_own {
        return Ok(None);
    }
    let open = |member: &DesiredMember| {
        let remote = Remote::open(&layout.ssh_user, &member.address, None);
        anyhow::Ok((member.name.clone(), remote.with_context(|| member.name.clone())?))
    };
    let mut nodes = Nodes(machine::open_all(&layout.members, open).into_iter().collect::<Result<_, _>>()?);
    let _spinner = progress::spinner("stopping kube-controller-manager");
    nodes.on_each(Remote::pause_controllers)?;
    Ok(Some(Box::new(nodes)))
}

impl Nodes {
    fn on_each(&mut self, step: fn(&mut Remote) -> anyhow::Result<()>) -> anyhow::Result<()> {
        concurrently(&mut self.0, |(name, remote)| step(remote).with_context(|| name.clone()))
            .into_iter()
            .collect()
    }
}

impl Paused for Nodes {
    fn resume(mut self: Box<Self>) -> anyhow::Result<()> {
        let _spinner = progress::spinner("starting kube-controller-manager");
        self.on_each(Remote::resume_controllers).context(
            "cannot confirm that kube-controller-manager runs again; each node starts it within a minute or at its next boot",
        )
    }
}
