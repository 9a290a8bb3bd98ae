//! `docs/monitoring.md`: `kelson doctor` against running members.

use super::*;

/// Returns the exit code, the number of checked members, and the findings as `severity check`. A busy
/// machine's disk and links are left out.
async fn diagnose(ports: Ports) -> (Option<i32>, usize, Vec<String>) {
    let endpoint = format!("127.0.0.1:{}", ports.client);
    let ended = run(&["doctor", "-w", "json"], &[("ETCDCTL_ENDPOINTS", &endpoint)]).await;
    let diagnosis: Value = serde_json::from_str(&ended.stdout).expect(&ended.stderr);
    let label = |finding: &Value| {
        assert_ne!(finding["remedy"], "", "{finding}");
        format!("{} {}", finding["severity"], finding["check"]).replace('"', "")
    };
    let findings = diagnosis["findings"].as_array().expect("a list").iter().map(label);
    let findings = findings.filter(|label| {
        !["advice disk_latency", "advice slow_link", "advice full_disk", "advice small_volume"]
            .contains(&&**label)
    });
    (ended.code, diagnosis["checked"].as_array().expect("a list").len(), findings.collect())
}

#[tokio::test]
async fn one_endpoint_leads_to_every_member_and_only_a_fault_fails() {
    let ports = [(); 3].map(|()| Ports::free());
    let cluster = Cluster::start_with(ports, ports.map(|ports| ports.peer), |at, flags| {
        flags.extend((at == 1).then(|| format!("--listen-client-urls=http://0.0.0.0:{}", ports[1].client)));
    })
    .await;
    let becomes = async |code, checked, findings: &[&str]| {
        eventually(&findings.join(", "), async || {
            let found = diagnose(ports[0]).await;
            (found.0, found.1) == (Some(code), checked) && found.2 == findings
        })
        .await;
    };
    becomes(0, 3, &["advice open_port", "advice backup_age"]).await;
    let [first, second, third] = cluster.daemons;
    drop(third);
    becomes(1, 2, &["fault unreachable", "advice quorum_at_risk", "advice open_port", "advice backup_age"])
        .await;
    let text = run(&["doctor", &format!("--endpoints=127.0.0.1:{}", ports[0].client)], &[]).await.stdout;
    assert!(
        text.contains("FAULT   Member m2 is unreachable: ") && text.contains("Checked m0, m1."),
        "{text}"
    );
    drop(second);
    becomes(1, 1, &["fault no_leader", "fault unreachable", "fault unreachable", "advice backup_age"]).await;
    drop(first);
    becomes(1, 0, &["fault endpoint"]).await;
}
