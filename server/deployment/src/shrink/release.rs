//! [`Release`]: what the Helm chart's hook knows about the deployed release.
//!
//! A rollback renders no template, and Argo CD renders without the cluster, so a template cannot make these
//! checks. The hook's pod reads the facts from ConfigMaps into its variables instead
//! (`deploy/helm/templates/shrink.yaml`). Unlike flags, variables do not fail an image that is older than the
//! chart.

use std::fmt::Display;

use anyhow::anyhow;
use kelson_shared::config::urls::Url;

/// The chart's variables. Outside the hook, none is set.
pub(super) struct Release {
    /// The peer URLs of the deployed pods, whether or not they run.
    peer_urls: Vec<Url>,
    /// The peer URLs of the deployed pods whose volumes have never been mounted.
    unused_peer_urls: Vec<Url>,
    /// The metrics URL of every pod that there can be, in the order of their ordinals.
    probe_urls: Vec<Url>,
    /// A digest of the deployed pod template; empty if it is unknown.
    deployed_template: String,
    /// A digest of the pod template that is about to be rolled out; empty if no pod is replaced.
    target_template: String,
    /// The revision of the last restore; 0 if there was none.
    restored_revision: u64,
    /// The `restore.revision` that is about to be deployed; 0 if it is empty.
    target_revision: u64,
}

impl Release {
    pub(super) fn from_environment() -> anyhow::Result<Self> {
        Ok(Self {
            unused_peer_urls: variable("KELSON_UNUSED_PEER_URLS", Url::parse_list)?,
            probe_urls: variable("KELSON_PROBE_URLS", |text| {
                text.split(',').map(Url::parse).collect::<Result<_, _>>()
            })?,
            deployed_template: variable("KELSON_DEPLOYED_TEMPLATE", str::parse)?,
            target_template: variable("KELSON_TARGET_TEMPLATE", str::parse)?,
            peer_urls: variable("KELSON_DEPLOYED_PEER_URLS", Url::parse_list)?,
            restored_revision: variable("KELSON_RESTORED_REVISION", str::parse)?,
            target_revision: variable("KELSON_TARGET_REVISION", str::parse)?,
        })
    }

    /// Fails if the release is about to return to the volumes from before a restore, which are outdated or
    /// deleted.
    pub(super) fn check_restore(&self) -> anyhow::Result<()> {
        if self.target_revision >= self.restored_revision {
            return Ok(());
        }
        Err(anyhow!(
            "this release was restored: keep restore.revision={}. To abandon that data, first delete the \
             ConfigMap whose name ends with -restored",
            self.restored_revision
        ))
    }

    /// Whether `url` is that of a deployed pod that may have run. A pod that is not running has no DNS
    /// record, but may be a member.
    pub(super) fn may_have_data(&self, url: &Url) -> bool {
        self.peer_urls.contains(url) && !self.unused_peer_urls.contains(url)
    }

    /// Returns the metrics URL of every pod that there can be, in the order of their ordinals.
    pub(super) fn probe_urls(&self) -> &[Url] {
        &self.probe_urls
    }

    /// Returns the metrics URLs of the pods that are about to be replaced, which are all but those at
    /// `surplus`; `None` if their template stays the same.
    pub(super) fn rolling_update(&self, surplus: &[Url]) -> Option<Vec<Url>> {
        let stays = |url: &&Url| surplus.iter().all(|other| other.host() != url.host());
        (!self.target_template.is_empty() && self.target_template != self.deployed_template)
            .then(|| self.probe_urls.iter().filter(stays).cloned().collect())
    }
}

/// Parses the variable `name`; the default if it is unset or empty.
fn variable<T: Default, E: Display>(name: &str, parse: impl Fn(&str) -> Result<T, E>) -> anyhow::Result<T> {
    match std::env::var_os(name).filter(|text| !text.is_empty()) {
        Some(text) => parse(&text.to_string_lossy()).map_err(|cause| anyhow!("invalid {name}: {cause}")),
        None => Ok(T::default()),
    }
}
