//! Tables of facts, each with the decision that they must lead to. The leader has the id 1, and the other
//! voters count from 2.

use super::Decision::{Stay, StepDown, Transfer};
use super::Failure::{NoQuorum, TransferFailed, WalStalled, WritesLost};
use super::*;

const MS: u64 = 1000;
const SECOND: Duration = Duration::from_secs(1);

/// Returns a healthy voter that has been as it is for an hour, changed by `words`. Times in the words are in
/// milliseconds.
fn voter(id: u64, words: &str) -> Voter {
    let mut report = Report {
        fsync: Some(MS),
        wal_delay: MS,
        is_healthy: true,
        is_in_quorum: true,
        reach: 3,
        client_reach: Some(3),
        ..Report::default()
    };
    let mut voter =
        Voter { id, has_caught_up: true, has_applied: true, better_for: 3600 * SECOND, ..Voter::default() };
    for word in words.split_whitespace() {
        let (name, number) = word.split_once('=').unwrap_or((word, "0"));
        let number: u32 = number.parse().unwrap();
        let micros = u64::from(number) * MS;
        match name {
            "ok" => {}
            "down" => {
                return Voter { contact: Contact::Silent, ..voter };
            }
            "silent" => voter.contact = Contact::Silent,
            "no-entries" => voter.contact = Contact::HeartbeatsOnly,
            "no-forwarding" => voter.cannot_forward = true,
            "lags" => voter.has_caught_up = false,
            "backlog" => voter.has_applied = false,
            "for" => voter.better_for = Duration::from_micros(micros),
            "slow" => (report.fsync, report.wal_delay, report.slow_for) = (Some(micros), micros, 9000 * MS),
            "briefly" => report.slow_for = 1000 * MS,
            "idle" => (report.wal_delay, report.slow_for) = (0, 0),
            "checkpoint" => report.database_delay = micros,
            "wal-stall" => (report.wal_stall, report.is_in_quorum) = (Some(micros), false),
            "db-stall" => (report.database_stall, report.is_in_quorum) = (Some(micros), false),
            "no-quorum" => report.is_in_quorum = false,
            "wrong-mtu" => report.cannot_send_entries = true,
            "in-doubt" => report.is_in_doubt = true,
            "reach" => (report.reach, report.client_reach) = (number, Some(number)),
            "clients" => report.client_reach = Some(number),
            "priority" => report.leader_priority = number as i32,
            "witness" => report.leader_priority = LeaderPriority::WITNESS.number(),
            _ => panic!("{word}"),
        }
    }
    Voter { report: Some(report), ..voter }
}

/// Returns the facts about `members`, which are separated by commas. The leader comes first.
fn facts(members: &str) -> Facts {
    let mut voters = (1..).zip(members.split(',')).map(|(id, words)| voter(id, words));
    Facts {
        own: voters.next().unwrap().report.unwrap(),
        voters: voters.collect(),
        election_timeout: SECOND,
        ..Facts::default()
    }
}

#[track_caller]
fn check(table: &[(&str, Decision)]) {
    for (members, expected) in table {
        assert_eq!(decide(&facts(members)), *expected, "{members}");
    }
}

#[test]
fn the_example_of_the_module_documentation() {
    check(&[
        ("ok, ok, down", Stay),
        ("ok, down, down", StepDown(3, NoQuorum)),
        ("wal-stall=2000, ok, lags", Transfer(2, DiskStalled)),
        ("wal-stall=2000, lags, lags", StepDown(3, WalStalled)),
        ("wal-stall=2000, slow=600, slow=600", Stay),
        ("ok, priority=1 for=5000, ok", Stay),
        ("ok, priority=1 for=10000, ok", Transfer(2, Priority)),
    ]);
    let unanswered = Facts { transfer: Some((2, 3 * SECOND)), ..facts("ok, ok, ok") };
    assert_eq!(decide(&unanswered), StepDown(2, TransferFailed));
}

#[test]
fn a_leader_steps_down_if_its_messages_reach_no_quorum() {
    check(&[
        ("ok", Stay),
        ("ok, ok, ok", Stay),
        ("ok, ok, down", Stay),
        ("ok, down", StepDown(2, NoQuorum)),
        ("ok, down, down", StepDown(3, NoQuorum)),
        ("ok, ok, down, down, down", StepDown(2, NoQuorum)),
        ("ok, ok, no-entries", Stay),
        ("ok, no-entries, no-entries", StepDown(3, WritesLost)),
        ("ok, no-entries, down", Stay),
        ("ok, ok, no-entries, no-entries, down", StepDown(2, WritesLost)),
        ("ok, no-forwarding, no-forwarding", StepDown(3, WritesLost)),
        ("ok, no-forwarding, ok", Stay),
        ("ok, ok, no-forwarding, no-forwarding, down", Stay),
    ]);
}

#[test]
fn a_removed_leader_does_not_count_towards_its_quorum() {
    let removed = |members| decide(&Facts { is_removed: true, ..facts(members) });
    assert_eq!(removed("ok, ok, ok"), Stay);
    assert_eq!(removed("ok, ok, down"), StepDown(2, NoQuorum));
}

