//! Lease checkpoints: their rules at apply, and their way through the database and a snapshot for a peer.

use std::sync::Arc;

use crate::command::LeaseCheckpoint::{self, Clear, Mark, Remaining};
use crate::command::codec::encode_batch;
use crate::command::{Command, CommandId, Proposal};
use crate::disk::os::RealDisk;
use crate::error::Rejected;
use crate::feature_level::FeatureLevel;
use crate::limits::CacheBudget;
use crate::revision::LogPosition;
use crate::snapshot::{ImageReader, ImageWriter};
use crate::store::tests::Fixture;
use crate::store::{Store, StoreOptions, UnappliedLeases};

fn checkpoint(term: u64, id: i64, change: LeaseCheckpoint) -> Command {
    let leases = vec![(id, change)];
    Command::CheckpointLeases { term, leases }
}

fn unowned(command: Command) -> Proposal {
    Proposal { id: CommandId::NONE, low: 0, command }
}

/// Applies `changes` to lease `id` as the leader appends them, and returns all checkpoints.
fn apply(fixture: &mut Fixture, id: i64, changes: &[LeaseCheckpoint]) -> Vec<(i64, i64)> {
    for change in changes {
        assert!(!fixture.admits(unowned(checkpoint(1, id, *change))), "it has no outcome");
    }
    fixture.store.reader().lease_checkpoints()
}

/// Returns a store at level 3 with the leases 1 and 2 of 100 s.
fn with_leases() -> Fixture {
    let mut fixture = Fixture::new();
    let level = FeatureLevel::Three;
    fixture.run(Command::SetFeatureLevel { level }).unwrap();
    for id in [1, 2] {
        fixture.run(Command::LeaseGrant { id, ttl: 100 }).unwrap();
    }
    fixture
}

fn reopen(mut fixture: Fixture) -> Fixture {
    fixture.checkpointer.step(true).unwrap();
    fixture.reopen()
}

#[test]
fn only_a_marked_lease_takes_a_checkpoint() {
    let mut fixture = with_leases();
    assert_eq!(apply(&mut fixture, 1, &[Remaining(40)]), []);
    assert_eq!(apply(&mut fixture, 9, &[Mark, Remaining(40)]), []);
    assert_eq!(apply(&mut fixture, 1, &[Mark, Remaining(40), Mark]), [(1, 40)]);
    assert_eq!(apply(&mut fixture, 1, &[Remaining(-3)]), [(1, 1)]);
    assert_eq!(apply(&mut fixture, 1, &[Remaining(i64::MAX)]), [(1, 100)]);
    assert_eq!(apply(&mut fixture, 1, &[Clear, Remaining(40)]), []);

    apply(&mut fixture, 1, &[Mark]);
    let (id, expiry_term) = (1, None);
    fixture.run(Command::LeaseRevoke { id, expiry_term }).unwrap();
    fixture.run(Command::LeaseGrant { id, ttl: 100 }).unwrap();
    assert_eq!(apply(&mut fixture, 1, &[Remaining(40)]), []);
    // Opening verifies the state hash.
    reopen(fixture);
}

#[test]
fn checkpoints_need_level_3_and_their_own_term() {
    assert_eq!(Fixture::new().run(checkpoint(1, 1, Mark)), Err(Rejected::FeatureLevel));
    assert_eq!(with_leases().run(checkpoint(0, 1, Mark)), Err(Rejected::ExpiryStale));
}

#[test]
fn checkpoints_are_stored_hashed_and_sent_to_peers_until_a_downgrade() {
    let mut fixture = reopen(with_leases());
    let before = fixture.store.rolling_hash();
    apply(&mut fixture, 2, &[Mark, Remaining(40)]);
    assert_ne!(fixture.store.rolling_hash(), before);
    let mut fixture = reopen(fixture);
    assert_eq!(fixture.store.reader().lease_checkpoints(), [(2, 40)]);

    let (directory, disk) = (tempfile::tempdir().unwrap(), Arc::new(RealDisk::default()));
    let database = directory.path().join("db");
    let mut writer = ImageWriter::new(&fixture.store.reader().tables()).unwrap();
    let mut reader = ImageReader::create(disk.clone(), &database).unwrap();
    while let Some(frame) = writer.next_frame().unwrap() {
        reader.feed(frame).unwrap();
    }
    reader.finish().unwrap();
    drop(writer);
    let cache = CacheBudget::default();
    let peer = Store::open(disk, StoreOptions { database, cache }).unwrap();
    assert_eq!(peer.reader().lease_checkpoints(), [(2, 40)]);

    let (version, level) = ("3.7.2".to_owned(), FeatureLevel::Two);
    fixture.run(Command::ClusterVersion { version }).unwrap();
    fixture.run(Command::SetFeatureLevel { level }).unwrap();
    assert_eq!(reopen(fixture).store.reader().lease_checkpoints(), []);
}

#[test]
fn a_checkpoint_counts_until_its_clearing_is_committed() {
    let mut fixture = with_leases();
    apply(&mut fixture, 1, &[Mark, Remaining(40)]);
    apply(&mut fixture, 2, &[Mark]);
    let (reader, index) = (fixture.store.reader(), fixture.next().index);
    let mut unapplied = UnappliedLeases::default();
    assert_eq!(reader.lease_checkpoint_forecast(&unapplied, 1, index), Some(40));
    assert_eq!(reader.lease_checkpoint_forecast(&unapplied, 2, index), None);
    let entry = encode_batch(&[unowned(checkpoint(1, 1, Clear)), unowned(checkpoint(1, 2, Remaining(7)))]);
    unapplied.add_batch(LogPosition { term: 1, index }, &entry);
    assert!(reader.lease_checkpoint_forecast(&unapplied, 1, index - 1).is_some());
    assert_eq!(reader.lease_checkpoint_forecast(&unapplied, 1, index), None);
    assert_eq!(reader.lease_checkpoint_forecast(&unapplied, 2, index - 1), Some(7));
}
