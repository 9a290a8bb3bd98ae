//! The rules against etcd's results for the same clusters.

use super::*;
use crate::error::ChangeError::*;

fn urls(id: u64) -> Vec<String> {
    vec![format!("http://h{id}:2380")]
}

/// Builds a roster with one letter per member, from id 1: `V` a running voter, `d` a voter that is down, `u`
/// one that never started, `J` a joining voter, `L` a learner. Id 99 was removed.
fn roster(members: &str) -> Roster {
    let ids = |letters: &str| -> BTreeSet<u64> {
        let numbered = (1..).zip(members.chars());
        numbered.filter(|(_, letter)| letters.contains(*letter)).map(|(id, _)| id).collect()
    };
    let node = |id| PeerNode { urls: urls(id).into(), wants_vote: ids("J").contains(&id) };
    let nodes: BTreeMap<_, _> = ids("VduJL").into_iter().map(|id| (id, node(id))).collect();
    let membership = Membership::new(vec![ids("Vdu")], nodes).unwrap();
    Roster {
        membership: Arc::new(StoredMembership::new(None, membership)),
        started: ids("VdL"),
        removed: BTreeSet::from([99]),
        connected: ids("VL"),
    }
}

fn voter(id: u64) -> MemberChange {
    MemberChange::AddVoter { id, peer_urls: urls(id) }
}

fn learner(id: u64) -> MemberChange {
    MemberChange::AddLearner { id, peer_urls: urls(id) }
}

fn remove(id: u64) -> MemberChange {
    MemberChange::Remove { id }
}

fn promote(id: u64) -> MemberChange {
    MemberChange::Promote { id }
}

fn update(id: u64, to: u64) -> MemberChange {
    MemberChange::Update { id, peer_urls: urls(to) }
}

fn replace(old: u64) -> MemberChange {
    MemberChange::Replace { old, id: 9, peer_urls: urls(old) }
}

/// Returns the initials of the roles after the change, by id; empty if it is already made.
fn next(members: &str, change: MemberChange, is_repeat: bool) -> Result<String, ChangeError> {
    let request = Request { change, strict: false, max_learners: 1, is_repeat };
    let after = roster(members).next(&request)?.unwrap_or_default();
    let roles = after.nodes().map(|(id, _)| format!("{:?}", Role::of(&after, *id).unwrap()).remove(0));
    Ok(roles.collect())
}

#[test]
fn a_change_yields_its_membership_or_etcds_error() {
    let on_taken_url = MemberChange::AddVoter { id: 9, peer_urls: urls(1) };
    for (members, change, expected) in [
        ("V", voter(9), Ok("VJ")),
        ("VJ", learner(9), Ok("VJL")),
        ("VL", learner(9), Err(TooManyLearners)),
        ("VL", voter(9), Ok("VLJ")),
        ("VV", voter(2), Err(IdExists)),
        ("VV", voter(99), Err(IdExists)),
        ("VV", on_taken_url, Err(PeerUrlExists)),
        (&"V".repeat(MEMBERS_MAX), voter(100), Err(TooManyMembers)),
        ("VL", promote(2), Ok("VV")),
        ("VJ", promote(2), Err(NotLearner)),
        ("VV", promote(2), Err(NotLearner)),
        ("VV", promote(9), Err(NotFound)),
        ("VVL", remove(1), Ok("VL")),
        ("VL", remove(1), Err(NotEnoughStarted)),
        ("VV", remove(99), Err(NotFound)),
        ("VL", update(2, 9), Ok("VL")),
        ("VJ", update(2, 9), Ok("VJ")),
        ("VV", update(2, 2), Ok("")),
        ("VV", update(2, 1), Err(PeerUrlExists)),
        ("VV", update(9, 9), Err(NotFound)),
        ("VVd", replace(3), Ok("VVJ")),
        ("VVV", replace(3), Err(StillRunning)),
        ("VVd", replace(99), Err(NotFound)),
    ] {
        let expected = expected.map(str::to_owned);
        assert_eq!(next(members, change.clone(), false), expected, "{members}: {change:?}");
    }
}

#[test]
fn a_repeat_of_a_change_that_was_made_succeeds() {
    for change in [voter(2), learner(2), promote(2), remove(99)] {
        assert_eq!(next("VV", change, true), Ok(String::new()));
    }
    assert_eq!(next("VV", remove(9), true), Err(NotFound));
}

#[test]
fn the_strict_check_protects_the_quorum() {
    for (members, change, expected) in [
        ("V", voter(9), Ok(())),
        ("VJ", voter(9), Err(NotEnoughStarted)),
        ("VJ", voter(2), Ok(())),
        ("VVu", voter(9), Err(NotEnoughStarted)),
        ("VVd", voter(9), Err(Unhealthy)),
        ("VVd", learner(9), Err(Unhealthy)),
        ("VVVJ", voter(9), Ok(())),
        ("VuuL", promote(4), Err(NotEnoughStarted)),
        ("VVuL", promote(4), Ok(())),
        ("V", remove(1), Err(NotEnoughStarted)),
        ("VV", remove(1), Ok(())),
        ("VVd", remove(2), Err(Unhealthy)),
        ("VVd", remove(3), Ok(())),
        ("VVu", remove(2), Err(NotEnoughStarted)),
        ("VVdJ", remove(4), Ok(())),
        // A joining voter cannot stand in for the voter that goes.
        ("VJ", remove(1), Err(NotEnoughStarted)),
    ] {
        let roster = roster(members);
        let checked = roster.check_strictly(&change, &roster.connected);
        assert_eq!(checked, expected, "{members}: {change:?}");
    }
}

#[test]
fn only_a_joining_voter_is_promoted_unasked() {
    let roster = roster("VJL");
    let after = roster.with_vote_of(2).unwrap();
    assert_eq!(Role::Voter.members(&after), BTreeSet::from([1, 2]));
    assert!([1, 3, 9].iter().all(|id| roster.with_vote_of(*id).is_none()));
}
