//! Checks that each peer message has the bytes that the previous release sends and reads.
//!
//! A line of `0.11.0.txt` has a name, and the hexadecimal bytes that the encoders of that release produce for
//! the message below. Never change a line. Give a new field its default here, which has no bytes.

use std::fmt::Debug;

use bytes::Bytes;
use kelson_proto::peer::append_reply::Outcome;
use kelson_proto::peer::*;
use prost::Message;

fn recorded(name: &str) -> Bytes {
    let mut lines = include_str!("0.11.0.txt").lines().map(str::split_whitespace);
    let hex = lines.find_map(|mut words| (words.next() == Some(name)).then(|| words.next().unwrap_or("")));
    let hex = hex.expect("the message is recorded");
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("the line is hexadecimal");
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn assert_bytes<M: Message + Default + PartialEq + Debug>(name: &str, message: &M) {
    assert_eq!(message.encode_to_vec(), recorded(name), "{name}");
    assert_eq!(M::decode(recorded(name)).as_ref(), Ok(message), "{name}");
}

/// As [`assert_bytes`], for a message with a `field` that the previous release sends and never reads.
fn assert_bytes_without<M: Message + Default + PartialEq + Debug>(field: &[u8], name: &str, message: &M) {
    let mut bytes = recorded(name).to_vec();
    let at = bytes.windows(field.len()).position(|window| window == field).expect("the field is recorded");
    bytes.drain(at..at + field.len());
    assert_eq!(message.encode_to_vec(), bytes, "{name}");
    assert_eq!(M::decode(recorded(name)).as_ref(), Ok(message), "{name}");
}

fn id(term: u64, index: u64) -> Option<LogId> {
    Some(LogId { term, index })
}

fn vote(term: u64) -> Option<Vote> {
    Some(Vote { term, node: 2, committed: true })
}

fn urls() -> Vec<String> {
    vec!["http://a:2380".into(), "http://b:2380".into()]
}

fn incarnations() -> Vec<Incarnation> {
    vec![Incarnation { number: 3, nonce: 4, start: id(5, 6) }]
}

fn sightings() -> Vec<Sighting> {
    vec![Sighting { member: 7, number: 8, nonce: 9, progress: id(10, 11) }]
}

fn history() -> Option<HistoryReport> {
    Some(HistoryReport { id: 12, began_empty: true, has_quorum: true, lists_receiver: true })
}

fn health() -> Option<HealthReport> {
    Some(HealthReport {
        fsync: Some(1),
        slow_for: 2,
        wal_delay: 3,
        database_delay: 4,
        wal_stall: Some(5),
        database_stall: Some(6),
        free_bytes: Some(7),
        total_bytes: 8,
        links: vec![9, 90],
        dials_only: vec![10],
        dialed_only_by: vec![11],
        is_healthy: true,
        is_in_quorum: true,
        reach: 14,
        is_in_doubt: true,
        certificate_expiry: Some(-16),
        elected_in: 17,
        election_reason: 18,
        cannot_send_entries: true,
        narrow_links: vec![20],
        cannot_forward_to: vec![21],
        leader_priority: -22,
        cannot_forward_in: 23,
        client_reach: Some(24),
        is_pacing: true,
        has_replica_flag: true,
        heartbeat_interval: Some(27),
        election_timeout: Some(28),
        lost_quorum_in: Some(29),
        space_pressure: Pressure::Full.into(),
        room_bytes: Some(31),
        lagging_followers: vec![33],
        elected_for: None,
        http_url: None,
    })
}

/// A report whose optional numbers are present and 0, which differs from their absence.
fn zero_health() -> Option<HealthReport> {
    Some(HealthReport {
        fsync: Some(0),
        wal_stall: Some(0),
        database_stall: Some(0),
        free_bytes: Some(0),
        certificate_expiry: Some(0),
        client_reach: Some(0),
        heartbeat_interval: Some(0),
        election_timeout: Some(0),
        lost_quorum_in: Some(0),
        room_bytes: Some(0),
        ..HealthReport::default()
    })
}

#[test]
fn the_handshake_and_the_reports_keep_their_bytes() {
    assert_bytes_without(
        b"\x80\x02\x01",
        "Hello",
        &Hello {
            cluster_id: 1,
            from: 2,
            to: 3,
            version: 3,
            purpose: 6,
            refusal: "no".into(),
            incarnations: Some(IncarnationReport {
                own: incarnations(),
                progress: id(1, 2),
                admitted: true,
                sightings: sightings(),
                receiver_published: true,
                ..Default::default()
            }),
            feature_level_max: 4,
            removed: true,
            membership_at: id(19, 20),
            membership: "members".into(),
            urls: urls(),
            history: history(),
            is_guess: true,
            release: String::new(),
        },
    );
    assert_bytes(
        "IncarnationReport",
        &IncarnationReport {
            own: incarnations(),
            progress: id(1, 2),
            admitted: true,
            sightings: sightings(),
            receiver_published: true,
            raised: None,
            release: "0.10.0".into(),
            applied: 7,
            health: health(),
            history: history(),
            bulletin: Some("news".into()),
            serving: Some(ServingReport {
                is_unable: true,
                compacted: 2,
                ring_began_at: 3,
                resumes_from: Some(4),
                archive_retention: 0,
            }),
        },
    );
    assert_bytes(
        "IncarnationReport/zeros",
        &IncarnationReport {
            health: zero_health(),
            history: Some(HistoryReport::default()),
            bulletin: Some(Bytes::new()),
            serving: Some(ServingReport { resumes_from: Some(0), ..Default::default() }),
            ..Default::default()
        },
    );
    assert_bytes("StateHashRequest", &StateHashRequest { index: 1, formula: 2 });
    assert_bytes("StateHashReply", &StateHashReply { known: true, term: 2, hash: 3 });
}

#[test]
fn elections_and_replication_keep_their_bytes() {
    assert_bytes(
        "AppendRequest",
        &AppendRequest {
            vote: vote(1),
            previous: id(2, 3),
            entries: vec![Entry { id: id(4, 5), payload: "payload".into() }],
            commit: id(6, 7),
            quiet: true,
        },
    );
    assert_bytes(
        "AppendReply/accepted",
        &AppendReply {
            outcome: Some(Outcome::Accepted(Accepted { matching: id(1, 2) })),
            has_watchers: true,
            log: None,
        },
    );
    assert_bytes(
        "AppendReply/conflict",
        &AppendReply {
            outcome: id(1, 2).map(Outcome::Conflict),
            log: Some(FollowerLog { last: id(3, 4), committed: id(5, 6) }),
            has_watchers: false,
        },
    );
    assert_bytes(
        "AppendReply/higher-vote",
        &AppendReply { outcome: vote(1).map(Outcome::HigherVote), ..Default::default() },
    );
    assert_bytes("VoteRequest", &VoteRequest { vote: vote(1), last: id(2, 3), leadership_transfer: true });
    assert_bytes("VoteReply", &VoteReply { vote: vote(1), last: id(2, 3), granted: true });
    assert_bytes(
        "TransferRequest",
        &TransferRequest { from: vote(1), to: 2, last: id(3, 4), reason: Some(0) },
    );
    assert_bytes(
        "TransferReply",
        &TransferReply {
            accepted: true,
            expected_vote: vote(2),
            actual_vote: vote(3),
            expected_last: id(4, 5),
            actual_last: id(6, 7),
        },
    );
    assert_bytes(
        "SnapshotBegin",
        &SnapshotBegin {
            vote: vote(1),
            last: id(2, 3),
            membership_at: id(4, 5),
            membership: "members".into(),
            bytes: 16,
        },
    );
    assert_bytes("SnapshotReply", &SnapshotReply { vote: vote(1), error: "full".into() });
}

#[test]
fn requests_to_the_leader_keep_their_bytes() {
    assert_bytes("Forward", &Forward { proposals: vec!["one".into(), "two".into()] });
    assert_bytes("ReadIndexRequest", &ReadIndexRequest { token: 1, vote: vote(2) });
    assert_bytes("ReadIndexReply", &ReadIndexReply { token: 1, confirmed: true, index: id(3, 4) });
    assert_bytes("VoteCheck", &VoteCheck { round: 1 });
    assert_bytes("VoteCheckReply", &VoteCheckReply { round: 1, vote: vote(2) });
    assert_bytes("LeaderRequest", &LeaderRequest { token: 1, body: "body".into() });
    assert_bytes(
        "LeaderReply",
        &LeaderReply { token: 1, body: "body".into(), refusal: "no".into(), not_leader: true },
    );
    assert_bytes(
        "ChangeRequest",
        &ChangeRequest {
            kind: change_request::Kind::Replace.into(),
            id: 2,
            urls: urls(),
            replaced: 4,
            strict: true,
            max_learners: 6,
            is_repeat: true,
            cluster_id: 8,
        },
    );
    assert_bytes("ChangeReply", &ChangeReply { index: 1, not_leader: true, error: 3, detail: "why".into() });
}

#[test]
fn joining_and_adoption_keep_their_bytes() {
    assert_bytes("ClusterRequest", &ClusterRequest {});
    assert_bytes(
        "ClusterReply",
        &ClusterReply {
            cluster_id: 1,
            is_current: true,
            applied: 3,
            feature_level: 4,
            members: vec![ClusterMember {
                id: 5,
                name: "m1".into(),
                urls: urls(),
                is_voter: true,
                has_run: true,
            }],
            applied_term: Some(0),
            resumed_with: Some(String::new()),
            joining_voters: vec![18, 19],
            new_revision: 0,
            lacks_room: false,
        },
    );
    assert_bytes("AdoptionRequest", &AdoptionRequest { entries_after: Some(0) });
    assert_bytes_without(
        b"\x80\x01\x01",
        "AdoptionReply",
        &AdoptionReply {
            cluster_id: 1,
            member_id: 2,
            is_waiting: true,
            log_end: id(4, 5),
            voters: vec![2, 6],
            at: id(17, 18),
            content: Some(0),
            state: Some(19),
            is_installing: true,
            entries: vec!["one".into(), "two".into()],
            log_ends: [9, 2, 6].map(|id| (id, LogId { term: 1, index: id })).into(),
        },
    );
}

#[test]
fn stored_messages_keep_their_bytes() {
    assert_bytes(
        "Membership",
        &Membership {
            configs: vec![Config { voters: vec![1, 2] }, Config { voters: vec![1] }],
            peers: vec![Peer { id: 1, urls: urls() }],
            wants_vote: vec![3, 4],
        },
    );
    assert_bytes(
        "IncarnationFile",
        &IncarnationFile {
            own: incarnations(),
            sightings: sightings(),
            refusal: "no".into(),
            was_empty: true,
            is_old_copy: true,
            peer_urls: urls(),
        },
    );
}

#[test]
fn a_reserved_field_is_skipped() {
    let [with, without] = ["AppendReply/commit-index", "AppendReply/conflict"].map(recorded);
    assert_ne!(with, without);
    assert_eq!(AppendReply::decode(with).unwrap(), AppendReply::decode(without).unwrap());
}
