//! `cargo xtask long --list` is where a reader finds every suite that CI does not run.

use std::process::Command;

#[test]
fn the_list_names_every_suite_that_is_a_program_of_its_own() {
    let output = Command::new(env!("CARGO_BIN_EXE_xtask"))
        .args(["long", "--list"])
        .output()
        .expect("xtask starts");
    assert!(output.status.success(), "{output:?}");
    let list = String::from_utf8_lossy(&output.stdout);
    for suite in [
        ".ci/check-macos",
        ".ci/check-release-code",
        "examples/embed/Cargo.toml",
        "e2e/outages/suite.py",
        "e2e/clients/python_clients.py",
        "e2e/guest/procedures.py",
        "e2e/helm/procedures.py",
        "e2e/kubernetes/first-light.sh",
        "e2e/kubernetes/informers.sh",
        "e2e/kubernetes/inspect.sh",
        "e2e/kubernetes/kubeadm.sh",
        "e2e/kubernetes/namesakes.sh",
        "e2e/kubernetes/put-back.sh",
        "e2e/kubernetes/quotas.sh",
        "e2e/kubernetes/undo.sh",
        "e2e/monitoring/dashboard.py",
        "e2e/monitoring/mixin.sh",
    ] {
        assert!(list.contains(suite), "{suite} is not in:\n{list}");
        assert!(std::path::Path::new("..").join(suite).exists(), "{suite}");
    }
}
