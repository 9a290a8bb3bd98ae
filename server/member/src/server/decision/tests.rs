//! Enumerates the facts for clusters of 1, 2, 3 and 5 voters, and checks the invariants of startup.

use std::time::Duration;

use super::*;

const OWN: Identity = Identity { member_id: 2, cluster_id: 9 };

/// An id that `member add` has given this member.
const ADDED: u64 = 5;

fn view(has_quorum: bool, id: Option<u64>, has_run: bool) -> View {
    View {
        cluster_id: OWN.cluster_id,
        has_quorum,
        applied: 7,
        feature_level: 4,
        members: 3,
        voters: 3,
        is_by_voter: true,
        has_own_ids: id == Some(OWN.member_id),
        listing: id.map_or(Listing::Absent, |id| Listing::As { id, is_voter: id == OWN.member_id, has_run }),
        joining_voters: Vec::new(),
        has_resumed: false,
    }
}

fn peer_states() -> Vec<PeerState> {
    let own = Some(OWN.member_id);
    let views = [
        View { applied: 0, ..view(false, own, false) },
        view(true, own, false),
        view(false, own, true),
        view(true, own, true),
        View { has_resumed: true, ..view(true, own, true) },
        view(false, Some(ADDED), false),
        view(true, Some(ADDED), false),
        view(false, None, false),
        view(true, None, false),
        View { cluster_id: 8, ..view(true, Some(ADDED), true) },
        View { listing: Listing::Unresolved("no such host".into()), ..view(true, None, false) },
        View { feature_level: 99, ..view(true, Some(ADDED), false) },
    ];
    let others = [
        PeerState::Silent("refused".into()),
        PeerState::Empty,
        PeerState::Joining,
        PeerState::Etcd { knows_member: false },
        PeerState::Etcd { knows_member: true },
    ];
    others.into_iter().chain(views.map(PeerState::Member)).collect()
}

fn peers(states: impl IntoIterator<Item = PeerState>) -> Peers {
    let all: Vec<_> = states.into_iter().map(|state| Peer { url: "url".into(), state }).collect();
    Peers { own: OWN, listed: all.len() + 1, all }
}

/// Returns every choice of `count` of `states`, regardless of order.
fn choices(states: &[PeerState], count: usize) -> Vec<Vec<PeerState>> {
    if count == 0 {
        return vec![Vec::new()];
    }
    let with_first = |first: usize| {
        choices(&states[first..], count - 1)
            .into_iter()
            .map(move |rest| [vec![states[first].clone()], rest].concat())
    };
    (0..states.len()).flat_map(with_first).collect()
}

fn disks() -> Vec<Disk> {
    let marks = [Mark::Diverged, Mark::RefusedEmpty, Mark::OldCopy, Mark::OtherHistory, Mark::Unreadable];
    let marks = marks.map(|mark| Some(mark("text".into()))).into_iter().chain([None, Some(Mark::Removed)]);
    let unmarked =
        [Data::None, Data::Etcd, Data::HalfAdopted, Data::Unusable("text".into())].map(|data| (data, None));
    let mut disks = Vec::new();
    for (data, mark) in marks.map(|mark| (Data::Used, mark)).chain(unmarked) {
        let evidence = [Evidence::None, Evidence::Reported, Evidence::Adopted];
        for cluster in &evidence[..if data == Data::None { 3 } else { 1 }] {
            let variants = if mark == Some(Mark::Removed) { 12 } else { 6 };
            disks.extend((0..variants).map(|bits| Disk {
                data: data.clone(),
                mark: mark.clone(),
                cluster: *cluster,
                has_own_instance: bits & 1 != 0,
                is_due_to_rejoin: bits >= 6,
                token: [Token::UsedOrAbsent, Token::Recorded, Token::New][bits / 2 % 3],
            }));
        }
    }
    disks
}

/// Returns the combinations of flags that the configuration accepts.
fn all_flags() -> impl Iterator<Item = Flags> {
    let flags = (0..48).map(|bits| Flags {
        joins_existing: bits & 1 != 0,
        forces: bits & 2 != 0,
        has_separate_wal: bits & 4 != 0,
        self_heal: (1..5).contains(&(bits >> 3)),
        self_add: (2..4).contains(&(bits >> 3)),
        strict_bootstrap: bits >> 3 >= 2,
        has_instance: bits >> 3 == 3,
        ..Flags::default()
    });
    flags.filter(|flags| !(flags.has_instance && flags.has_separate_wal))
}

