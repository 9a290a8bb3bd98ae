//! Recognizes a data directory that was restored from a copy, and moves its member to an unused term.
//! `amnesia/restore.rs` explains why.

use kelson_storage::command::{Command, codec};
use kelson_storage::error::Fault;
use kelson_storage::feature_level::FeatureLevel;
use kelson_storage::mutant;
use openraft::EntryPayload;

use super::Opened;
use crate::amnesia::{restore, stopped};
use crate::config::NodeConfig;
use crate::environment::Environment;
use crate::type_config::Vote;

/// Moves the member to an unused term if its directory has been used but has no file `member/incarnations`,
/// which is how a restored directory is recognized. It blocks.
///
/// `is_adopted` is whether the data was converted from the directory of a running etcd cluster, whose terms
/// simply continue.
pub(crate) fn begin_restore(
    opened: &mut Opened,
    environment: &Environment,
    config: &NodeConfig,
    is_adopted: bool,
) -> Result<(), Fault> {
    let term = opened.term(config)?;
    // Mutant: a restored member continues in the terms of its copy.
    if term == 0
        || stopped::has_records(&environment.disk, &config.data_dir)?
        || mutant!("restore-reuses-terms")
    {
        return Ok(());
    }
    let is_restored = match opened.recovered.incarnation {
        // No process has run on this directory, so it comes from a restored snapshot. Such a restore can
        // reuse the ids of a member that still has its old data.
        0 => !is_adopted && opened.voters(config)? > 1,
        _ => is_beyond_level_1(opened, config)?,
    };
    if is_restored {
        let vote = opened.vote(config)?.map(|vote| vote.leader_id);
        opened.term_before_restore =
            vote.filter(|vote| vote.voted_for != restore::NO_CANDIDATE).map(|vote| vote.term);
        let term = restore::term_after(term, environment.executor.random());
        tracing::warn!(
            term,
            "the data directory was restored; continuing in a term that no other copy has used"
        );
        opened.save_vote(&Vote::new(term, restore::NO_CANDIDATE));
        opened.wal.flush(true)?;
    }
    Ok(())
}

/// Whether the cluster has left feature level 1. At that level the records may be missing because the
/// directory is from release 0.1.0, which writes none.
fn is_beyond_level_1(opened: &Opened, config: &NodeConfig) -> Result<bool, Fault> {
    let mut level = opened.store.reader().feature_level();
    opened.scan_unapplied(config, opened.recovered.last, |_, payload| {
        if let EntryPayload::Normal(batch) = payload {
            for proposal in codec::decode_batch(&batch.proposals()).flatten() {
                if let Command::SetFeatureLevel { level: set } = proposal.command {
                    level = set;
                }
            }
        }
        true
    })?;
    Ok(level > FeatureLevel::One)
}