#[test]
fn a_stalled_leader_gives_way_to_a_member_whose_disk_works() {
    check(&[
        ("wal-stall=2000, slow=400, ok", Transfer(3, DiskStalled)),
        ("wal-stall=2000, no-quorum, in-doubt", Stay),
        ("wal-stall=2000, slow=600, slow=600", Stay),
        ("wal-stall=60000, slow=600, slow=1500", Transfer(2, DiskStalled)),
        ("wal-stall=2000, ok, lags", Transfer(2, DiskStalled)),
        ("wal-stall=2000, lags, lags", StepDown(3, WalStalled)),
        ("wal-stall=2000, ok, witness", Transfer(2, DiskStalled)),
        ("db-stall=5000, ok, lags", Transfer(2, DiskStalled)),
        ("db-stall=5000, lags, lags", Stay),
        ("db-stall=12000, checkpoint=9000, slow=1200", Stay),
        ("db-stall=30000, checkpoint=9000, lags", Transfer(2, DiskStalled)),
    ]);
}

#[test]
fn links_to_members_with_clients_outrank_speed_and_priority() {
    check(&[
        ("reach=2, reach=2 priority=9, slow=300", Transfer(3, PartialPartition)),
        ("slow=300, reach=2 priority=9, reach=2", Stay),
        ("reach=2, lags, down", Stay),
        ("reach=2, silent, reach=2", Stay),
        // The leader lacks only its link to the witness.
        ("reach=2, clients=2, down", Stay),
        // The link between the two sites is cut.
        ("reach=2 clients=1, down, witness clients=2", Transfer(3, PartialPartition)),
    ]);
}

#[test]
fn a_slow_leader_gives_way_only_to_a_far_faster_quorum() {
    check(&[
        ("slow=600, slow=100, ok", Transfer(3, DiskSlow)),
        ("slow=600, slow=500, ok", Stay),
        ("slow=600, ok, down", Stay),
        ("slow=600, lags, lags", Stay),
        ("slow=600 briefly, ok, ok", Stay),
    ]);
}

#[test]
fn the_healthy_voter_with_the_highest_priority_gets_the_leadership_in_one_move() {
    check(&[
        ("ok, priority=2, priority=1", Transfer(2, Priority)),
        ("ok, priority=2 for=1000, priority=1", Stay),
        ("ok, priority=2 backlog, priority=1", Transfer(3, Priority)),
        ("ok, priority=1, priority=1 for=1000", Transfer(2, Priority)),
        ("priority=1, priority=1, witness", Stay),
        ("ok, priority=1 wrong-mtu, ok", Stay),
        // The preferred member lacks only its link to the witness.
        ("clients=2, priority=1 reach=2, witness reach=2 clients=1", Stay),
        ("witness, ok, down", Transfer(2, Priority)),
        ("ok, priority=1 slow=300 idle, ok", Stay),
        ("slow=300, priority=1 slow=300, slow=300", Transfer(2, Priority)),
        ("slow=600, priority=1 slow=600, slow=600", Stay),
    ]);
}

#[test]
fn the_choice_of_an_operator_outranks_priority_but_not_health() {
    let chosen = |members| decide(&Facts { is_chosen: true, ..facts(members) });
    assert_eq!(chosen("ok, priority=1, ok"), Stay);
    assert_eq!(chosen("reach=2, ok, down"), Transfer(2, PartialPartition));
}

#[test]
fn a_transfer_is_awaited_until_it_has_failed() {
    let after = |age| decide(&Facts { transfer: Some((2, age)), ..facts("wal-stall=9000, ok, ok") });
    assert_eq!(after(2 * SECOND), Stay);
    assert_eq!(after(3 * SECOND), StepDown(2, TransferFailed));
}

#[test]
fn only_a_move_for_priority_waits_longer_after_each_change_of_the_leader() {
    for (members, expected_seconds) in [
        ("reach=2, ok, down", [2; 6]),
        ("slow=600, ok, ok", [2; 6]),
        ("ok, priority=1, ok", [10, 12, 18, 36, 90, 300]),
        ("reach=0 no-quorum, ok, ok", [2; 6]),
        ("wal-stall=2000, ok, ok", [1; 6]),
        ("ok, down, down", [0; 6]),
        ("ok, no-entries, no-entries", [0; 6]),
    ] {
        let seconds = [0, 1, 2, 3, 4, u32::MAX].map(|recent_changes| {
            let mut facts = Facts { recent_changes, ..facts(members) };
            let moves = |seconds: &u32| {
                for voter in &mut facts.voters {
                    voter.better_for = *seconds * SECOND;
                }
                decide(&facts) != Stay
            };
            (0..1000).find(moves).unwrap()
        });
        assert_eq!(seconds, expected_seconds, "{members}");
    }
}

#[test]
fn the_leadership_never_returns_while_the_facts_stay_the_same() {
    let states = |role: &str| {
        let disks = ["ok", "slow=90 briefly", "slow=300", "slow=300 idle", "slow=700"];
        let links = ["ok", "clients=2", "reach=2", "reach=0 wal-stall=2000"];
        disks.map(|disk| links.map(|link| format!("{role} {disk} {link}"))).concat()
    };
    let mut moves = 0;
    for first in states("ok") {
        for second in states("priority=5") {
            for third in states("witness") {
                let mut members = [first.as_str(), &second, &third];
                let mut former = Vec::new();
                while let Transfer(successor, _) = decide(&facts(&members.join(","))) {
                    former.push(members[0]);
                    members.swap(0, successor as usize - 1);
                    assert!(!former.contains(&members[0]), "{members:?}");
                    moves += 1;
                }
            }
        }
    }
    assert!(moves > 1000, "{moves}");
}
