//! `--force-new-cluster`: makes this member the only one of its cluster, after the quorum is lost for good.

use kelson_storage::error::Fault;
use kelson_storage::mutant;
use kelson_storage::revision::LogPosition;
use kelson_storage::wal::WalEntry;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use super::{Opened, unusable};
use crate::codec::{decode_membership, decode_vote, encode_vote, entry_of, payload_bytes};
use crate::config::NodeConfig;
use crate::type_config::{Entry, Membership, PeerNode, Vote, log_id};

/// Size of one read of the log, in bytes.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// Appends and commits, in a new term, a membership of this member alone. It blocks.
///
/// The whole log is kept and so committed. The saved commit index cannot tell which entries were acknowledged: it
/// is written lazily, and the leader may not have sent it. A crash at any point is safe to repeat.
pub(crate) fn force_new_cluster(opened: &mut Opened, config: &NodeConfig) -> Result<(), Fault> {
    let unreadable = |error| Fault::damaged(&config.log_directory(), 0, format!("{error}"));
    let (Some(last), Some((membership, node))) = newest_with(opened, config)? else {
        let what = "cannot force a new cluster: this member has not caught up with its own addition, so it lacks \
                    data; use the data directory of another member";
        return Err(unusable(&config.data_dir, what.to_owned()));
    };
    let Opened { wal, recovered, .. } = opened;
    let is_alone = membership.nodes().count() == 1 && Some(last) == recovered.last;
    tracing::warn!(
        "cluster-id" = format!("{:x}", config.cluster_id),
        "local-member-id" = format!("{:x}", config.id),
        "commit-index" = last.index,
        "removed-members" = membership.nodes().count() - 1,
        "forcing restart member; remove --force-new-cluster before adding members, or the next start removes them"
    );
    if is_alone {
        return Ok(());
    }
    let vote = recovered
        .vote
        .clone()
        .map(decode_vote)
        .transpose()
        .map_err(unreadable)?;
    let newest_term = recovered.last.map_or(0, |last| last.term);
    let position = LogPosition {
        term: vote.map_or(0, |vote| vote.leader_id.term).max(newest_term) + 1,
        index: last.index + 1,
    };
    let alone = Membership::from(std::collections::BTreeMap::from([(config.id, node)]));
    let payload = payload_bytes(&Entry::new(log_id(position), EntryPayload::Membership(alone)));
    let vote = encode_vote(&Vote::new_committed(position.term, config.id));
    wal.save_vote(vote.clone());
    wal.truncate_after(Some(last))?;
    wal.append(&WalEntry { position, payload })?;
    wal.save_committed(position);
    wal.flush(true)?;
    (recovered.vote, recovered.last, recovered.committed) = (Some(vote), Some(position), Some(position));
    kelson_storage::cover!("new_cluster_forced");
    Ok(())
}

/// The last entry to keep, and the newest membership that has this member, with its node.
type Newest = (Option<LogPosition>, Option<(Membership, PeerNode)>);

/// Finds the newest membership. The log is kept up to its end or, if it holds this member's own removal, up to the
/// entry before that: a removed id cannot return, and the leader sent this member next to nothing afterwards.
fn newest_with(opened: &Opened, config: &NodeConfig) -> Result<Newest, Fault> {
    let unreadable = |error| Fault::damaged(&config.log_directory(), 0, format!("{error}"));
    let with_node = |membership: Membership| {
        let node = membership.get_node(&config.id)?.clone();
        Some((membership, node))
    };
    let stored = opened
        .store
        .membership()
        .map(|(_, bytes)| decode_membership(bytes));
    let mut newest = stored.transpose().map_err(unreadable)?.and_then(with_node);
    let mut last = opened.store.applied();
    let next = |last: Option<LogPosition>| last.map_or(0, |last| last.index + 1);
    // M51: the entries beyond the saved commit index are dropped, as etcd drops them.
    let end = next(if mutant!("M51") {
        opened.recovered.committed
    } else {
        opened.recovered.last
    });
    let reader = opened.wal.reader();
    while next(last) < end {
        for WalEntry { position, payload } in reader.read(next(last), end, READ_BYTES)? {
            if let EntryPayload::Membership(membership) =
                entry_of(log_id(position), payload).map_err(unreadable)?.payload
            {
                match with_node(membership) {
                    None if newest.is_some() => {
                        tracing::warn!(
                            index = position.index,
                            "dropping this member's own removal from the log"
                        );
                        return Ok((last, newest));
                    }
                    found => newest = found,
                }
            }
            last = Some(position);
        }
    }
    Ok((last, newest))
}
