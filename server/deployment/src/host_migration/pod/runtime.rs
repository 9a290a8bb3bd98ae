//! Calls to the node's container runtime, through `crictl`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use serde_json::Value;
use time::OffsetDateTime;

use super::kubelet;
use super::manifest::{Manifest, PodName};
use crate::host_migration::system::run;

/// Returns the list `field` in the JSON output of `crictl WORDS`. Empty output counts as an empty list.
fn list(words: &[&str], field: &str) -> anyhow::Result<Vec<Value>> {
    let output = run("crictl", &[words, &["--output", "json"]].concat())?;
    if output.is_empty() {
        return Ok(Vec::new());
    }
    let mut response: Value = serde_json::from_str(&output).context("cannot read the output of crictl")?;
    Ok(response.get_mut(field).and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default())
}

/// The node's pod sandboxes that are in one state.
pub(super) struct Sandboxes {
    all: Vec<Value>,
    /// The static pods of the node.
    static_pods: Vec<PodName>,
}

impl Sandboxes {
    /// Lists the sandboxes that the runtime has not stopped. The kubelet can start a container only in those.
    pub(super) fn list() -> anyhow::Result<Self> {
        Self::in_state("ready")
    }

    /// Lists the stopped sandboxes, which stay until the kubelet's next garbage collection.
    pub(super) fn stopped() -> anyhow::Result<Self> {
        Self::in_state("notready")
    }

    fn in_state(state: &str) -> anyhow::Result<Self> {
        let manifests = Manifest::all_installed();
        Ok(Self {
            all: list(&["pods", "--state", state], "items")?,
            static_pods: manifests.iter().map(|(_, manifest)| manifest.pod_name()).collect(),
        })
    }

    /// Returns the ids of the sandboxes of the static pod `pod`.
    ///
    /// A sandbox is called `NAME-NODE`, and the node's name is not known here. So `etcd-events-node1` belongs
    /// to `etcd` unless the node has a static pod `etcd-events`. Pods from the API server never match, which
    /// excludes those of hosted control planes.
    pub(super) fn of(&self, pod: &PodName) -> Vec<&str> {
        let could_be = |sandbox: &Value, pod: &PodName| {
            let name = sandbox["metadata"]["name"].as_str().unwrap_or_default();
            sandbox["metadata"]["namespace"] == *pod.namespace && name.starts_with(&format!("{}-", pod.name))
        };
        let is_own = |sandbox: &&Value| {
            let is_better_match =
                |other: &PodName| other.name.len() > pod.name.len() && could_be(sandbox, other);
            sandbox["annotations"]["kubernetes.io/config.source"] == "file"
                && could_be(sandbox, pod)
                && !self.static_pods.iter().any(is_better_match)
        };
        self.all.iter().filter(is_own).filter_map(|sandbox| sandbox["id"].as_str()).collect()
    }

    /// Whether the newest container of `pod` has exited or has failed to start, or none has started within
    /// `limit` although the kubelet has tried or is idle. A sandbox from before `replaced_at` does not count.
    pub(super) fn has_failed(&self, pod: &PodName, limit: Duration, replaced_at: Option<SystemTime>) -> bool {
        let created_at = |id: &str| {
            let sandbox = self.all.iter().find(|sandbox| sandbox["id"] == id)?;
            let nanoseconds = sandbox["createdAt"].as_str()?.parse().ok()?;
            Some(UNIX_EPOCH + Duration::from_nanos(nanoseconds))
        };
        let mut sandboxes = self.of(pod).into_iter().filter(|id| created_at(id) >= replaced_at);
        sandboxes.any(|id| match newest_container(id) {
            Ok(Some(state)) if state != CREATED => state == "CONTAINER_EXITED",
            Ok(_) => {
                created_at(id).is_some_and(|time| OffsetDateTime::now_utc() >= time + limit)
                    && (kubelet::last_error(created_at(id)).is_some() || !kubelet::is_at_work())
                    // The container may have started during that look.
                    && self.lacks_container(pod)
            }
            Err(_) => false,
        })
    }

    /// Whether `pod` has a sandbox in which no container has started.
    pub(super) fn lacks_container(&self, pod: &PodName) -> bool {
        let is_empty =
            |id| newest_container(id).is_ok_and(|state| state.is_none_or(|state| state == CREATED));
        self.of(pod).into_iter().any(is_empty)
    }
}

const CREATED: &str = "CONTAINER_CREATED";

/// Whether `crictl` lists its runtime's pods, and `pod` is not among them.
pub(super) fn lacks(pod: &PodName) -> bool {
    let has_list = run("crictl", &["pods", "--output", "json"]).is_ok_and(|output| !output.is_empty());
    has_list && Sandboxes::list().is_ok_and(|sandboxes| sandboxes.of(pod).is_empty())
}

/// Kills the running containers of `sandbox`.
pub(super) fn kill_containers(sandbox: &str) -> anyhow::Result<()> {
    for container in run("crictl", &["ps", "--quiet", "--pod", sandbox])?.lines() {
        run("crictl", &["stop", "--timeout", "0", container])?;
    }
    Ok(())
}

/// Stops `sandbox` and its containers.
pub(super) fn stop(sandbox: &str) -> anyhow::Result<()> {
    run("crictl", &["stopp", sandbox]).map(drop)
}

/// Removes a stopped `sandbox` with its containers. `crictl` refuses to remove one that is running.
pub(super) fn remove(sandbox: &str) -> anyhow::Result<()> {
    run("crictl", &["rmp", sandbox]).map(drop)
}

/// Returns the state of the newest container of `sandbox`, if it has one.
fn newest_container(sandbox: &str) -> anyhow::Result<Option<String>> {
    let containers = list(&["ps", "--all", "--pod", sandbox], "containers")?;
    let newest = containers.iter().max_by_key(|container| container["metadata"]["attempt"].as_u64());
    Ok(newest.and_then(|container| Some(container["state"].as_str()?.to_owned())))
}

/// Pulls `image`. Unless `is_forced`, an image that the node already has is enough, because a node without a
/// registry can import images.
pub(super) fn pull(image: &str, is_forced: bool) -> anyhow::Result<()> {
    if is_forced || run("crictl", &["inspecti", image]).is_err() {
        run("crictl", &["pull", image]).with_context(|| format!("cannot pull {image}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_sandboxes_of_the_static_pod_match() {
        let sandbox = |id: &str, namespace: &str, name: &str, source: &str| {
            json!({
                "id": id,
                "metadata": {"namespace": namespace, "name": name},
                "annotations": {"kubernetes.io/config.source": source},
            })
        };
        let pod = |name: &str| PodName { namespace: "kube-system".to_owned(), name: name.to_owned() };
        let sandboxes = Sandboxes {
            all: vec![
                sandbox("own", "kube-system", "etcd-node-1", "file"),
                sandbox("events", "kube-system", "etcd-events-node-1", "file"),
                sandbox("hosted", "kube-system", "etcd-0", "api"),
                sandbox("tenant", "tenant", "etcd-node-1", "file"),
            ],
            static_pods: vec![pod("etcd-events")],
        };
        assert_eq!(sandboxes.of(&pod("etcd")), ["own"]);
    }
}
