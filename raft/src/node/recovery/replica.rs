//! Refuses `--replica` on a cluster's only voter.
//!
//! An operator who has forced a replica by mistake expects its usual flags to undo that. But its log has
//! removed the real voters, which would learn of that at their first connection, and exit. So the start ends
//! before the member accepts or dials a peer.

use kelson_storage::error::Fault;

use super::{Opened, unusable};
use crate::config::NodeConfig;

/// Fails if this member is the only voter of the newest membership in its data. It changes nothing, and
/// blocks.
pub(super) fn refuse_only_voter(opened: &Opened, config: &NodeConfig) -> Result<(), Fault> {
    let newest = opened.newest_membership(config)?;
    if !newest.is_some_and(|membership| membership.voter_ids().eq([config.id])) {
        return Ok(());
    }
    let what = format!(
        "cannot start with --replica: this member is the only voter of its cluster, as after --force-new-cluster or a restore. \
         The data is unchanged. If the former voters still run, do not start it on this data, which would stop them: move the \
         data directory aside, run `kelson member remove {:x}` and `kelson member add NAME --learner --peer-urls=URLS` against \
         them, and start it empty. If they are lost for good, remove --replica",
        config.id
    );
    Err(unusable(&config.data_dir, what))
}
