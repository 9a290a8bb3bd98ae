//! Maintenance.Downgrade. Its only target is etcd's previous version, which stands for the previous release
//! of Kelson.
//!
//! Enabling it replicates a marker as the cluster version, which holds the feature level where that release
//! supports it. Clients see the target in place of the marker. The job stays until it is cancelled.
//!
//! CANCEL fails without a quorum, where etcd reports success.

use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::downgrade_request::DowngradeAction;
use kelson_shared::base::version::STORAGE_VERSION;
use kelson_shared::rpc::errors::{ClientError, Code};
use kelson_storage::command::Command;
use kelson_storage::feature_level::{CLUSTER_VERSION, DOWNGRADE_MARKER};
use kelson_storage::store::StoreReader;

use super::Call;

/// The one target that etcd's rule allows for API version 3.7.
const TARGET_VERSION: &str = "3.6.0";

/// Validates, enables or cancels a downgrade. The response names the cluster version before the call.
pub(crate) async fn downgrade(
    call: &Call,
    request: pb::DowngradeRequest,
) -> Result<pb::DowngradeResponse, ClientError> {
    let unknown = |_| ClientError::other(Code::Unknown, "etcdserver: unknown method");
    let action = DowngradeAction::try_from(request.action).map_err(unknown)?;
    let target = match action {
        DowngradeAction::Cancel => None,
        _ => Some(major_minor(&request.version).ok_or(ClientError::WrongDowngradeVersionFormat)?),
    };
    call.read_barrier().await?;
    let version = cluster_version(call.reader());
    let (major, minor) =
        version.as_deref().and_then(major_minor).ok_or(ClientError::ClusterVersionUnavailable)?;
    let is_enabled = call.reader().downgrade_target().is_some();
    if let Some(target) = target {
        if Some(target) != minor.checked_sub(1).map(|minor| (major, minor)) {
            return Err(ClientError::InvalidDowngradeTargetVersion);
        }
        if is_enabled {
            return Err(ClientError::DowngradeInProcess);
        }
    }
    let next = match action {
        DowngradeAction::Enable => Some(DOWNGRADE_MARKER),
        DowngradeAction::Cancel if is_enabled => Some(CLUSTER_VERSION),
        _ => None,
    };
    if let Some(version) = next.map(str::to_owned) {
        call.propose(Command::ClusterVersion { version }).await?;
    }
    Ok(pb::DowngradeResponse { header: Some(call.header_now()), version: format!("{major}.{minor}") })
}

/// Returns the target of the job, if one is enabled.
pub(crate) fn target_version(store: &StoreReader) -> Option<&'static str> {
    store.downgrade_target().map(|_| TARGET_VERSION)
}

/// Returns Status's description of the downgrade job.
pub(super) fn info(store: &StoreReader) -> pb::DowngradeInfo {
    let target = target_version(store);
    pb::DowngradeInfo { enabled: target.is_some(), target_version: target.unwrap_or_default().to_owned() }
}

/// Returns the cluster version that clients see; `None` until it is decided.
pub(crate) fn cluster_version(store: &StoreReader) -> Option<String> {
    let target = target_version(store).map(str::to_owned);
    target.or_else(|| store.cluster_version())
}

/// Returns the storage version for Status and `/version`: the target of the job once the previous release can
/// open this member's files. etcd's procedure waits for that before it replaces a binary.
pub(crate) fn storage_version(store: &StoreReader) -> &'static str {
    match store.suits_previous_release() {
        true => TARGET_VERSION,
        false => STORAGE_VERSION,
    }
}

/// Parses `major.minor` or `major.minor.patch`.
fn major_minor(version: &str) -> Option<(u64, u64)> {
    let numbers: Vec<u64> = version.splitn(4, '.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    match numbers[..] {
        [major, minor] | [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}
