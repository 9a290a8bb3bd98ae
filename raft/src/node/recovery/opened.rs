//! [`Opened`]: the WAL and the store between their recovery and the start of consensus.

use std::io;

use kelson_storage::error::Fault;
use kelson_storage::limits::UNWRITTEN_BYTES_MAX;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::{HistoryCopy, Store};
use kelson_storage::wal::{Recovered, Wal, WalEntry};
use openraft::EntryPayload;

use super::history_copy::Unfinished;
use crate::codec::{decode_membership, decode_vote, encode_vote, entry_of};
use crate::config::NodeConfig;
use crate::state_machine::apply_entry;
use crate::type_config::{Membership, Payload, Vote, log_id};

/// Size of one read of the log, in bytes.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// The opened WAL and store of a data directory.
pub(crate) struct Opened {
    pub(crate) wal: Wal,
    pub(crate) recovered: Recovered,
    pub(crate) store: Store,
    pub(super) is_new: bool,
    /// The term of the vote that this start has replaced by a restore's.
    pub(crate) term_before_restore: Option<u64>,
    /// Where the log of a restored copy ended, if its revision was raised and it has no entry since.
    pub(crate) end_before_raise: Option<LogPosition>,
    /// The copies from before a raise that the running member must complete.
    pub(crate) history_copies: Vec<(Unfinished, HistoryCopy)>,
}

impl Opened {
    /// Returns the saved vote.
    pub(crate) fn vote(&self, config: &NodeConfig) -> Result<Option<Vote>, Fault> {
        let vote = self.recovered.vote.clone().map(decode_vote).transpose();
        vote.map_err(|error| unreadable(config, &error))
    }

    /// Returns the newest term of the vote and the log; 0 if the member has never voted nor accepted an
    /// entry.
    pub(super) fn term(&self, config: &NodeConfig) -> Result<u64, Fault> {
        let voted = self.vote(config)?.map_or(0, |vote| vote.leader_id.term);
        Ok(voted.max(self.recovered.last.map_or(0, |last| last.term)))
    }

    /// Saves `vote`, which is durable after the next flush of the WAL.
    pub(super) fn save_vote(&mut self, vote: &Vote) {
        let vote = encode_vote(vote);
        self.wal.save_vote(vote.clone());
        self.recovered.vote = Some(vote);
    }

    /// Returns the membership in the database.
    pub(super) fn stored_membership(&self, config: &NodeConfig) -> Result<Option<Membership>, Fault> {
        let stored = self.store.membership().map(|(_, bytes)| decode_membership(bytes));
        stored.transpose().map_err(|error| unreadable(config, &error))
    }

    /// Returns the number of voters in the database's membership.
    pub(super) fn voters(&self, config: &NodeConfig) -> Result<usize, Fault> {
        let stored = self.stored_membership(config)?;
        Ok(stored.map_or(0, |membership| membership.voter_ids().count()))
    }

    /// Returns the newest membership in the log or the database. It blocks.
    pub(super) fn newest_membership(&self, config: &NodeConfig) -> Result<Option<Membership>, Fault> {
        let mut newest = self.stored_membership(config)?;
        self.scan_unapplied(config, self.recovered.last, |_, payload| {
            if let EntryPayload::Membership(membership) = payload {
                newest = Some(membership);
            }
            true
        })?;
        Ok(newest)
    }

    /// Calls `visit` with each entry after the database's position, up to `last` or until it returns `false`.
    /// It blocks.
    pub(super) fn scan_unapplied(
        &self,
        config: &NodeConfig,
        last: Option<LogPosition>,
        mut visit: impl FnMut(LogPosition, Payload) -> bool,
    ) -> Result<(), Fault> {
        let visit = |position, payload| Ok(visit(position, payload));
        scan(&self.wal, config, self.store.applied(), last, visit)
    }

    /// Applies the entries up to `last`, whether or not they are committed, and writes a checkpoint. It
    /// blocks.
    pub(super) fn apply_up_to(&mut self, config: &NodeConfig, last: LogPosition) -> Result<(), Fault> {
        let Self { wal, store, .. } = self;
        let mut checkpointer = store.checkpointer();
        checkpointer.log_ends(last.index);
        scan(wal, config, store.applied(), Some(last), |position, payload| {
            apply_entry(store, log_id(position), payload, &mut ())?;
            if store.reader().unwritten_bytes() > UNWRITTEN_BYTES_MAX {
                checkpointer.step(false)?;
            }
            Ok(true)
        })?;
        checkpointer.step(true).map(drop)
    }
}

/// Calls `visit` with each entry of `wal` after `applied`, up to `last` or until it returns `false`.
fn scan(
    wal: &Wal,
    config: &NodeConfig,
    applied: Option<LogPosition>,
    last: Option<LogPosition>,
    mut visit: impl FnMut(LogPosition, Payload) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    let after = |position: Option<LogPosition>| position.map_or(0, |at| at.index + 1);
    let (mut next, end) = (after(applied), after(last));
    let reader = wal.reader();
    while next < end {
        for WalEntry { position, payload } in reader.read(next, end, READ_BYTES)? {
            let entry = entry_of(log_id(position), payload).map_err(|error| unreadable(config, &error))?;
            if !visit(position, entry.payload)? {
                return Ok(());
            }
            next = position.index + 1;
        }
    }
    Ok(())
}

fn unreadable(config: &NodeConfig, error: &io::Error) -> Fault {
    Fault::damaged(&config.log_directory(), 0, error.to_string())
}
