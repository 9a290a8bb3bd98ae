//! Checks the advice of `kelson doctor` after an operator's slip: following it must not harm the members that
//! serve.

use std::process::Command;
use std::time::Duration;

use kelson_jepsen::process::cluster::Cluster;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::procedures::drill::{ALL, KELSON};

/// Time in which the members' reports must have caught up with the slip. Their links are reported a few
/// seconds late.
const SETTLE_MAX: Duration = Duration::from_secs(20);

/// The checks whose remedy is to stop, replace or force a member.
const DRASTIC: [&str; 5] = ["cluster_id", "no_leader", "other_history", "split", "unreachable"];

/// Runs the doctor on all endpoints until none of its remedies aims at a member that serves. Without a quorum
/// it requires nothing.
pub async fn assert_spares_the_quorum(cluster: &Cluster) {
    let deadline = Instant::now() + SETTLE_MAX;
    loop {
        let serving = serving_ids(cluster).await;
        let harmful: Vec<Value> =
            findings(cluster).await.into_iter().filter(|found| harms(found, &serving)).collect();
        if serving.is_empty() || harmful.is_empty() {
            return;
        }
        assert!(Instant::now() < deadline, "{serving:?} serve, and the doctor says {harmful:#?}");
        sleep(Duration::from_millis(500)).await;
    }
}

fn harms(finding: &Value, serving: &[String]) -> bool {
    let is_drastic = DRASTIC.iter().any(|check| finding["check"] == *check);
    let aims_at_quorum =
        finding["member_id"].as_str().is_none_or(|id| serving.iter().any(|serving| serving == id));
    let remedy = finding["remedy"].as_str().unwrap_or_default();
    (is_drastic && aims_at_quorum)
        || remedy.contains("lost-quorum.md")
        || remedy.contains("--force-new-cluster")
}

/// Returns the ids of the members that serve a linearizable read, as the doctor prints them.
async fn serving_ids(cluster: &Cluster) -> Vec<String> {
    let mut ids = Vec::new();
    for member in ALL {
        let read = async {
            let channel = kelson_jepsen::process::client::connect(cluster.endpoint(member)).await?;
            let request = kelson_proto::etcdserverpb::RangeRequest { key: "k".into(), ..Default::default() };
            let response = kelson_proto::etcdserverpb::kv_client::KvClient::new(channel).range(request).await;
            response.ok()?.into_inner().header
        };
        let header = timeout(Duration::from_millis(500), read).await.ok().flatten();
        ids.extend(header.map(|header| format!("{:x}", header.member_id)));
    }
    ids
}

async fn findings(cluster: &Cluster) -> Vec<Value> {
    let mut doctor = Command::new(&*KELSON);
    doctor.args([
        "doctor",
        "-w",
        "json",
        "--endpoints",
        &ALL.map(|member| cluster.endpoint(member).to_string()).join(","),
    ]);
    let output = tokio::task::spawn_blocking(move || doctor.output()).await;
    let diagnosis: Value =
        serde_json::from_slice(&output.expect("no panic").expect("it starts").stdout).expect("JSON");
    diagnosis["findings"].as_array().expect("a list").clone()
}