/// Calls `check` with all facts, and their outcome. The peers vary only where the decision asks for them.
fn for_all(peer_counts: &[usize], mut check: impl FnMut(&Facts, &Outcome)) {
    let states = peer_states();
    let all_peers: Vec<Peers> =
        peer_counts.iter().flat_map(|count| choices(&states, *count)).map(peers).collect();
    let mut all = Vec::new();
    for (disk, flags) in
        disks().into_iter().flat_map(|disk| all_flags().map(move |flags| (disk.clone(), flags)))
    {
        let facts = Facts { disk, flags, peers: None, backup: None, waited: Duration::ZERO };
        let outcome = decide(&facts);
        check(&facts, &outcome);
        let is_distinct = facts.flags.self_add || !facts.disk.has_own_instance;
        all.extend((outcome == Outcome::Ask && is_distinct).then_some(facts));
    }
    for mut facts in all {
        for (number, peers) in all_peers.iter().enumerate() {
            facts.peers = Some(peers.clone());
            facts.waited = if number % 2 == 0 { Duration::ZERO } else { RESOLVE_TIMEOUT };
            let outcome = decide(&facts);
            check(&facts, &outcome);
            if matches!(outcome, Outcome::Bootstrap | Outcome::Wait(Reason::NoPeer, _)) {
                let facts = Facts { backup: Some("a backup".into()), ..facts.clone() };
                check(&facts, &decide(&facts));
            }
        }
    }
}

fn any_view(facts: &Facts, holds: impl Fn(&View) -> bool) -> bool {
    facts.peers.iter().flat_map(Peers::views).any(|(_, view)| holds(view))
}

