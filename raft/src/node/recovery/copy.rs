//! Recognizes a data directory that was restored from a copy, and moves its member to an unused term.
//! `amnesia/restore.rs` explains why.

use kelson_storage::command::{Command, codec};
use kelson_storage::error::Fault;
use kelson_storage::feature_level::FeatureLevel;
use kelson_storage::mutant;
use kelson_storage::revision::{checked_recovery_revision, clock_revision};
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
    // Mutant: a restored member continues in the terms of its copy.
    if opened.term(config)? == 0
        || stopped::has_records(&environment.disk, &config.data_dir)?
        || mutant!("restore-reuses-terms")
    {
        return Ok(());
    }
    // No process has run on this directory, so it comes from a restored snapshot or an adoption.
    let is_imported = opened.recovered.incarnation == 0;
    if (is_imported && is_adopted) || (!is_imported && !is_beyond_level_1(opened, config)?) {
        return Ok(());
    }
    let term = term_for_clients(opened, environment, config)?;
    // A restored snapshot can reuse the ids of a member that still has its old data, unless it has only one.
    if is_imported && opened.voters(config)? <= 1 {
        opened.save_vote(&Vote::new(term, config.id));
    } else {
        let vote = opened.vote(config)?.map(|vote| vote.leader_id);
        opened.term_before_restore =
            vote.filter(|vote| vote.voted_for != restore::NO_CANDIDATE).map(|vote| vote.term);
        let term = restore::term_after(term, environment.executor.random());
        tracing::warn!(
            term,
            "the data directory was restored; continuing in a term that no other copy has used"
        );
        opened.save_vote(&Vote::new(term, restore::NO_CANDIDATE));
    }
    opened.wal.flush(true)
}

/// Returns a term above all that the clients of a restored member have seen. It blocks.
pub(super) fn term_for_clients(
    opened: &Opened,
    environment: &Environment,
    config: &NodeConfig,
) -> Result<u64, Fault> {
    let (own, is_raised) = (opened.store.reader().revision(), opened.end_before_raise.is_some());
    // Members have the same revision after a raise, and if they were restored from one snapshot.
    let mut revision = (is_raised || opened.recovered.incarnation == 0).then_some(own);
    // The only voter has no peer to agree with. So it can follow the clock even if its revision does not.
    let membership = opened.newest_membership(config)?;
    if !is_raised && membership.is_some_and(|membership| membership.voter_ids().eq([config.id])) {
        let now = environment.executor.unix_micros();
        revision = revision.max(checked_recovery_revision(now, own).map(|_| clock_revision(now, own)).ok());
    }
    Ok(restore::term_after_recovery(opened.term(config)?, revision))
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
