//! Apply's permission decisions beside those of a naive model, which tries every key of a small universe.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::auth::{Access, Actor, AuthChange, Permission, ROOT};
use crate::command::{Command, Compare, CompareOperand, CompareResult, DeleteRange, Put, Range, Txn, TxnOp};
use crate::error::{Denied, Rejected};
use crate::feature_level::FeatureLevel;
use crate::store::tests::{Fixture, put};
use crate::testing::Random;

/// The keys that requests and permissions name.
const BOUNDS: [&[u8]; 7] = [b"\0", b"a", b"a\0", b"aa", b"b", b"c", b"\xff"];
const USERS: [&str; 3] = ["ann", "bob", "unknown"];
const ROLES: [&str; 3] = ["r0", "r1", "r2"];
const LEASES: i64 = 2;

/// One key from each set of keys that no bound tells apart: the bounds and their successors.
fn universe() -> impl Iterator<Item = Vec<u8>> {
    BOUNDS.into_iter().flat_map(|key| [key.to_vec(), [key, &[0]].concat()])
}

fn selects(key: &[u8], range_end: &[u8], candidate: &[u8]) -> bool {
    match range_end {
        [] => candidate == key,
        [0] => candidate >= key,
        end => candidate >= key && candidate < end,
    }
}

#[derive(Default)]
struct Model {
    roles_of: BTreeMap<&'static str, BTreeSet<&'static str>>,
    permissions: BTreeMap<(&'static str, Vec<u8>, Vec<u8>), Access>,
}

impl Model {
    fn allows(&self, user: &str, wanted: Access, key: &[u8], range_end: &[u8]) -> bool {
        let granted = |candidate: &[u8]| {
            self.permissions.iter().any(|((role, key, range_end), access)| {
                self.roles_of.get(user).is_some_and(|roles| roles.contains(role))
                    && [wanted, Access::ReadWrite].contains(access)
                    && selects(key, range_end, candidate)
            })
        };
        let mut selected = universe().filter(|candidate| selects(key, range_end, candidate));
        granted(key) && selected.all(|candidate| granted(&candidate))
    }

    fn allows_op(&self, user: &str, op: &TxnOp, fixture: &Fixture) -> bool {
        let read = |key, end| self.allows(user, Access::Read, key, end);
        let write = |key, end| self.allows(user, Access::Write, key, end);
        match op {
            TxnOp::Range(range) => read(&range.key, &range.range_end),
            TxnOp::Put(put) => {
                write(&put.key, &[])
                    && (!put.prev_kv || read(&put.key, &[]))
                    && self.holds(user, put.lease, fixture)
            }
            TxnOp::DeleteRange(delete) => {
                write(&delete.key, &delete.range_end)
                    && (!delete.prev_kv || read(&delete.key, &delete.range_end))
            }
            TxnOp::Txn(txn) => {
                let mut ops = txn.success.iter().chain(&txn.failure);
                txn.compares.iter().all(|compare| read(&compare.key, &compare.range_end))
                    && ops.all(|op| self.allows_op(user, op, fixture))
            }
        }
    }

    fn holds(&self, user: &str, lease: i64, fixture: &Fixture) -> bool {
        let keys = fixture.store.reader().lease_keys(lease).unwrap_or_default();
        keys.iter().all(|key| self.allows(user, Access::Write, key, &[]))
    }

    /// Draws a change and makes it, if it is valid.
    fn change(&mut self, random: &mut Random) -> AuthChange {
        let (user, role) = (USERS[random.place(2)], ROLES[random.place(ROLES.len())]);
        let (key, range_end) = range(random);
        let (key, range_end) = (key.to_vec(), range_end.to_vec());
        let (roles, names) = (self.roles_of.entry(user).or_default(), (user.into(), role.into()));
        match random.below(8) {
            0 | 1 => {
                roles.insert(role);
                AuthChange::UserGrantRole { user: names.0, role: names.1 }
            }
            2 => {
                roles.remove(role);
                AuthChange::UserRevokeRole { user: names.0, role: names.1 }
            }
            3..=5 if !self.permissions.is_empty() => {
                let place = random.place(self.permissions.len());
                let held = self.permissions.keys().nth(place).unwrap().clone();
                self.permissions.remove(&held);
                AuthChange::RoleRevokePermission { role: held.0.into(), key: held.1, range_end: held.2 }
            }
            _ => self.grant(role, Access::of(random.below(3) as i32).unwrap(), key, range_end),
        }
    }

