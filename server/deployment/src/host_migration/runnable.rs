//! Checks that apply under both systemd and the kubelet: whether a server can be installed and would start.

use std::path::Path;

use kelson_shared::config::flags::releases::Release;

use super::invocation::ServerInvocation;
use super::paths;
use super::protocol::Findings;

/// Checks that root can create files in each of `directories`, which need not exist yet.
pub(super) fn check_writable(directories: &[&str], findings: &mut Findings) {
    for directory in directories {
        let existing = paths::existing_ancestor(Path::new(directory));
        if let Err(error) = rustix::fs::access(existing, rustix::fs::Access::WRITE_OK) {
            findings.problem(format!(
                "cannot write to {directory}: {error}. The migration installs files there."
            ));
        }
    }
}

/// Checks that etcd's `release` accepts `settings`. `remedy` says where to change them.
pub(super) fn check_settings(
    settings: &ServerInvocation,
    release: Release,
    remedy: &str,
    findings: &mut Findings,
) {
    let review = release.review(&settings.flags, &settings.variables);
    if !review.refusals.is_empty() {
        findings.problem(format!("etcd {release} would not start: {}. {remedy}", review.refusals.join("; ")));
    }
    if !review.ignored_variables.is_empty() {
        findings.warnings.push(format!("etcd {release} ignores {}.", review.ignored_variables.join(", ")));
    }
}
