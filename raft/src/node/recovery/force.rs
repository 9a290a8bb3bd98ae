//! `--force-new-cluster`: makes this member the only one of its cluster, after the quorum is lost for good.
//!
//! The former members exit when they learn of it, so a flag that was forgotten must not take effect.
//! `survey.rs` refuses it while they respond. For the case that they are down, as when a whole cluster
//! restarts, the file `member/forced` records that the previous start had the flag too.
//!
//! The member keeps its id, its peer URLs and the cluster id. It keeps the history id too, unless it was
//! alone already. A member that is unreachable cannot prevent its removal.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use kelson_storage::disk::{Disk, SmallFile};
use kelson_storage::error::Fault;
use kelson_storage::mutant;
use kelson_storage::revision::LogPosition;
use kelson_storage::wal::WalEntry;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use super::{Opened, raise, unusable};
use crate::amnesia::restore::term_after_recovery;
use crate::codec::payload_bytes;
use crate::config::{NodeConfig, RecoveryRevision};
use crate::environment::Environment;
use crate::error::shell_word;
use crate::state_machine::apply_entry;
use crate::type_config::{Entry, Membership, Payload, PeerNode, Vote, log_id};

/// The content of `member/forced` after a refused start. The file is empty after a start that took effect.
const REFUSED: &[u8] = b"refused";

/// What a forced cluster keeps of this member's log.
pub(crate) struct Survivor {
    /// The last entry to keep.
    pub(super) last: LogPosition,
    /// The newest membership that has this member.
    pub(super) membership: Membership,
    /// This member in that membership.
    pub(super) node: PeerNode,
}

impl Survivor {
    /// Finds the newest membership. The log is kept up to its end or, if it holds this member's own removal,
    /// up to the entry before that: a removed id cannot return, and the leader sent this member next to
    /// nothing afterwards. It blocks.
    pub(super) fn of(opened: &Opened, config: &NodeConfig) -> Result<Self, Fault> {
        let has_self = |membership: &Membership| membership.get_node(&config.id).is_some();
        let mut newest = opened.stored_membership(config)?.filter(has_self);
        let mut last = opened.store.applied();
        // Mutant: the entries beyond the saved commit index are dropped, as etcd drops them.
        let end =
            if mutant!("force-drops-entries") { opened.recovered.committed } else { opened.recovered.last };
        opened.scan_unapplied(config, end, |position, payload| {
            if let EntryPayload::Membership(membership) = payload {
                if !has_self(&membership) && newest.is_some() {
                    tracing::warn!(index = position.index, "dropping this member's own removal from the log");
                    return false;
                }
                newest = Some(membership).filter(has_self);
            }
            last = Some(position);
            true
        })?;
        let survivor = last.zip(newest).and_then(|(last, membership)| {
            let node = membership.get_node(&config.id)?.clone();
            Some(Self { last, membership, node })
        });
        let has_peers = survivor.as_ref().is_some_and(|survivor| survivor.membership.nodes().count() > 1);
        if has_peers && opened.term(config)? == 0 {
            let what = "cannot force a new cluster: this member has never had a leader, so it has no data, and would remove \
                        the members that do; use the data directory of another member";
            return Err(unusable(&config.data_dir, what.to_owned()));
        }
        survivor.ok_or_else(|| {
            let what = "cannot force a new cluster: this member has not caught up with its own addition, so it lacks \
                        data; use the data directory of another member";
            unusable(&config.data_dir, what.to_owned())
        })
    }

    /// Whether the cluster has a voter other than member `id`.
    fn has_other_voters(&self, id: u64) -> bool {
        self.membership.voter_ids().any(|voter| voter != id)
    }

    /// Whether this forced start calls for a raise of the revision. It blocks.
    ///
    /// Other voters may have acknowledged writes that this member lacks. A cluster's only voter lacks writes
    /// if its data is an old copy, and nothing in that data shows it. So it raises too, but only once for as
    /// long as the flag stays set, which `mark` records.
    pub(super) fn must_raise(
        &self,
        opened: &Opened,
        mark: &SmallFile,
        config: &NodeConfig,
    ) -> Result<bool, Fault> {
        if self.has_other_voters(config.id) {
            return Ok(true);
        }
        let (revision, log) = (opened.store.reader().revision(), &opened.recovered);
        match config.recovery_revision {
            RecoveryRevision::Given(new) if new > revision => Ok(true),
            // The previous start crashed after its raise, which empties the log, and before it set the mark.
            RecoveryRevision::Given(new) if new == revision && log.last == log.purged => Ok(false),
            // Data on which no process has run has just received its revision from a restore or an adoption.
            _ => Ok(log.incarnation > 0 && mark.read()?.is_none_or(|text| text == REFUSED)),
        }
    }

    /// Logs that the cluster is being forced.
    pub(super) fn announce(&self, config: &NodeConfig) {
        tracing::warn!(
            "cluster-id" = format!("{:x}", config.cluster_id),
            "local-member-id" = format!("{:x}", config.id),
            "commit-index" = self.last.index,
            "removed-members" = self.membership.nodes().count() - 1,
            "forcing restart member; remove --force-new-cluster before adding members"
        );
    }

