//! Maintenance.Downgrade, which lowers the feature level. etcd's target 3.6 stands for level 1 and release
//! 0.1.0, and the targets 0.2 and 0.3 for levels 2 and 3 and their releases.
//!
//! Enabling it only replicates a cluster version that marks the target. The leader then lowers the level, and
//! each member reports when the older release can open its files. The job stays until it is cancelled,
//! because that release cannot end it.

use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::downgrade_request::DowngradeAction;
use kelson_raft::node::Node;
use kelson_storage::command::Command;
use kelson_storage::feature_level::{
    DOWNGRADE_VERSION, DOWNGRADE_VERSION_OF_LEVEL_2, DOWNGRADE_VERSION_OF_LEVEL_3, FeatureLevel,
};

use super::ServiceContext;
use crate::base::blocking::spawn_blocking;
use crate::base::version::{CLUSTER_VERSION, STORAGE_VERSION};
use crate::rpc::errors::{ClientError, Code};

/// Validates, enables or cancels a downgrade. The response names the cluster version before the call.
pub async fn downgrade(
    context: &ServiceContext,
    request: pb::DowngradeRequest,
) -> Result<pb::DowngradeResponse, ClientError> {
    let unknown = |_| ClientError::other(Code::Unknown, "etcdserver: unknown method");
    let action = DowngradeAction::try_from(request.action).map_err(unknown)?;
    let target = match action {
        DowngradeAction::Cancel => None,
        _ => Some(major_minor(&request.version).ok_or(ClientError::WrongDowngradeVersionFormat)?),
    };
    context.read_barrier().await?;
    let version = context.reader().cluster_version();
    let (major, minor) = version
        .as_deref()
        .and_then(major_minor)
        .ok_or(ClientError::ClusterVersionUnavailable)?;
    let is_enabled = context.reader().downgrade_target().is_some();
    let mut marker = None;
    if let Some(target) = target {
        let names = |level: FeatureLevel| Some(target) == major_minor(level.target_version());
        let (level, version) = if names(FeatureLevel::Three) {
            (FeatureLevel::Three, DOWNGRADE_VERSION_OF_LEVEL_3)
        } else if names(FeatureLevel::Two) {
            (FeatureLevel::Two, DOWNGRADE_VERSION_OF_LEVEL_2)
        } else if Some(target) == minor.checked_sub(1).map(|minor| (major, minor)) {
            (FeatureLevel::One, DOWNGRADE_VERSION)
        } else {
            return Err(ClientError::InvalidDowngradeTargetVersion);
        };
        if is_enabled {
            return Err(ClientError::DowngradeInProcess);
        }
        if level < FeatureLevel::Three {
            check_storage(context).await?;
        }
        if level < FeatureLevel::Two {
            check_state(context)?;
        }
        marker = Some(version);
    }
    let next = match action {
        DowngradeAction::Enable => marker,
        DowngradeAction::Cancel if is_enabled => Some(CLUSTER_VERSION),
        _ => None,
    };
    if let Some(version) = next.map(str::to_owned) {
        context.propose(Command::ClusterVersion { version }).await?;
    }
    Ok(pb::DowngradeResponse {
        header: Some(context.header_now()),
        version: format!("{major}.{minor}"),
    })
}

/// Returns Status's description of the downgrade job.
pub(super) fn info(context: &ServiceContext) -> pb::DowngradeInfo {
    let target = context.reader().downgrade_target();
    pb::DowngradeInfo {
        enabled: target.is_some(),
        target_version: target.map_or("", FeatureLevel::target_version).to_owned(),
    }
}

/// Returns the storage version for Status and `/version`: the target of the job once the older release can
/// open the files of `node`. etcd's procedure waits for that before it replaces a binary.
pub(crate) fn storage_version(node: &Node) -> &'static str {
    let is_reached =
        |target: &FeatureLevel| node.reader().feature_level() == *target && node.is_ready_to_downgrade();
    let reached = node.reader().downgrade_target().filter(is_reached);
    reached.map_or(STORAGE_VERSION, FeatureLevel::target_version)
}

fn refusal(why: String) -> ClientError {
    ClientError::other(
        Code::FailedPrecondition,
        format!("etcdserver: cannot downgrade: {why}"),
    )
}

/// Refuses a downgrade if this member cannot convert its files. The others log that when they try.
async fn check_storage(context: &ServiceContext) -> Result<(), ClientError> {
    if context.node.storage_status().key.is_some() {
        return Err(refusal(
            "older releases have no encryption at rest; turn it off on every member first".to_owned(),
        ));
    }
    let tables = context.reader().tables();
    if tables.encoding_state().is_plain {
        return Ok(());
    }
    let checked = spawn_blocking(move || tables.check_room_to_decompress()).await;
    checked
        .map_err(|error| refusal(error.to_string()))?
        .map_err(|fault| refusal(fault.to_string()))
}

/// Refuses a downgrade to level 1 while the state needs level 2.
fn check_state(context: &ServiceContext) -> Result<(), ClientError> {
    if context.reader().has_bump_row() {
        return Err(refusal(
            "the data was restored with a revision bump, which Kelson 0.1.0 cannot read".to_owned(),
        ));
    }
    if !context.reader().auth().is_empty() {
        return Err(refusal(
            "Kelson 0.1.0 has no auth; disable it, and delete all users and roles".to_owned(),
        ));
    }
    match context.node.joining_voters().first() {
        Some(id) => Err(refusal(format!(
            "member {id:x} has not caught up yet; start it, or run `kelson member remove {id:x}`"
        ))),
        None => Ok(()),
    }
}

/// Parses `major.minor` or `major.minor.patch`.
fn major_minor(version: &str) -> Option<(u64, u64)> {
    let numbers: Vec<u64> = version
        .splitn(4, '.')
        .map(|part| part.parse().ok())
        .collect::<Option<_>>()?;
    match numbers[..] {
        [major, minor] | [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}
