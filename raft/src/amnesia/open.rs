//! Startup of the guard: it reads the records, and adds this process to them as a new incarnation.

use std::sync::{Arc, OnceLock};

use kelson_proto::peer;
use kelson_storage::error::Fault;
use kelson_storage::mutant;
use kelson_storage::revision::LogPosition;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::evidence::{INCARNATIONS_MAX, NO_PROGRESS, progress_message};
use super::records::Records;
use super::{AmnesiaGuard, GuardParts};

impl AmnesiaGuard {
    /// Reads the records and adds this incarnation durably. It blocks.
    ///
    /// # Errors
    /// The file cannot be read or written, or an earlier incarnation marked the directory as unusable.
    ///
    /// The refusal that an earlier process left in the file is checked first. A member that has lost state
    /// must stay stopped even if the peer that proved it is unreachable now.
    pub(crate) fn open(parts: GuardParts) -> Result<Self, Fault> {
        let file = parts.file();
        let mut content = file.read()?;

        // After `--force-new-cluster` no peer relies on the state that this member lost, so the refusal is
        // cleared. But an empty directory has no data to continue from, so it stays refused.
        if parts.is_forced && !content.was_empty {
            content.is_old_copy = false;
            content.refusal.clear();
        }
        if !content.refusal.is_empty() {
            return Err(parts.unusable(content.refusal));
        }

        let progress = (parts.progress)();
        content.sightings.retain(|seen| !parts.store.is_removed(seen.member));
        add_incarnation(&mut content.own, &parts, progress);
        let mut records = Records { peer_urls: content.peer_urls.clone(), ..Records::default() };
        file.write(content.clone())?;
        for sighting in content.sightings {
            records.sightings.merge(sighting);
        }

        let has_data = progress > NO_PROGRESS;
        let is_admitted = has_data && parts.restored.is_none();
        Ok(Self {
            is_bootstrapping: !has_data && !parts.joined,
            is_imported: has_data && parts.incarnation == 1,
            // A member that must wait for admission needs no separate wait for its peers' responses.
            has_heard: watch::Sender::new(!is_admitted),
            parts,
            incarnations: content.own,
            records: Mutex::new(records),
            saved: Arc::default(),
            writing: Arc::default(),
            refused: Notify::new(),
            // Mutant: an empty member takes part in Raft without the consent of a quorum.
            admitted: watch::Sender::new(is_admitted || mutant!("wiped-member-votes")),
            contacts: watch::Sender::default(),
            roll_call: OnceLock::new(),
        })
    }
}

/// Appends the running process to this member's `incarnations`, and drops the oldest ones beyond the limit.
fn add_incarnation(incarnations: &mut Vec<peer::Incarnation>, parts: &GuardParts, progress: LogPosition) {
    let is_first_start = incarnations.is_empty();
    let start = match parts.restored {
        // Report where the copy's log ends. The raised term of a restore would hide that the copy lacks
        // entries.
        Some(copy_end) if is_first_start => copy_end,
        _ => progress,
    };

    // The incarnation number comes from the WAL. If only the WAL was replaced by an older one, this file
    // lists runs that the WAL does not know. Dropping them lets the peers' sightings contradict this member,
    // which has indeed lost state.
    incarnations.retain(|own| own.number < parts.incarnation);
    let excess = incarnations.len().saturating_sub(INCARNATIONS_MAX - 1);
    incarnations.drain(..excess);

    if let Some(term) = parts.term_before_restore {
        // Peers may have seen the copy's last vote, which is beyond the end of its log if the member had just
        // transferred its leadership. Add an incarnation that starts at that vote, so that such a sighting
        // does not contradict the restored member.
        incarnations.push(peer::Incarnation {
            number: parts.incarnation - 1,
            nonce: parts.executor.random(),
            start: progress_message(start.max(LogPosition { term, index: 0 })),
        });
    }
    incarnations.push(peer::Incarnation {
        number: parts.incarnation,
        nonce: parts.executor.random(),
        start: progress_message(start),
    });
}
