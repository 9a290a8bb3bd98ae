//! Warnings about the member's volumes, for the log, the status page and the doctor, and the refusal of
//! writes after its files have vanished.

use kelson_shared::rpc::errors::{ClientError, Code};
use kelson_shared::status::problem_kind::{INODES_MIN, ProblemKind};
use kelson_storage::disk::DiskSpace;

use super::Member;

const MIB: u64 = 1 << 20;

/// One thing that is wrong with a volume.
pub(crate) struct Warning {
    /// The kind of the problem in the status report.
    pub(crate) kind: ProblemKind,
    pub(crate) symptom: String,
}

/// Returns what is wrong with the `volumes` of the database and of the log.
///
/// The smallest volume holds two databases, as during a rewrite or the receipt of a snapshot, and the log.
/// `deploy/helm/templates/_volume.tpl` has the same formula.
pub(crate) fn warnings(volumes: [Option<DiskSpace>; 2], quota_bytes: Option<u64>) -> Vec<Warning> {
    let mut warnings = Vec::new();
    if let ([Some(data), log], Some(quota)) = (volumes, quota_bytes) {
        let has_log = log.is_some_and(|log| log.device == data.device);
        let log_bytes = if has_log { quota.clamp(64 * MIB, 512 * MIB) } else { 0 };
        let needed = quota.saturating_mul(2).saturating_add(log_bytes);
        // A file system keeps up to a tenth of its device for itself.
        if data.total_bytes < needed / 10 * 9 {
            let [size, quota, needed] = [data.total_bytes, quota, needed].map(|bytes| bytes.div_ceil(MIB));
            warnings.push(Warning {
                kind: ProblemKind::SmallVolume,
                symptom: format!("The data volume has {size} MiB, but a quota of {quota} MiB needs {needed} MiB of disk space."),
            });
        }
    }
    let inodes = volumes
        .into_iter()
        .zip(["data", "log"])
        .filter_map(|(volume, name)| Some((volume?.free_inodes?, name)));
    if let Some((free, name)) = inodes.min().filter(|(free, _)| *free < INODES_MIN) {
        warnings.push(Warning {
            kind: ProblemKind::FewInodes,
            symptom: format!(
                "The {name} volume has {free} free inodes, and the member stops when it cannot create a file."
            ),
        });
    }
    warnings
}

/// Refuses a write while a file of the member is missing. The member would not log it, so the client would
/// only time out.
pub(super) fn check_files(member: &Member) -> Result<(), ClientError> {
    match member.node.missing_file() {
        Some(_) => Err(ClientError::other(
            Code::Unavailable,
            "etcdserver: the member's data files were deleted, moved or replaced",
        )),
        None => Ok(()),
    }
}

/// Logs the present warnings whose kinds are not in `logged`, and leaves the present kinds there.
pub(super) fn log_new_warnings(member: &Member, logged: &mut Vec<ProblemKind>) {
    let warnings = warnings(member.node.volumes(), member.limits.quota_bytes());
    for Warning { kind, symptom } in warnings.iter().filter(|warning| !logged.contains(&warning.kind)) {
        let remedy = kind.remedy();
        tracing::warn!(symptom, remedy, "a volume may run out of space");
    }
    *logged = warnings.iter().map(|warning| warning.kind).collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_reported_if_it_is_too_small_for_the_quota_or_lacks_inodes() {
        for (size_mib, quota_mib, log_device, log_inodes, expected) in [
            (1024, Some(2048), None, None, "small_volume"),
            (4096, Some(2048), None, None, "small_volume"),
            (4096, Some(2048), Some(2), None, ""),
            (4400, Some(2048), None, None, ""),
            (200, Some(64), None, Some(100), ""),
            (200, None, Some(2), Some(99), "few_inodes"),
        ] {
            let [data, mut log] = [DiskSpace::new(0, size_mib * MIB); 2];
            (log.device, log.free_inodes) = (log_device, log_inodes);
            let found = warnings([Some(data), Some(log)], quota_mib.map(|mib| mib * MIB));
            let kinds: String = found.iter().map(|warning| warning.kind.name()).collect();
            assert_eq!(kinds, expected, "{size_mib} {quota_mib:?}");
        }
    }
}
