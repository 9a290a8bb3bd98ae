//! Compares forecasts with what apply then does.

use proptest::prelude::*;

use super::LeaseForecast::{Contested, Exists, Gone, Granted, Unknown};
use super::*;
use crate::auth::{Actor, AuthChange, ROOT};
use crate::command::codec::encode_batch;
use crate::command::{AlarmKind, Proposal};
use crate::feature_level::FeatureLevel;
use crate::store::tests::Fixture;

const LEASE: i64 = 7;

fn grant(ttl: i64) -> Command {
    Command::LeaseGrant { id: LEASE, ttl }
}

fn revoke(expiry_term: Option<u64>) -> Command {
    let id = LEASE;
    Command::LeaseRevoke { id, expiry_term }
}

fn no_space(action: AlarmAction) -> Command {
    Command::Alarm { action, member: 1, alarm: AlarmKind::NoSpace }
}

fn as_user(name: &str, command: Command) -> Command {
    Command::AsUser { actor: Actor::named(name), command: Box::new(command) }
}

fn entry(seq: u64, low: u64, command: Command) -> Bytes {
    let id = CommandId { origin: 2, session: 1, seq };
    encode_batch(&[Proposal { id, low, command }])
}

/// Returns a store that has applied an entry, after which `entries` are in its log.
fn behind(mut fixture: Fixture, entries: &[Bytes]) -> (Fixture, UnappliedLeases) {
    fixture.store.apply_blank(fixture.next()).unwrap();
    let mut unapplied = UnappliedLeases::default();
    for (index, batch) in (fixture.next().index..).zip(entries) {
        unapplied.add_batch(LogPosition { term: 1, index }, batch);
    }
    (fixture, unapplied)
}

/// Returns the forecast for `commands`, of which the last `uncommitted` are not committed.
fn forecast(fixture: Fixture, commands: Vec<Command>, uncommitted: u64) -> LeaseForecast {
    let entries = (1..).zip(commands).map(|(seq, command)| entry(seq, 1, command));
    let entries: Vec<_> = entries.collect();
    let (fixture, unapplied) = behind(fixture, &entries);
    let last = fixture.next().index + entries.len() as u64 - 1;
    let reader = fixture.store.reader();
    reader.lease_forecast(&unapplied, LEASE, last - uncommitted, last)
}

fn with_lease() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.run(grant(5)).unwrap();
    fixture
}

#[test]
fn committed_commands_decide_before_they_are_applied() {
    assert_eq!(forecast(Fixture::new(), vec![grant(5)], 0), Granted(5));
    assert_eq!(forecast(with_lease(), vec![grant(9)], 0), Exists(5));
    assert_eq!(forecast(with_lease(), vec![revoke(None)], 0), Gone);
    assert_eq!(forecast(with_lease(), vec![revoke(Some(1))], 0), Gone);
    assert_eq!(forecast(with_lease(), vec![revoke(Some(0))], 0), Exists(5));
    assert_eq!(forecast(with_lease(), vec![revoke(None), grant(9)], 0), Granted(9));
}

#[test]
fn an_open_outcome_is_never_guessed() {
    assert_eq!(forecast(Fixture::new(), vec![grant(5)], 1), Gone);
    assert_eq!(forecast(with_lease(), vec![revoke(None)], 1), Contested(5));
    let alarm = no_space(AlarmAction::Activate);
    assert_eq!(forecast(Fixture::new(), vec![alarm, grant(5)], 0), Unknown);
}

#[test]
fn with_auth_only_a_revocation_by_root_is_certain() {
    let with_auth = || {
        let mut fixture = with_lease();
        let (user, role) = (ROOT.to_owned(), ROOT.to_owned());
        let level = FeatureLevel::Two;
        fixture.run(Command::SetFeatureLevel { level }).unwrap();
        for change in [
            AuthChange::UserAdd { user: user.clone(), hash: None },
            AuthChange::UserGrantRole { user, role },
            AuthChange::Enable { token_key: None },
        ] {
            fixture.run(Command::Auth(Box::new(change))).unwrap();
        }
        fixture
    };
    let by = |name| as_user(name, revoke(None));
    assert_eq!(forecast(with_auth(), vec![by("eve")], 0), Contested(5));
    assert_eq!(forecast(with_auth(), vec![by(ROOT), grant(9)], 0), Unknown);
    let regrant = vec![by(ROOT), as_user("eve", grant(9))];
    assert_eq!(forecast(with_auth(), regrant, 0), Granted(9));
}

fn command() -> impl Strategy<Value = Command> {
    prop_oneof![
        8 => (1..100i64).prop_map(grant),
        8 => prop::option::of(0..2u64).prop_map(revoke),
        1 => Just(no_space(AlarmAction::Activate)),
        2 => Just(no_space(AlarmAction::Deactivate)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The log repeats and reorders the commands of one origin, which abandons some of them.
    #[test]
    fn a_forecast_is_what_apply_does(
        commands in prop::collection::vec(command(), 12),
        log in prop::collection::vec((0..12u64, 0..24u64), 1..16),
    ) {
        let entry = |(seq, open): &(u64, u64)| {
            entry(*seq, seq.saturating_sub(*open), commands[*seq as usize].clone())
        };
        let entries: Vec<_> = log.iter().map(entry).collect();
        let (mut fixture, mut unapplied) = behind(Fixture::new(), &entries);
        let reader = fixture.store.reader();
        let mut forecasts = Vec::new();
        for batch in &entries {
            forecasts.push(reader.lease_forecast(&unapplied, LEASE, u64::MAX, u64::MAX));
            let at = fixture.next();
            fixture.store.apply_batch(at, batch, &mut ()).unwrap();
            unapplied.forget_up_to(at.index - 1);
        }
        for forecast in forecasts {
            match forecast {
                Exists(ttl) | Granted(ttl) => prop_assert_eq!(reader.lease_ttl(LEASE), Some(ttl)),
                Gone => prop_assert_eq!(reader.lease_ttl(LEASE), None),
                Contested(_) | Unknown => {}
            }
        }
        unapplied.forget_up_to(u64::MAX);
        prop_assert!(unapplied.by_lease.is_empty() && unapplied.ids.is_empty());
    }
}
