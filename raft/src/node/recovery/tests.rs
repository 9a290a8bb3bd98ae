use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::revision::LogPosition;
use kelson_storage::wal::WalEntry;

use super::*;
use crate::network::transport::{Halves, Listener, Transport};

struct NoNetwork;

impl Transport for NoNetwork {
    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, std::io::Result<Halves>> {
        unreachable!("opening the files dials no peer")
    }

    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, std::io::Result<Box<dyn Listener>>> {
        unreachable!("opening the files binds no port")
    }
}

fn environment() -> Environment {
    Environment::real(Arc::new(RealDisk::without_sync()), Arc::new(NoNetwork))
}

fn config(data_dir: &Path) -> NodeConfig {
    NodeConfig { id: 1, cluster_id: 7, data_dir: data_dir.to_owned(), ..NodeConfig::default() }
}

fn at(index: u64) -> LogPosition {
    LogPosition { term: 1, index }
}

/// What a member leaves whose log has the entries below `log_end` and whose database has applied all up to
/// `applied`, written when the log was on disk up to `log_held`.
fn leave(config: &NodeConfig, log_end: u64, log_held: u64, applied: u64) {
    let mut opened = open(environment(), config, false).unwrap();
    for index in 0..log_end {
        let payload = Bytes::from_static(b"entry");
        let position = at(index);
        opened.wal.append(&WalEntry { position, payload }).unwrap();
    }
    opened.wal.flush(true).unwrap();
    for index in 0..=applied {
        opened.store.apply_blank(at(index)).unwrap();
    }
    let mut checkpointer = opened.store.checkpointer();
    checkpointer.log_ends(log_held);
    checkpointer.step(true).unwrap();
}

/// A machine lost its power after the database had been synced and before the log was, with entries in both
/// that the others had committed. The member had acknowledged none of them, and refused to start for good:
/// found by seed 2 of the simulation.
#[test]
fn a_database_ahead_of_a_log_that_has_lost_nothing_is_followed() {
    let scratch = tempfile::tempdir().unwrap();
    let config = config(scratch.path());
    leave(&config, 4, 3, 5);
    let opened = open(environment(), &config, false).unwrap();
    assert_eq!(opened.recovered.last, Some(at(5)));
    assert_eq!(opened.recovered.purged, Some(at(5)));
    assert!(!opened.is_new);
    drop(opened);
    let again = open(environment(), &config, false).unwrap();
    assert_eq!(again.recovered.last, Some(at(5)), "the log has followed durably");
}

#[test]
fn a_log_that_has_lost_what_it_held_is_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let config = config(scratch.path());
    leave(&config, 3, 4, 5);
    let refusal = open(environment(), &config, false).err().unwrap();
    assert!(refusal.to_string().contains("its newest segments are missing"), "{refusal}");
}

/// Leaves a log of term 1 with one entry per item: a membership of these voters, or a blank entry for an
/// empty item. Only the first entry is known to be committed. Returns the log after `force_new_cluster` has
/// run twice.
fn forced(entries: &[&[u64]]) -> Result<Vec<(u64, Vec<u64>)>, Fault> {
    let scratch = tempfile::tempdir().unwrap();
    let config = config(scratch.path());
    let reopen = || open(environment(), &config, true).unwrap();
    let mut opened = reopen();
    for (index, voters) in (0..).zip(entries) {
        let nodes: BTreeMap<_, _> = voters.iter().map(|id| (*id, PeerNode::default())).collect();
        let payload = match voters {
            [] => EntryPayload::Blank,
            _ => EntryPayload::Membership(Membership::from(nodes)),
        };
        let (position, payload) = (at(index), payload_bytes(&Entry::new(log_id(at(index)), payload)));
        opened.wal.append(&WalEntry { position, payload }).unwrap();
    }
    opened.wal.save_committed(at(0));
    opened.wal.flush(true).unwrap();
    drop(opened);
    for _ in 0..2 {
        let mut opened = reopen();
        let survivor = Survivor::of(&opened, &config)?;
        force_new_cluster(&mut opened, &config, survivor)?;
    }
    let Opened { wal, recovered, .. } = reopen();
    assert_eq!(recovered.committed, recovered.last);
    let log = wal.reader().read(0, recovered.last.unwrap().index + 1, usize::MAX).unwrap();
    let summary = |WalEntry { position, payload }| match crate::codec::entry_of(log_id(position), payload)
        .unwrap()
        .payload
    {
        EntryPayload::Membership(membership) => (position.term, membership.voter_ids().collect()),
        _ => (position.term, Vec::new()),
    };
    Ok(log.into_iter().map(summary).collect())
}

#[test]
fn a_forced_cluster_keeps_the_whole_log_and_is_forced_once() {
    let log = forced(&[&[1, 2, 3], &[], &[]]).unwrap();
    assert_eq!(log, [(1, vec![1, 2, 3]), (1, vec![]), (1, vec![]), (1_001, vec![1])]);
}

#[test]
fn a_forced_cluster_drops_the_members_own_removal() {
    let log = forced(&[&[2], &[1, 2], &[], &[2]]).unwrap();
    assert_eq!(log, [(1, vec![2]), (1, vec![1, 2]), (1, vec![]), (1_001, vec![1])]);
}

#[test]
fn a_joiner_that_has_not_caught_up_cannot_force_a_cluster() {
    let refusal = forced(&[&[2, 3], &[]]).unwrap_err();
    assert!(refusal.to_string().contains("has not caught up"), "{refusal}");
}