    /// Returns the entry with which this member becomes the only one, and its position in a new term.
    /// `raised` is the new revision, if this start raises it.
    fn membership_entry(
        self,
        opened: &Opened,
        config: &NodeConfig,
        raised: Option<u64>,
    ) -> Result<(LogPosition, Payload), Fault> {
        // A term from the revision looks like a restore, and so replaces the history id. Former members would
        // then not believe their removal while the new cluster lacks a quorum, and could form a second one.
        let is_alone = self.membership.nodes().count() == 1;
        let term = term_after_recovery(opened.term(config)?, if is_alone { raised } else { None });
        let position = LogPosition { term, index: self.last.index + 1 };
        let alone = Membership::from(BTreeMap::from([(config.id, self.node)]));
        Ok((position, EntryPayload::Membership(alone)))
    }

    /// Refuses the flag over the other members' `objection`, or if the previous start had it too and there
    /// are other voters. A refusal sets `mark`, because a service manager repeats the start until the others
    /// are unreachable. It blocks.
    pub(super) fn check(&self, mark: &SmallFile, objection: Option<String>, id: u64) -> Result<(), Fault> {
        let has_peers = self.has_other_voters(id);
        let reason = match objection {
            Some(objection) => mark.replace(REFUSED).map(|()| objection)?,
            None if has_peers && mark.read()?.is_some() => {
                "--force-new-cluster is still set from this member's previous start".to_owned()
            }
            None => return Ok(()),
        };
        let what = format!(
            "cannot force a new cluster: {reason}. The data is unchanged; remove the flag. If the quorum is lost for \
             good, stop all other members, and start this one once without the flag and then with it. To clone the \
             cluster, run `kelson snapshot save`, and `kelson snapshot restore` with a new --initial-cluster-token"
        );
        Err(unusable(mark.path(), what))
    }

    /// Warns if the membership names this member by URLs that it does not advertise, as on a copy of its
    /// directory.
    pub(super) fn check_urls(&self, id: u64, advertised: &[String]) {
        if !advertised.is_empty() && !self.node.urls.iter().all(|url| advertised.contains(url)) {
            let advertised = advertised.join(",");
            tracing::warn!(
                "member-peer-urls" = self.node.urls.join(","),
                "advertise-peer-urls" = advertised,
                remedy = format!("kelson member update {id:x} --peer-urls={}", shell_word(&advertised)),
                "the forced member's peer URLs are not its own; update them before adding members, or those will dial \
                 the former address"
            );
        }
    }
}

/// Returns the file that exists if the previous start on `data_dir` had `--force-new-cluster`.
pub fn forced_mark(disk: Arc<dyn Disk>, data_dir: &Path) -> SmallFile {
    SmallFile::new(disk, data_dir.join("member").join("forced"))
}

/// Appends and commits, in a new term, a membership of this member alone. It blocks.
///
/// The whole log is kept and so committed. The saved commit index cannot tell which entries were
/// acknowledged: it is written lazily, and the leader may not have sent it. A crash at any point is safe to
/// repeat.
pub(super) fn force_new_cluster(
    opened: &mut Opened,
    config: &NodeConfig,
    survivor: Survivor,
) -> Result<(), Fault> {
    let last = survivor.last;
    if survivor.membership.nodes().count() == 1 && Some(last) == opened.recovered.last {
        return Ok(());
    }
    let (position, payload) = survivor.membership_entry(opened, config, None)?;
    let payload = payload_bytes(&Entry::new(log_id(position), payload));
    opened.save_vote(&Vote::new_committed(position.term, config.id));
    let Opened { wal, recovered, .. } = opened;
    wal.truncate_after(Some(last))?;
    wal.append(&WalEntry { position, payload })?;
    wal.save_committed(position);
    wal.flush(true)?;
    (recovered.last, recovered.committed) = (Some(position), Some(position));
    kelson_storage::cover!("new_cluster_forced");
    Ok(())
}

/// Like [`force_new_cluster`], and raises the revision to `revision`. The directory must be opened again. It
/// blocks.
///
/// One commit of the database changes both the membership and the revision. After a crash between the two,
/// the member would be alone, and a repeated start would see no reason to raise.
pub(super) fn force_and_raise(
    mut opened: Opened,
    environment: &Environment,
    config: &NodeConfig,
    survivor: Survivor,
    revision: u64,
) -> Result<(), Fault> {
    raise::prepare(&mut opened, environment, config, survivor.last)?;
    let (position, payload) = survivor.membership_entry(&opened, config, Some(revision))?;
    opened.save_vote(&Vote::new(position.term, config.id));
    opened.wal.flush(true)?;
    apply_entry(&mut opened.store, log_id(position), payload, &mut ())?;
    raise::commit(opened, revision, position)?;
    kelson_storage::cover!("new_cluster_forced");
    Ok(())
}