    fn grant(&mut self, role: &'static str, access: Access, key: Vec<u8>, range_end: Vec<u8>) -> AuthChange {
        if selects(&key, &range_end, &key) {
            self.permissions.insert((role, key.clone(), range_end.clone()), access);
        }
        let permission = Permission { access, key, range_end };
        AuthChange::RoleGrantPermission { role: role.into(), permission }
    }
}

fn range(random: &mut Random) -> (Bytes, Bytes) {
    let key = BOUNDS[random.place(BOUNDS.len())];
    let range_end = BOUNDS.get(random.place(BOUNDS.len() + 2)).copied();
    (key.into(), range_end.unwrap_or_default().into())
}

fn op(random: &mut Random, depth: u32) -> TxnOp {
    let ((key, range_end), prev_kv) = (range(random), random.chance(1, 3));
    match random.below(6) {
        0 if depth > 0 => TxnOp::Range(Range { key, range_end, ..Range::default() }),
        1 => TxnOp::DeleteRange(DeleteRange { key, range_end, prev_kv }),
        2 if depth < 3 => {
            let (result, operand) = (CompareResult::Equal, CompareOperand::Version(0));
            let compare = Compare { key, range_end, result, operand };
            // One operation per transaction, because the server rejects two writes to one key before apply.
            let (mut success, mut failure) = (vec![op(random, depth + 1)], Vec::new());
            if random.chance(1, 2) {
                std::mem::swap(&mut success, &mut failure);
            }
            let compares = Vec::from_iter(random.chance(1, 2).then_some(compare));
            TxnOp::Txn(Txn { compares, success, failure })
        }
        _ => {
            let lease = random.below(LEASES as u64 + 1) as i64;
            TxnOp::Put(Put { key, prev_kv, lease, ..Put::default() })
        }
    }
}

fn as_user(name: &str, command: Command) -> Command {
    let (actor, command) = (Actor::named(name), Box::new(command));
    Command::AsUser { actor, command }
}

fn auth(change: AuthChange) -> Command {
    Command::Auth(Box::new(change))
}

fn add_user(user: &str) -> Command {
    auth(AuthChange::UserAdd { user: user.into(), hash: None })
}

fn set_level(level: FeatureLevel) -> Command {
    Command::SetFeatureLevel { level }
}

fn enabled() -> Fixture {
    let mut fixture = Fixture::new();
    let (user, role) = (ROOT.into(), ROOT.into());
    let commands = [set_level(FeatureLevel::Two)]
        .into_iter()
        .chain([ROOT, USERS[0], USERS[1]].map(add_user))
        .chain(ROLES.map(|role| auth(AuthChange::RoleAdd { role: role.into() })))
        .chain((1..=LEASES).map(|id| Command::LeaseGrant { id, ttl: 60 }))
        .chain([AuthChange::UserGrantRole { user, role }, AuthChange::Enable { token_key: None }].map(auth));
    for command in commands {
        fixture.run(command).unwrap();
    }
    fixture
}

#[test]
fn permission_decisions_match_a_naive_model() {
    let mut counts = [0; 2];
    for seed in 0..8 {
        let (mut random, mut model, mut fixture) = (Random::new(seed), Model::default(), enabled());
        for step in 0..1500 {
            if model.permissions.len() < 8 {
                let ((key, end), role) = (range(&mut random), ROLES[random.place(ROLES.len())]);
                let grant = model.grant(role, Access::ReadWrite, key.to_vec(), end.to_vec());
                let _invalid_ranges_are_rejected = fixture.run(as_user(ROOT, auth(grant)));
            }
            if random.chance(1, 8) {
                let _may_be_rejected = fixture.run(as_user(ROOT, auth(model.change(&mut random))));
            }
            let user = [USERS[0], USERS[0], USERS[1], USERS[2], ROOT][random.place(5)];
            let lease = 1 + random.below(LEASES as u64) as i64;
            let renewal = fixture.store.reader().authorize_lease(Some(&Actor::named(user)), lease);
            assert_eq!(renewal.is_ok(), user == ROOT || model.holds(user, lease, &fixture), "{seed}/{step}");

            let op = op(&mut random, 0);
            let expected = user == ROOT || (user != USERS[2] && model.allows_op(user, &op, &fixture));
            let command = match op {
                TxnOp::Put(put) => Command::Put(put),
                TxnOp::DeleteRange(delete) => Command::DeleteRange(delete),
                TxnOp::Txn(txn) => Command::Txn(txn),
                TxnOp::Range(_) => unreachable!("only inside a transaction"),
            };
            let result = fixture.run(as_user(user, command.clone())).map(drop);
            let denial = (!expected).then_some(Denied::Permission.into());
            assert_eq!(result.err(), denial, "seed {seed}, step {step}: {user} {command:?}");
            counts[usize::from(expected)] += usize::from(user != ROOT);
        }
    }
    assert!(counts.iter().all(|count| *count > 1000), "{counts:?}");
}

#[test]
fn anonymous_commands_are_rejected_unless_members_send_them() {
    let mut fixture = enabled();
    let revoke = |expiry_term| Command::LeaseRevoke { id: 1, expiry_term };
    for command in [put("k", "v"), Command::LeaseGrant { id: 9, ttl: 9 }, revoke(None), add_user("x")] {
        assert_eq!(fixture.run(command), Err(Denied::UserEmpty.into()));
    }
    assert_eq!(fixture.run(as_user("ann", add_user("x"))), Err(Denied::Permission.into()));
    fixture.run(revoke(Some(1))).unwrap();
    fixture.run(Command::Compact { revision: 1 }).unwrap();
}

#[test]
fn users_and_roles_are_in_the_checkpoint_and_the_rolling_hash() {
    let (mut fixture, mut other) = (enabled(), enabled());
    assert_eq!(fixture.store.rolling_hash(), other.store.rolling_hash());
    fixture.run(as_user(ROOT, add_user("x"))).unwrap();
    other.run(as_user(ROOT, add_user("y"))).unwrap();
    assert_ne!(fixture.store.rolling_hash(), other.store.rolling_hash());
    let before = (fixture.store.reader().auth(), fixture.store.rolling_hash());
    fixture.checkpointer.step(true).unwrap();
    let fixture = fixture.reopen();
    assert_eq!((fixture.store.reader().auth(), fixture.store.rolling_hash()), before);
}

#[test]
fn the_hash_of_users_and_roles_follows_the_level_up_and_down() {
    let back = Command::ClusterVersion { version: "3.7.3".into() };
    let mut fixture = enabled();
    for command in
        [set_level(FeatureLevel::Four), as_user(ROOT, add_user("x")), back, set_level(FeatureLevel::Three)]
    {
        fixture.run(command).unwrap();
        let before = fixture.store.rolling_hash();
        fixture.checkpointer.step(true).unwrap();
        // It recomputes the hash, and fails if that differs.
        fixture = fixture.reopen();
        assert_eq!(fixture.store.rolling_hash(), before);
    }
}

#[test]
fn auth_needs_level_2_and_keeps_the_level_from_falling() {
    let version = |version: &str| Command::ClusterVersion { version: version.into() };
    let mut fixture = Fixture::new();
    assert_eq!(fixture.run(add_user("x")), Err(Rejected::FeatureLevel));
    for command in [set_level(FeatureLevel::Two), add_user("x"), version("3.6.0")] {
        fixture.run(command).unwrap();
    }
    assert_eq!(fixture.run(add_user("y")), Err(Rejected::FeatureLevel));
    assert_eq!(fixture.run(set_level(FeatureLevel::One)), Err(Rejected::FeatureLevel));
    let delete = auth(AuthChange::UserDelete { user: "x".into() });
    for command in [version("3.7.0"), delete, version("3.6.0"), set_level(FeatureLevel::One)] {
        fixture.run(command).unwrap();
    }
    assert!(fixture.store.reader().auth().encoded().is_empty());
}