fn starts(outcome: &Outcome) -> bool {
    use Outcome::{Add, Bootstrap, Force, Join, Replace, Run};
    matches!(outcome, Run | Force | Bootstrap | Join(_) | Replace { .. } | Add { .. })
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn the_invariants_hold_for_all_facts() {
    let mut outcomes = std::collections::HashSet::new();
    for_all(&[0, 1, 2, 4], |facts, outcome| {
        outcomes.insert(std::mem::discriminant(outcome));
        let Facts { disk, flags, peers, .. } = facts;
        let has_quorum = any_view(facts, |view| view.has_quorum);
        let has_own_quorum = any_view(facts, |view| view.has_quorum && view.cluster_id == OWN.cluster_id);
        let is_shown = peers.iter().flat_map(|peers| &peers.all).any(|peer| match &peer.state {
            PeerState::Etcd { knows_member } => *knows_member || !has_quorum,
            // A joiner believes a quorum over a member that has none.
            PeerState::Member(view) => {
                view.has_own_ids
                    && matches!(view.listing, Listing::As { has_run: true, .. })
                    && (view.has_quorum || !has_quorum || !flags.joins())
            }
            _ => false,
        });
        let is_contradicted = matches!(disk.mark, Some(Mark::OldCopy(_) | Mark::OtherHistory(_)));
        let holds = match outcome {
            Outcome::Bootstrap => {
                let mut states = peers.iter().flat_map(|peers| &peers.all).map(|peer| &peer.state);
                let do_all_agree = states.all(|state| match state {
                    PeerState::Member(view) => view.has_own_ids,
                    other => matches!(other, PeerState::Empty),
                });
                let is_expected = any_view(facts, |view| view.has_quorum && view.has_own_ids);
                disk.data == Data::None
                    && (!flags.strict_bootstrap || do_all_agree || is_expected)
                    && disk.cluster == Evidence::None
                    && !is_shown
                    && (facts.backup.is_none()
                        || any_view(facts, |view| view.has_own_ids && view.applied > 0))
                    && !flags.joins_existing
                    && peers.is_some()
            }
            Outcome::Force => {
                disk.data == Data::Used && flags.forces && (disk.mark.is_none() || is_contradicted)
            }
            Outcome::Run => disk.data == Data::Used && disk.mark.is_none() && !flags.forces,
            Outcome::Join(_) => {
                disk.data == Data::None && !flags.forces && (has_quorum || disk.cluster == Evidence::None)
            }
            Outcome::Replace { .. } => {
                disk.data == Data::None && !flags.forces && has_quorum && flags.self_heal
            }
            Outcome::Add { .. } => {
                disk.data == Data::None
                    && !flags.forces
                    && has_quorum
                    && flags.self_add
                    && !disk.has_own_instance
            }
            Outcome::Discard => matches!(disk.mark, Some(Mark::RefusedEmpty(_))),
            Outcome::SetAside { is_outdated: true } => {
                matches!(disk.mark, Some(Mark::OldCopy(_)))
                    && has_own_quorum
                    && any_view(facts, View::knows_or_removed_member)
                    && flags.self_heal
            }
            Outcome::SetAside { is_outdated: false } => {
                disk.mark == Some(Mark::Removed)
                    && (!disk.has_own_instance || disk.is_due_to_rejoin)
                    && has_quorum
            }
            Outcome::Resume => {
                let is_unreadable = matches!(disk.mark, Some(Mark::Unreadable(_)));
                let is_restore =
                    peers.is_some() && (!has_own_quorum || any_view(facts, |view| view.has_resumed));
                let is_late = disk.token == Token::Recorded && any_view(facts, |view| view.has_resumed);
                (disk.token == Token::New || is_late)
                    && (is_unreadable || is_restore && (disk.mark.is_none() || is_contradicted))
            }
            Outcome::Adopt => disk.data == Data::Etcd,
            Outcome::Retire => disk.mark == Some(Mark::Removed),
            Outcome::Ask => {
                peers.is_none()
                    && (disk.data == Data::None || disk.mark.is_some() || disk.token == Token::New)
            }
            Outcome::Wait(_, problem) | Outcome::Exit(problem) => !problem.text.is_empty(),
            Outcome::FinishAdoption | Outcome::RecordToken | Outcome::RecordCluster => true,
        };
        assert!(holds, "{outcome:?} for {facts:#?}");
        // Evidence is recorded before the member acts on it, so that silence cannot erase it.
        let is_proven = any_view(facts, |view| {
            view.has_own_ids && view.has_quorum && matches!(view.listing, Listing::As { has_run: true, .. })
        });
        if is_proven && disk.data == Data::None && disk.cluster == Evidence::None {
            assert_eq!(*outcome, Outcome::RecordCluster, "{facts:#?}");
        }
    });
    assert_eq!(outcomes.len(), 17, "every outcome occurs");
}

/// Changes `facts` as acting on `outcome`, or following its remedy, would.
fn follow(facts: &mut Facts, outcome: Outcome) {
    let Facts { disk, flags, .. } = facts;
    let running = |id, has_run| Some(peers([PeerState::Member(view(true, Some(id), has_run))]));
    match outcome {
        Outcome::Ask => facts.peers = Some(peers([PeerState::Silent("refused".into())])),
        Outcome::Adopt | Outcome::FinishAdoption => disk.data = Data::Used,
        Outcome::Resume => (disk.mark, disk.token) = (None, Token::UsedOrAbsent),
        Outcome::RecordToken => disk.token = Token::Recorded,
        Outcome::RecordCluster => disk.cluster = Evidence::Reported,
        Outcome::Discard | Outcome::SetAside { .. } => {
            (disk.data, disk.mark, disk.cluster) = (Data::None, None, Evidence::Reported)
        }
        Outcome::Wait(_, problem) | Outcome::Exit(problem) => match problem.remedy {
            Remedy::StartPeers => facts.peers = running(OWN.member_id, disk.cluster != Evidence::None),
            Remedy::AddMember | Remedy::Upgrade => facts.peers = running(ADDED, false),
            Remedy::OwnDirectoryOrReplace => {
                (disk.data, disk.mark, disk.cluster) = (Data::None, None, Evidence::None);
                (flags.joins_existing, facts.peers) = (true, running(ADDED, false));
            }
            Remedy::Repair => disk.data = Data::Used,
            Remedy::RestoreOrNewToken => facts.backup = None,
            Remedy::Restored => disk.token = Token::New,
            Remedy::RemoveForce => flags.forces = false,
        },
        other => panic!("{other:?} ends the decision"),
    }
}

#[test]
fn the_remedies_lead_to_a_start() {
    for_all(&[0, 1, 2], |first, _| {
        let mut facts = first.clone();
        for _ in 0..12 {
            match decide(&facts) {
                outcome if starts(&outcome) || outcome == Outcome::Retire => return,
                outcome => follow(&mut facts, outcome),
            }
        }
        panic!("{:?} repeats for {first:#?}", decide(&facts));
    });
}

fn empty(flags: Flags, state: PeerState) -> Facts {
    let disk = Disk {
        data: Data::None,
        mark: None,
        cluster: Evidence::None,
        has_own_instance: false,
        is_due_to_rejoin: false,
        token: Token::UsedOrAbsent,
    };
    Facts { disk, flags, peers: Some(peers([state])), backup: None, waited: Duration::ZERO }
}

/// The example of the module documentation.
#[test]
fn a_member_has_lost_its_disk() {
    let self_heal = Flags { self_heal: true, ..Flags::default() };
    let mut facts = empty(self_heal, PeerState::Member(view(true, Some(OWN.member_id), true)));
    let running = facts.peers.take();
    assert!(matches!(decide(&facts), Outcome::Ask));
    facts.peers.clone_from(&running);
    assert!(matches!(decide(&facts), Outcome::RecordCluster));
    facts.disk.cluster = Evidence::Reported;
    assert!(matches!(decide(&facts), Outcome::Replace { old: OWN, .. }));

    facts.peers = Some(peers([PeerState::Silent("refused".into())]));
    assert!(matches!(decide(&facts), Outcome::Wait(..)));
    facts.disk.cluster = Evidence::None;
    assert!(matches!(decide(&facts), Outcome::Bootstrap));

    (facts.peers, facts.disk.cluster, facts.flags) = (running, Evidence::Reported, Flags::default());
    assert!(matches!(decide(&facts), Outcome::Exit(_)));
    (facts.peers, facts.disk.data) = (None, Data::Used);
    assert!(matches!(decide(&facts), Outcome::Run));
}

#[test]
fn a_member_without_data_starts_whenever_that_is_harmless() {
    let flags = |joins_existing, self_heal, self_add| Flags {
        joins_existing,
        self_heal,
        self_add,
        strict_bootstrap: self_add,
        ..Flags::default()
    };
    let (plain, existing, healing, adding) = (
        flags(false, false, false),
        flags(true, false, false),
        flags(false, true, false),
        flags(false, true, true),
    );
    let strict = Flags { strict_bootstrap: true, ..Flags::default() };
    let (own, member) = (Some(OWN.member_id), PeerState::Member);
    for (flags, state, expected) in [
        (&plain, PeerState::Silent("refused".into()), "Bootstrap"),
        (&plain, member(view(true, own, false)), "Bootstrap"),
        (&plain, member(View { cluster_id: 8, ..view(true, Some(ADDED), true) }), "Bootstrap"),
        (&existing, member(view(true, Some(ADDED), false)), "Join"),
        (&existing, member(view(false, own, false)), "Join"),
        (&existing, member(view(false, Some(ADDED), false)), "Wait(NoQuorum"),
        (&existing, member(view(true, None, false)), "Exit"),
        (&healing, PeerState::Silent("refused".into()), "Bootstrap"),
        (&healing, member(view(true, Some(ADDED), false)), "Join"),
        (&healing, member(view(true, own, true)), "Replace"),
        (&healing, member(view(true, None, false)), "Wait(NotAMember"),
        (&strict, PeerState::Empty, "Bootstrap"),
        (&strict, member(view(false, own, false)), "Bootstrap"),
        (&strict, PeerState::Silent("refused".into()), "Wait(NoPeer"),
        (&strict, member(view(false, Some(ADDED), true)), "Wait(NotAMember"),
        (&strict, member(view(false, own, true)), "Exit"),
        (&adding, PeerState::Empty, "Bootstrap"),
        (&adding, PeerState::Silent("refused".into()), "Wait(NoPeer"),
        (&adding, member(view(true, None, false)), "Add"),
    ] {
        let mut facts = empty(flags.clone(), state);
        if decide(&facts) == Outcome::RecordCluster {
            follow(&mut facts, Outcome::RecordCluster);
        }
        let outcome = format!("{:?}", decide(&facts));
        assert!(outcome.starts_with(expected), "{outcome} for {facts:#?}");
    }
}

#[test]
fn a_backup_prevents_a_bootstrap_unless_a_peer_has_the_clusters_data() {
    let (own, member) = (Some(OWN.member_id), PeerState::Member);
    for (self_heal, state, expected) in [
        (false, PeerState::Silent("refused".into()), "Wait(LostData"),
        (true, PeerState::Empty, "Wait(LostData"),
        (false, member(View { applied: 0, ..view(false, own, false) }), "Wait(LostData"),
        (false, member(view(false, own, false)), "Bootstrap"),
        (true, member(view(true, own, false)), "Bootstrap"),
        (true, member(view(true, own, true)), "RecordCluster"),
    ] {
        let flags = Flags { self_heal, ..Flags::default() };
        let facts = Facts { backup: Some("a backup".into()), ..empty(flags, state) };
        let outcome = format!("{:?}", decide(&facts));
        assert!(outcome.starts_with(expected), "{outcome} for {facts:#?}");
    }
}

#[test]
fn a_token_waits_for_an_election_and_takes_effect_once_the_others_have_resumed() {
    let own = |has_quorum, has_resumed| {
        PeerState::Member(View { has_resumed, ..view(has_quorum, Some(OWN.member_id), true) })
    };
    let learner = PeerState::Member(View { is_by_voter: false, ..view(false, Some(OWN.member_id), true) });
    let old_copy = Some(Mark::OldCopy("text".into()));
    for (token, mark, states, expected) in [
        (Token::New, None, vec![learner.clone(), learner], "Resume"),
        (Token::New, None, vec![own(false, false), own(false, false)], "Wait"),
        (Token::New, None, vec![own(false, false), own(false, true)], "Resume"),
        (Token::Recorded, old_copy.clone(), vec![own(true, true)], "Resume"),
        (Token::UsedOrAbsent, old_copy, vec![own(true, true)], "Exit"),
    ] {
        let mut facts = empty(Flags::default(), PeerState::Empty);
        (facts.disk.data, facts.disk.token, facts.disk.mark, facts.peers) =
            (Data::Used, token, mark, Some(peers(states)));
        let outcome = format!("{:?}", decide(&facts));
        assert!(outcome.starts_with(expected), "{outcome} for {facts:#?}");
    }
}

#[test]
fn the_suggested_command_is_quoted() {
    let flags = Flags {
        joins_existing: true,
        name: "b; reboot".into(),
        peer_urls: "http://[::1]:2".into(),
        ..Flags::default()
    };
    let outcome = format!("{:?}", decide(&empty(flags, PeerState::Member(view(true, None, false)))));
    assert!(outcome.contains("member add 'b; reboot' --peer-urls='http://[::1]:2'`"), "{outcome}");
}

#[test]
fn a_new_replica_joins_only_as_a_learner() {
    let joining = |has_quorum| View { joining_voters: vec![ADDED], ..view(has_quorum, Some(ADDED), false) };
    let beside_a_joiner = View { joining_voters: vec![ADDED + 1], ..view(true, Some(ADDED), false) };
    let voter = |has_quorum, has_run| view(has_quorum, Some(OWN.member_id), has_run);
    for (view, replica, self_heal, expected) in [
        (beside_a_joiner, true, false, "Join"),
        (joining(true), false, false, "Join"),
        (joining(true), true, false, "Exit"),
        (joining(true), true, true, "Wait"),
        (joining(false), true, false, "Wait"),
        (voter(true, false), true, false, "Exit"),
        (view(true, None, false), true, false, "Exit"),
        (view(true, Some(ADDED), true), true, false, "Exit"),
        (voter(false, false), true, false, "Wait"),
        (voter(true, true), true, true, "Replace"),
    ] {
        let facts = Facts {
            disk: Disk {
                data: Data::None,
                mark: None,
                cluster: if view.knows_member() { Evidence::Reported } else { Evidence::None },
                has_own_instance: false,
                is_due_to_rejoin: false,
                token: Token::UsedOrAbsent,
            },
            flags: Flags { joins_existing: true, replica, self_heal, ..Flags::default() },
            peers: Some(peers([PeerState::Member(view)])),
            backup: None,
            waited: Duration::ZERO,
        };
        let outcome = format!("{:?}", decide(&facts));
        assert!(outcome.starts_with(expected), "{outcome} for {facts:#?}");
        assert!(expected != "Exit" || outcome.contains("--learner"), "{outcome}");
    }
}
